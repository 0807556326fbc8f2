"""Reads a job's items in a background thread, so that work can begin while input still arrives."""

import io
import os
import threading
from collections.abc import Callable, Iterator
from io import BufferedIOBase
from typing import IO, cast

from ..._util.text_input import BLOCK_BYTES, checked_blocks, input_blocks, refuse_wide_bom
from ...errors import HoldfastError, Misuse
from .items import LINE_BYTES
from .job_input import JobInput


def start_reading(
    stream: IO[bytes], tell: Callable[[str], None], *, name: str = "stdin", null: bool = False
) -> JobInput:
    """Return a `JobInput` that fills up with the lines of ``stream``. ``tell`` gets warnings about doubtful ones.

    With ``null``, items are separated by NUL bytes instead, and all other bytes are kept. ``name`` is for messages.
    """
    given = JobInput(is_complete=False)
    arguments = (given, _own_stream(stream), name, tell, null)
    threading.Thread(target=_read, args=arguments, name="holdfast-input", daemon=True).start()
    return given


def _read(given: JobInput, stream: BufferedIOBase, name: str, tell: Callable[[str], None], null: bool) -> None:
    error: Exception | None = None
    try:
        with stream:
            blocks = input_blocks(stream, name, LINE_BYTES, if_print0="use --null (-0)")
            lines = checked_blocks(map(_without_blank_lines, blocks), "item", tell, any_bytes=True)
            for block in null_blocks(stream, name) if null else lines:
                given.add(block)
    except OSError as trouble:
        error = HoldfastError(f"the input cannot be read: {trouble.strerror}")
    except Exception as trouble:
        error = trouble
    given.finish(error)


def _without_blank_lines(lines: list[bytes]) -> list[bytes]:
    return [line for line in lines if line.strip(b" \t")]


def _own_stream(stream: IO[bytes]) -> BufferedIOBase:
    """Duplicate ``stream``: Python would hang at exit, closing it while a thread is blocked reading it."""
    try:
        return io.BufferedReader(io.FileIO(os.dup(stream.fileno())), BLOCK_BYTES)
    except OSError, AttributeError:  # A stream in memory never blocks.
        return cast(BufferedIOBase, stream)


def null_blocks(stream: BufferedIOBase, name: str) -> Iterator[list[bytes]]:
    """Yield lists of the items that end with a NUL byte, as ``find -print0`` writes them.

    Raises `Misuse` if there are newlines but no NUL byte, because all lines would become one item. Stops reading at an
    item that is too long, and leaves its refusal to `JobInput`.
    """
    rest = b""
    has_null = False
    while len(rest) <= LINE_BYTES and (block := stream.read1(BLOCK_BYTES)):
        if not has_null:
            refuse_wide_bom(rest + block, name)  # else each character would become an item
        *items, rest = (rest + block).split(b"\0")
        if items:
            has_null = True
            yield items
    if not has_null and b"\n" in rest:
        raise Misuse(
            "the input has newlines, but no NUL byte, although --null (-0) expects items separated by NUL bytes: "
            "create the input with find -print0, or leave --null out"
        )
    yield [rest]
