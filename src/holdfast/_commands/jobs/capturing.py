"""Captures the output of one run of a job's command, so that it can be printed in one piece afterwards.

The command writes to pipes. A short output is kept in memory, and a long one in a temporary file. If the command wrote
to such a file itself, ``echo done > /dev/stderr`` would reopen the file and erase the earlier output.
"""

import errno
import math
import os
import select
import subprocess
import tempfile
import threading
from collections.abc import Callable
from typing import IO, NamedTuple

from ..._util.clock import monotonic
from ..._util.messages import get_logger
from ...errors import HoldfastError

log = get_logger("holdfast.each")

STDOUT = 1
STDERR = 2

PIECE_BYTES = 1 << 16

MEMORY_BYTES = 1 << 15
"""How much of a stream is kept in memory. Most commands print less, and so cost no temporary file."""

PIPE_BYTES = 1 << 20
"""The largest capacity that a pipe is assumed to have, even if a child enlarges it."""

LEFT_S = 0.2
"""How long a command's background processes, such as bash's ``>(…)``, get to finish their output after it ends."""

POLL_S = 0.2
"""How often the copying thread checks whether it can exit."""

QUICK_S = 0.05
"""A command that ends within this time needs no copying thread, which would cost as much as its start."""


class OutputPart(NamedTuple):
    """Output that waits to be printed: ``head``, and then the bytes of ``file`` from ``start`` to ``end``."""

    head: bytes
    file: IO[bytes] | None = None
    start: int = 0
    end: int = 0

    @property
    def size(self) -> int:
        return len(self.head) + self.end - self.start

    def copy_to(self, target: int) -> bytes:
        """Write this part to the descriptor ``target``, and return its last byte."""
        last = self.head
        write(target, self.head)
        at = self.start
        while self.file is not None and at < self.end:
            piece = _read_at(self.file, at, min(PIECE_BYTES, self.end - at))
            if not piece:
                break
            write(target, piece)
            at += len(piece)
            last = piece
        return last[-1:]


