"""Collects what a job's command prints, and splits it into one result for each item."""

from __future__ import annotations

import io
import os
import select
from collections.abc import Callable
from typing import IO, Any

from ..._util.clock import monotonic
from ..._util.numbers import count

OUT_BYTES = 4096
"""How many bytes of the output are kept for each item."""

LATE_S = 5.0
"""How long to wait for more output after the command has ended."""


class CommandOutput(io.RawIOBase):
    """A readable stream of a command's output, which ends when the command has exited and no more data arrives.

    A background process started by the command can keep the pipe open for ever. ``is_cut`` is True if the stream was
    ended while the pipe was still open.
    """

    def __init__(self, pipe: IO[bytes], has_ended: Callable[[], bool]) -> None:
        super().__init__()
        self.is_cut = False
        self._fd = pipe.fileno()
        self._has_ended = has_ended
        self._poll = select.poll() if hasattr(select, "poll") else None  # Windows cannot poll pipes
        if self._poll is not None:
            self._poll.register(self._fd, select.POLLIN | select.POLLHUP)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        until = None
        while self._poll is not None and not self._poll.poll(200):
            if self._has_ended():
                until = until or monotonic() + LATE_S
                if monotonic() > until:
                    self.is_cut = True
                    return 0
        data = os.read(self._fd, len(buffer))
        buffer[: len(data)] = data
        return len(data)


def collect(pipe: IO[bytes], items: int, has_ended: Callable[[], bool]) -> tuple[tuple[str, ...], tuple[int, ...], str]:
    """Read a command's output from ``pipe``, and split it into one result per input item.

    ``items`` is the number of items that the command was given. If there are several, it must print one line for each.

    Return the results, the indexes of those that were truncated, and an error message that is empty on success.
    """
    output = CommandOutput(pipe, has_ended)
    stream = io.BufferedReader(output, 1 << 16)
    if items == 1:
        text, is_cut = _shortened(stream.read(OUT_BYTES + 2))
        while stream.read(1 << 16):
            pass
        return (text,), (0,) if is_cut or output.is_cut else (), ""
    outputs: list[str] = []
    cut: list[int] = []
    printed = 0
    is_new_line = True
    while piece := stream.readline(OUT_BYTES + 2):
        if is_new_line:
            printed += 1
            if printed <= items:
                text, is_cut = _shortened(piece)
                outputs.append(text)
                cut += [printed - 1] if is_cut else []
        is_new_line = piece.endswith(b"\n")
    if printed == items:
        return tuple(outputs), tuple(cut), ""
    start = f", beginning with {outputs[0][:100]!r}" if outputs else ""
    problem = (
        f"the command printed {count(printed, 'line')} for {items} items{start}, so the lines cannot be "
        "matched to the items"
    )
    return (), (), f"{problem}; with --batch, --collect needs one line of output for each item"


def _shortened(output: bytes) -> tuple[str, bool]:
    """Return an output without its final newline and cut to `OUT_BYTES` bytes, and whether it was cut."""
    output = output.removesuffix(b"\n")
    if len(output) <= OUT_BYTES:
        return output.decode(errors="surrogateescape"), False
    end = OUT_BYTES
    while end > OUT_BYTES - 3 and output[end] & 0xC0 == 0x80:
        end -= 1  # This is a UTF-8 continuation byte, so move the cut back to avoid splitting a character.
    return output[:end].decode(errors="surrogateescape"), True
