"""The standard streams of the command, also if one of them is closed, or the disk behind it is full."""

from __future__ import annotations

import io
import os
import sys
from typing import Any, TextIO


def prepare_streams() -> None:
    """Set up stdin, stdout and stderr so that the command works even if one of them was closed. Output to a
    closed stream is discarded.
    """
    # Point any closed standard stream at /dev/null. Otherwise the next file opened could get its descriptor number, and
    # output meant for that stream would end up in the file.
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
    """Return whether a standard stream is a terminal. A stream that was closed when Python started is None."""
    return stream is not None and stream.isatty()


def can_overwrite(stream: TextIO | None) -> bool:
    """Return whether ``stream`` is a terminal on which printed text can be overwritten. A "dumb" terminal, such as that
    of Emacs, does not allow this.
    """
    return is_terminal(stream) and os.environ.get("TERM", "").lower() not in ("dumb", "unknown")


def has_input() -> bool:
    """Return whether to read input from stdin: it must be open, and must not be a terminal, since
    nobody types long lists by hand.
    """
    return sys.stdin is not None and not sys.stdin.isatty()  # pyright: ignore[reportUnnecessaryComparison]


def discard_output() -> None:
    """Discard the output that could not be written. Python would try again at exit, and print a traceback."""
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


class _MessageFile(io.FileIO):
    """A file for messages, which ignores errors.

    A command must run, and a lease must be kept, even if a message about it cannot be written.
    """

    def write(self, data: Any) -> int:
        try:
            return super().write(data) or len(data)
        except OSError:
            return len(data)


def _buffered(file: io.FileIO, stream: Any) -> Any:
    """Return a line-buffered text stream on ``file`` that replaces the standard stream
    ``stream``, with the same encoding.

    ``stream`` is None if that standard stream was closed. The result is buffered even if PYTHONUNBUFFERED is set,
    because without a buffer Python ignores partial writes to a full disk. On Windows, whose consoles need a special
    stream, ``stream`` is returned unchanged.
    """
    if os.name != "posix" and stream is not None:
        return stream
    encoding = getattr(stream, "encoding", None)
    return io.TextIOWrapper(io.BufferedWriter(file), encoding, errors="backslashreplace", line_buffering=True)
