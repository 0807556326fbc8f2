"""Collects what a job's command prints, and splits it into one result for each item."""

import os
import select
from collections.abc import Callable
from typing import IO

from ..._util.numbers import count

OUT_BYTES = 4096
"""How many bytes of the output are kept for each item."""

LATE_S = 5.0
"""How long to wait for more output after the command has ended."""


def collect(pipe: IO[bytes], items: int, has_ended: Callable[[], bool]) -> tuple[tuple[str, ...], tuple[int, ...], str]:
    """Read a command's output from ``pipe``, and split it into one result per input item.

    ``items`` is the number of items that the command was given. If there are several, it must print one line for each.

    Return the results, the indexes of those that were truncated, and an error message that is empty on success.
    """
    outputs: list[tuple[str, bool]] = []
    printed = 0
    rest = b""
    while (is_readable := _wait_for_output(pipe, has_ended)) and (piece := os.read(pipe.fileno(), 1 << 16)):
        rest += piece
        if items > 1:  # a single item gets the whole output, however many lines it has
            *lines, rest = rest.split(b"\n")
            printed += len(lines)
            outputs += map(_shortened, lines[: items - len(outputs)])
        rest = rest[: OUT_BYTES + 2]  # enough to tell a long output from one that only ends with a newline
    if items == 1:
        text, is_cut = _shortened(rest)
        truncated: tuple[int, ...] = (0,) if is_cut or not is_readable else ()
        return (text,), truncated, ""
    if rest:
        printed += 1
        outputs.append(_shortened(rest))
    if printed == items:
        truncated = tuple(index for index, (_, is_cut) in enumerate(outputs) if is_cut)
        return tuple(text for text, _ in outputs), truncated, ""
    start = f", beginning with {outputs[0][0][:100]!r}" if outputs else ""
    problem = (
        f"the command printed {count(printed, 'line')} for {items} items{start}, so the lines cannot be "
        "matched to the items"
    )
    return (), (), f"{problem}; with --batch, --collect needs one line of output for each item"


def _wait_for_output(pipe: IO[bytes], has_ended: Callable[[], bool]) -> bool:
    """Wait until ``pipe`` has data or is closed. Return False if the command has ended, and `LATE_S` pass without.

    A background process that the command has started can keep the pipe open for ever.
    """
    if hasattr(select, "poll"):  # Windows cannot poll pipes
        poll = select.poll()
        poll.register(pipe, select.POLLIN)
        while not poll.poll(200):
            if has_ended():
                return bool(poll.poll(LATE_S * 1000))
    return True


def _shortened(output: bytes) -> tuple[str, bool]:
    """Return an output without its final newline and cut to `OUT_BYTES` bytes, and whether it was cut."""
    output = output.removesuffix(b"\n")
    if len(output) <= OUT_BYTES:
        return output.decode(errors="surrogateescape"), False
    end = OUT_BYTES
    while end > OUT_BYTES - 3 and output[end] & 0xC0 == 0x80:
        end -= 1  # This is a UTF-8 continuation byte, so move the cut back to avoid splitting a character.
    return output[:end].decode(errors="surrogateescape"), True
