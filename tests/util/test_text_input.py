"""Input text from Windows and Unix: byte-order marks, UTF-16, line ends, and streams that arrive in pieces."""

from __future__ import annotations

import codecs
import io
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast._commands.jobs.reading import start_reading
from holdfast._util.text_input import BLOCK_BYTES, decode_text, input_blocks, input_lines, read_small_file
from holdfast.errors import Misuse

LINES = ["größe", "", "two words", "→🐙", "last"]
ENCODED = {
    "utf-8": "\n".join(LINES).encode(),
    "utf-8 with a mark": codecs.BOM_UTF8 + "\r\n".join([*LINES, ""]).encode(),
    "utf-16, as PowerShell's > writes it": codecs.BOM_UTF16_LE + "\r\n".join([*LINES, ""]).encode("utf-16-le"),
    "big-endian utf-16": codecs.BOM_UTF16_BE + "\n".join(LINES).encode("utf-16-be"),
    "utf-16 without a mark, as cmd /u writes it": "\r\n".join([*LINES, ""]).encode("utf-16-le"),
    "big-endian utf-16 without a mark": "\n".join(LINES).encode("utf-16-be"),
    "utf-32": codecs.BOM_UTF32_LE + "\n".join(LINES).encode("utf-32-le"),
    "carriage returns only": "\r".join(LINES).encode(),
    "two carriage returns, as Python's csv writes them on Windows": "\r\r\n".join(LINES).encode(),
}


class Pieces(io.RawIOBase):
    """A stream that returns only a few bytes at a time."""

    def __init__(self, data: bytes, size: int) -> None:
        self.data, self.size = data, size

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: memoryview) -> int:
        piece, self.data = self.data[: self.size], self.data[self.size :]
        buffer[: len(piece)] = piece
        return len(piece)


@pytest.mark.parametrize("saved", ENCODED)
def test_lines_are_the_same_however_the_file_was_saved(saved: str) -> None:
    for size in (2, 3, 5, 1000):
        found = list(input_lines(io.BufferedReader(Pieces(ENCODED[saved], size))))
        assert [line.decode() for line in found] == LINES, size
    decoded = decode_text(ENCODED[saved])
    assert decoded.replace("\r\r\n", "\n").replace("\r\n", "\n").replace("\r", "\n").rstrip("\n") == "\n".join(LINES)


def test_bytes_of_names_that_are_not_utf_8_are_kept() -> None:
    names = [b"\xff\xfe bad", b"caf\xe9", b" edges ", b"tab\there", b"\rx"]
    assert list(input_lines(io.BytesIO(b"\n".join(names)))) == names
    with pytest.raises(UnicodeDecodeError):
        decode_text(b"caf\xe9")
    with pytest.raises(UnicodeDecodeError, match="two encodings"):
        decode_text(codecs.BOM_UTF16_LE + "a\n".encode("utf-16-le") + b"b\n")


def test_joined_files_have_no_marks_in_the_middle() -> None:
    one = codecs.BOM_UTF8 + b"a\n"
    assert list(input_lines(io.BytesIO(one + one + b"b"))) == [b"a", b"a", b"b"]
    assert decode_text(one + one + b"b") == "a\na\nb"


@pytest.mark.parametrize(
    ("text", "told"),
    [
        (b"./a\0./b\0", "line 1 of the input has a NUL byte"),
        (b"a\nb\n" + "c\r\n".encode("utf-16-le"), "line 3 of the input has a NUL byte"),
        (
            codecs.BOM_UTF16_LE + "a\n".encode("utf-16-le") + b"b",
            "the start of the input is encoded as UTF-16, but not all of it is",
        ),
        (
            codecs.BOM_UTF16_LE + "a\n".encode("utf-16-le") + b"bc\r\n",
            "the start of the input is encoded as UTF-16, but",
        ),
        (
            codecs.BOM_UTF16_LE + "a\r\n".encode("utf-16-le") + b"b\nabc\n",
            "the start of the input is encoded as UTF-16, but",
        ),
    ],
)
def test_what_is_no_text_is_refused(text: bytes, told: str) -> None:
    with pytest.raises(Misuse, match=told):
        list(input_lines(io.BytesIO(text)))


class Endless(io.BufferedIOBase):
    """Repeats ``piece`` after ``start``, and fails a reader that takes more than ``most`` bytes."""

    def __init__(self, piece: bytes, most: int, start: bytes = b"") -> None:
        self.piece, self.left, self.start = piece * (4096 // len(piece) + 1), most, start

    def read1(self, size: int = -1) -> bytes:
        assert self.left > 0, "too much was read"
        data, self.start = self.start + self.piece, b""
        self.left -= len(data)
        return data


@pytest.mark.parametrize(
    ("start", "piece", "null", "most", "told"),
    [
        (b"", b"a/b\0", False, 4096, r"line 1 .* NUL byte.*use --null"),
        (b"a\nb\n", b"\0", False, 4096, r"line 3 .* NUL byte.*use --null"),
        (b"", b"a/b\n", True, BLOCK_BYTES, "leave --null out"),
        (b"a\n", b"b", False, BLOCK_BYTES, r"line 2 .* too long.*262,144 bytes.*begins with 'bbb[^-]*$"),
        (b"a\0", b"b\n", True, BLOCK_BYTES, r"line 2 .* too long.*262,144 bytes"),
        (codecs.BOM_UTF16_LE, b"a\0", False, BLOCK_BYTES, r"line 1 .* too long"),
    ],
)
def test_endless_input_without_its_separator_is_refused_early(
    start: bytes, piece: bytes, null: bool, most: int, told: str
) -> None:
    given = start_reading(Endless(piece, most, start), print, null=null)  # type: ignore[arg-type]
    with pytest.raises(Misuse, match=told):
        given.wait_until_complete(100)


@pytest.mark.parametrize("end", [b"\n", b"\r\n", b"\r"])
def test_the_limit_is_for_a_line_and_not_for_the_input(end: bytes) -> None:
    lines = [b"a", *[b"x" * 20, b"yy"] * 30]
    for size in (1, 7, 1000):
        assert list(input_lines(io.BufferedReader(Pieces(end.join(lines), size)), 20)) == lines


def test_a_file_beyond_its_limit_is_refused(tmp_path: Path) -> None:
    (file := tmp_path / "file").write_text("abc")
    assert read_small_file(file, 3) == "abc"
    with pytest.raises(OSError, match="more than 2 bytes"):
        read_small_file(file, 2)


def test_a_line_is_yielded_before_the_next_one_arrives() -> None:
    """A program may wait for the answer to a line before it writes the next one."""
    ours, theirs = os.pipe()
    with open(ours, "rb") as stream:
        found: Iterator[list[bytes]] = input_blocks(stream)
        for line in (b"a", b"b"):
            os.write(theirs, line + b"\n")
            assert next(found) == [line]
        os.close(theirs)
        assert list(found) == []
