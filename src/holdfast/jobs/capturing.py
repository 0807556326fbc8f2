"""Captures the output of one run of a batch job's command, so that it can be printed in one piece afterwards.

The command writes to pipes, and a thread copies the data to temporary files. Letting the command write directly to the
files would be unsafe. For example, ``echo done > /dev/stderr`` would reopen the file and erase the earlier output.
"""

from __future__ import annotations

import contextlib
import os
import select
import subprocess
import tempfile
import threading
from typing import IO

from ..errors import HoldfastError

STDOUT, STDERR = 1, 2

PIECE_BYTES = 1 << 16

PIPE_BYTES = 1 << 20
"""The largest capacity that a pipe is assumed to have, in bytes, even if a child process enlarges it. Reading this much
is enough to drain a full pipe.
"""

LEFT_S = 0.2
"""How many seconds to wait, after a command has ended, for its background processes to finish writing output. Some need
only a moment, such as bash's process substitution ``>(…)``.
"""

POLL_MS = 200
"""The poll timeout, in milliseconds, of the thread that copies a command's output from pipes to files. After each poll,
the thread checks whether it can exit.
"""


class CapturedStream:
    """The stdout or stderr of a subprocess, captured in a temporary file to be printed later.

    The attribute ``entry`` is the file descriptor to give to the subprocess. ``printed`` counts the captured bytes
    that have been printed so far.
    """

    def __init__(self, files: contextlib.ExitStack) -> None:
        # Append mode makes each write go to the end of the file, even while this process is reading from it.
        self.file = files.enter_context(tempfile.TemporaryFile("a+b", buffering=0))  # noqa: SIM115
        self.printed = 0
        self.entry = self.file.fileno()
        self.pipe: IO[bytes] | None = None  # the read end of the command's output pipe; None if absent or at EOF
        self._entry: IO[bytes] | None = None
        if os.name != "nt":  # Windows cannot poll pipes, and has no /dev/stdout
            reading, self.entry = os.pipe()
            os.set_blocking(reading, False)
            self.pipe = files.enter_context(open(reading, "rb", buffering=0))  # noqa: SIM115
            self._entry = files.enter_context(open(self.entry, "wb", buffering=0))  # noqa: SIM115

    def close_entry(self) -> None:
        """Close this process's copy of the write end of the pipe that captures a command's output. The pipe then
        reaches end of file once the command and its children have closed theirs.
        """
        if self._entry is not None:
            self._entry.close()

    def take(self) -> None:
        """Move a subprocess's pending output from its pipe into `self.file`, without blocking."""
        for _ in range(PIPE_BYTES // PIECE_BYTES + 1):
            if self.pipe is None:
                return
            try:
                piece = os.read(self.pipe.fileno(), PIECE_BYTES)
            except BlockingIOError:
                return
            if piece:
                write(self.file.fileno(), piece)
            else:
                self.pipe = None

    def print(self, target: int) -> None:
        """Write the captured output that has not been printed yet to the file descriptor ``target``."""
        self.printed = copy(self.file, self.printed, None, target)

    def pass_on(self, target: int) -> None:
        """Stop capturing this output stream, and start a background ``cat`` process that forwards the rest of it to the
        file descriptor ``target``. That way the output still arrives after this process has exited.
        """
        if self.pipe is not None:
            os.set_blocking(self.pipe.fileno(), True)
            # Start `cat` as a background job of a shell, to copy the pipe to `target`. The shell exits at once, so
            # `subprocess.run` does not block until `cat` ends.
            code = "exec 3<&0; command -p cat <&3 2>/dev/null &"
            subprocess.run(["/bin/sh", "-c", code], stdin=self.pipe, stdout=target, check=False)
            self.pipe = None


class CapturedOutput:
    """The stdout and stderr of one run of a job's command, captured in temporary files.

    Raises `HoldfastError` if the output cannot be captured.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._error: OSError | None = None
        self._copier = threading.Thread(target=self._copy, name="holdfast-output", daemon=True)
        try:
            with contextlib.ExitStack() as files:
                self.stdout, self.stderr = CapturedStream(files), CapturedStream(files)
                self._copier.start()
                self._files = files.pop_all()
        except (OSError, RuntimeError) as error:
            raise HoldfastError(
                f"the output of your command cannot be captured ({error}): use fewer --workers, because each "
                "worker needs open files and a thread"
            ) from error

    def settle(self) -> bool:
        """Collect the remaining output of a command that has exited.

        Return True if more output may follow, because a background process of the command still has the pipes open.
        """
        self.stdout.close_entry()
        self.stderr.close_entry()
        self._copier.join(LEFT_S)
        with self._lock:
            self._take()
            if self._error is not None:
                raise cannot_keep(self._error) from self._error
            return bool(self._open_pipes())

    def print_rest(self) -> None:
        """Print the output of background processes that a job's command left running when it exited.

        What they have written so far is printed now. Anything later is printed as soon as it arrives.
        """
        with self._lock:
            self._take()
            for stream, target in ((self.stderr, STDERR), (self.stdout, STDOUT)):
                stream.print(target)
                stream.pass_on(target)

    def close(self) -> None:
        """Close the pipes, and delete the temporary files."""
        with self._lock:
            self.stdout.pipe = self.stderr.pipe = None
            self._files.close()

    def _copy(self) -> None:
        """Copy the command's output from its stdout and stderr pipes to temporary files,
        until both pipes are closed.
        """
        while True:
            with self._lock:
                self._take()
                pipes = self._open_pipes()
            if not pipes:
                return
            poll = select.poll()
            for pipe in pipes:
                poll.register(pipe, select.POLLIN)
            poll.poll(POLL_MS)

    def _take(self) -> None:
        for stream in (self.stdout, self.stderr):
            try:
                stream.take()
            except OSError as error:
                # Only record the error: the pipes must still be drained, or the command would block on a full pipe.
                self._error = error

    def _open_pipes(self) -> list[int]:
        return [stream.pipe.fileno() for stream in (self.stdout, self.stderr) if stream.pipe is not None]


def cannot_keep(error: OSError) -> HoldfastError:
    """Return the exception to raise if a command's output cannot be saved in a temporary file because of ``error``."""
    return HoldfastError(
        f"the output of CMD cannot be kept in a temporary file: {error.strerror}; set TMPDIR to use another folder"
    )


def copy(source: IO[bytes], start: int, end: int | None, target: int) -> int:
    """Copy the bytes from ``start`` to ``end`` of the file ``source`` to the file descriptor ``target``. If ``end`` is
    None, copy to the end of the file. Return the offset at which the copy stopped.
    """
    while end is None or start < end:
        size = PIECE_BYTES if end is None else min(PIECE_BYTES, end - start)
        if hasattr(os, "pread"):
            piece = os.pread(source.fileno(), size, start)
        else:
            source.seek(start)
            piece = source.read(size)
        if not piece:
            break
        write(target, piece)
        start += len(piece)
    return start


def write(target: int, data: bytes) -> None:
    """Write all data to a file descriptor."""
    view = memoryview(data)
    while view:
        view = view[os.write(target, view) :]
