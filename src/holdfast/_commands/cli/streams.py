"""The command's standard streams, which may be closed or lead to a full disk."""

import contextlib
import io
import os
import sys
from typing import Any, TextIO, override


def prepare_streams() -> None:
    """Set up the standard streams. Output to a closed one is discarded."""
    # Otherwise the next file opened could get the number of a closed stream, and its output.
    for fd in range(3):
        try:
            os.fstat(fd)
        except OSError:
            os.open(os.devnull, os.O_RDWR)
    sys.stdout = _buffered(io.FileIO(1, "w", closefd=False), sys.stdout)
    sys.stderr = _buffered(_MessageFile(2, "w", closefd=False), sys.stderr)
    if os.name == "posix":
        # Another program may have made a shared pipe or terminal non-blocking. Long output would then fail.
        os.set_blocking(1, True)


def is_terminal(stream: TextIO | None) -> bool:
    """Return whether ``stream`` is a terminal. It is None if it was closed at the start."""
    return stream is not None and stream.isatty()


def can_overwrite(stream: TextIO | None) -> bool:
    """Return whether ``stream`` is a terminal that can overwrite text, which a "dumb" one cannot."""
    return is_terminal(stream) and os.environ.get("TERM", "").lower() not in ("dumb", "unknown")


def has_input() -> bool:
    """Return whether stdin is open and no terminal: nobody types long lists by hand."""
    return sys.stdin is not None and not sys.stdin.isatty()  # pyright: ignore[reportUnnecessaryComparison]


def discard_output() -> None:
    """Send stdout to /dev/null after a failed write, which Python would otherwise repeat at exit, with a traceback."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


def finish_output(output: TextIO) -> None:
    """Write the rest of stdout, or discard it if its reader has gone, as ``head`` does when it has seen enough."""
    with contextlib.suppress(OSError):  # Python tries again at exit, and reports any other error then
        try:
            output.flush()
        except BrokenPipeError:
            discard_output()


class _MessageFile(io.FileIO):
    """A file for messages that ignores write errors: they must not stop the user's program, or its renewals."""

    @override
    def write(self, data: Any) -> int:
        try:
            return super().write(data) or len(data)
        except OSError:
            return len(data)


def _buffered(file: io.FileIO, stream: Any) -> Any:
    """Return a line-buffered stream on ``file`` with the encoding of ``stream``, which is None if it was closed.

    It is buffered despite PYTHONUNBUFFERED, since an unbuffered stream silently loses the rest of a partial write on a
    full disk. On Windows, an open ``stream`` itself is returned, because consoles there need their own.
    """
    if os.name != "posix" and stream is not None:
        # Pipes and files get the system's code page, which lacks most characters.
        stream.reconfigure(errors="backslashreplace")
        return stream
    encoding = getattr(stream, "encoding", None)
    return io.TextIOWrapper(io.BufferedWriter(file), encoding, errors="backslashreplace", line_buffering=True)
