"""Sets up stdin, stdout and stderr for the ``holdfast`` command. It copes with streams that are closed, or
redirected to a full disk.
"""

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
    """Return whether ``stream``, such as `sys.stdout`, is a terminal. ``stream`` may be None, which is what Python sets
    a standard stream to if it was closed at startup.
    """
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
    """Redirect stdout to /dev/null after a write to it has failed. Otherwise Python would retry the write at
    exit, and print a traceback.
    """
    os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())


class _MessageFile(io.FileIO):
    """A file for holdfast's own messages on stderr. It ignores write errors, such as a full disk.

    A message that cannot be printed must not stop holdfast from running the user's program or renewing its lock.
    """

    def write(self, data: Any) -> int:
        try:
            return super().write(data) or len(data)
        except OSError:
            return len(data)


def _buffered(file: io.FileIO, stream: Any) -> Any:
    """Return a line-buffered text stream on ``file``, to replace ``stream`` (stdout or stderr). It has the same
    encoding, or the default one if ``stream`` is None because it was closed.

    The result is buffered even if PYTHONUNBUFFERED is set. On a nearly full disk, a write can succeed only in part.
    Python's buffer notices that, but an unbuffered stream silently loses the rest.

    On Windows, an open ``stream`` is returned unchanged, because consoles there need a special stream.
    """
    if os.name != "posix" and stream is not None:
        return stream
    encoding = getattr(stream, "encoding", None)
    return io.TextIOWrapper(io.BufferedWriter(file), encoding, errors="backslashreplace", line_buffering=True)