class CapturedStream:
    """A command's stdout or stderr. ``entry`` is the descriptor to give to the command."""

    def __init__(self) -> None:
        self._head = b""  # what came before there was a file, and is not printed yet
        self._file: IO[bytes] | None = None
        self._printed = 0  # how many bytes of the file are printed
        self._ends: list[int] = []  # the ends of the pipe that this process has not closed yet
        self.pipe: int | None = None  # the read end of the pipe; None if absent or at EOF
        if os.name == "nt":  # Windows cannot poll pipes, and has no /dev/stdout
            self._file = temporary_file()
            self.entry = self._file.fileno()
        else:
            self.pipe, self.entry = os.pipe()
            self._ends = [self.pipe, self.entry]
            os.set_blocking(self.pipe, False)

    def take(self) -> None:
        """Keep what is in the pipe, without blocking."""
        for _ in range(PIPE_BYTES // PIECE_BYTES + 1):
            if self.pipe is None:
                return
            try:
                piece = os.read(self.pipe, PIECE_BYTES)
            except BlockingIOError:
                return
            if piece:
                self._keep(piece)
            else:
                self.pipe = None

    def _keep(self, piece: bytes) -> None:
        if self._file is None and len(self._head) + len(piece) <= MEMORY_BYTES:
            self._head += piece
            return
        if self._file is None:
            self._file = temporary_file()
        write(self._file.fileno(), piece)

    def unprinted(self) -> OutputPart:
        """Return what is not printed yet, and count it as printed."""
        head = self._head
        self._head = b""
        if self._file is None:
            return OutputPart(head)
        start = self._printed
        self._printed = os.fstat(self._file.fileno()).st_size
        return OutputPart(head, self._file, start, self._printed)

    def pass_on(self, target: int) -> None:
        """Let a background ``cat`` forward the rest to ``target``, so that it arrives even after this process exits."""
        if self.pipe is not None:
            os.set_blocking(self.pipe, True)
            # The shell exits at once, so `subprocess.run` does not wait for `cat`.
            code = "exec 3<&0; command -p cat <&3 2>/dev/null &"
            subprocess.run(["/bin/sh", "-c", code], stdin=self.pipe, stdout=target, check=False)
            self.pipe = None

    def close_entry(self) -> None:
        """Close this process's copy of the write end. A pipe ends only once that and the command's are closed."""
        if self.entry in self._ends:
            self._ends.remove(self.entry)
            os.close(self.entry)

    def close(self) -> None:
        self.pipe = None
        while self._ends:
            os.close(self._ends.pop())
        if self._file is not None:
            self._file.close()


class CapturedOutput:
    """The stdout and stderr of one run of a job's command.

    Raises `HoldfastError` if the output cannot be captured.
    """

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self.target = STDOUT  # where the command's stdout is printed
        self._error: OSError | None = None
        self._copier: threading.Thread | None = None
        try:
            self.stdout = CapturedStream()
            try:
                self.stderr = CapturedStream()
            except OSError:
                self.stdout.close()
                raise
        except OSError as error:
            raise _cannot_capture(error) from error

    def copy_in_thread(self) -> None:
        """Start the thread that copies the output from now on. Raises `HoldfastError` if there is none to be had."""
        copier = threading.Thread(target=self._copy, name="holdfast-output", daemon=True)
        try:
            copier.start()
        except RuntimeError as error:
            raise _cannot_capture(error) from error
        self._copier = copier

    def follow(self, has_ended: Callable[[], bool]) -> None:
        """Copy the output of a command that has just started, until it is complete or a thread has taken over."""
        self._close_entries()
        while self._copy(QUICK_S):
            try:
                self.copy_in_thread()
                return
            except HoldfastError:  # The command runs already, so this thread has to go on.
                if has_ended():
                    return

    def settle(self) -> bool:
        """Collect the remaining output of a command that has exited.

        Return True if more output may follow, because a background process of the command still has the pipes open.
        """
        self._close_entries()
        if self._copier is not None:
            self._copier.join(LEFT_S)
        with self._lock:
            self._take()
            if self._error is not None:
                raise cannot_keep(self._error) from self._error
            return bool(self._open_pipes())

    def unprinted(self) -> tuple[OutputPart, OutputPart]:
        """Return what is not printed yet of stdout and of stderr, and count it as printed."""
        with self._lock:  # the copying thread may be adding to both
            return self.stdout.unprinted(), self.stderr.unprinted()

    def print_rest(self) -> None:
        """Print what the command's background processes have written, and forward whatever they write later."""
        with self._lock:
            self._take()
            for stream, target in ((self.stderr, STDERR), (self.stdout, self.target)):
                stream.unprinted().copy_to(target)
                stream.pass_on(target)
        if self._error is not None:  # The item may be recorded already, so it is too late to fail it.
            log.warning("what a background process of CMD printed is incomplete, because %s", cannot_keep(self._error))

    def close(self) -> None:
        with self._lock:
            self.stdout.close()
            self.stderr.close()

    def _close_entries(self) -> None:
        self.stdout.close_entry()
        self.stderr.close_entry()

    def _copy(self, timeout_s: float = math.inf) -> bool:
        """Copy until the pipes end or the time is up. Return whether one is still open."""
        until = monotonic() + timeout_s
        with self._lock:
            pipes = self._open_pipes()
        while pipes and (left_s := until - monotonic()) > 0:
            poll = select.poll()
            for pipe in pipes:
                poll.register(pipe, select.POLLIN)
            poll.poll(min(left_s, POLL_S) * 1000)
            with self._lock:
                self._take()
                pipes = self._open_pipes()
        return bool(pipes)

    def _take(self) -> None:
        for stream in (self.stdout, self.stderr):
            try:
                stream.take()
            except OSError as error:
                # Only record the error: the pipes must still be drained, or the command would block on a full pipe.
                self._error = error

    def _open_pipes(self) -> list[int]:
        return [stream.pipe for stream in (self.stdout, self.stderr) if stream.pipe is not None]


def _cannot_capture(error: Exception) -> HoldfastError:
    return HoldfastError(
        f"the output of your command cannot be captured ({error}): use fewer --workers, because each "
        "worker needs open files and a thread"
    )


def cannot_keep(error: OSError) -> HoldfastError:
    if error.errno in (errno.EMFILE, errno.ENFILE):  # another folder would not help
        return _cannot_capture(error)
    return HoldfastError(
        f"the output of CMD cannot be kept in a temporary file: {error.strerror}; set TMPDIR to use another folder"
    )


def temporary_file() -> IO[bytes]:
    # Append mode makes each write go to the end of the file, even while this process is reading from it.
    return tempfile.TemporaryFile("a+b", buffering=0)


def _read_at(source: IO[bytes], start: int, size: int) -> bytes:
    if hasattr(os, "pread"):
        return os.pread(source.fileno(), size, start)
    source.seek(start)
    return source.read(size)


def write(target: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(target, view) :]
