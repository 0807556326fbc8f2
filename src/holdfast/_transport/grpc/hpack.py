"""Encodes and decodes HTTP/2 headers in the HPACK format (RFC 7541).

It works only on connections that do not use HPACK's dynamic table, a cache of headers that were sent earlier.
"""

import functools

from .varints import read_varint, varint

_STATUS = (b"200", b"204", b"206", b"304", b"400", b"404", b"500")
"""The values of ``:status`` at the indexes 8 to 14 of HPACK's static table."""

_LENGTHS = (
    "=GLLLLLLLHNLLNLLLLLLLLNLLLLLLLLL6::<=68;::8;8666555666666678?6<:=67777777777777777777777878=C=>6?565"
    "65666577666567655677777?;>=LDFDDFFFGFGGGGGHGHHFGHGGGGEFGFGGHFEDFFGGEGFFHEFGGEEFEGFGGDFFFGFFGJJDCFGFI"
    "JJJKKJHICEJKKJKHEEJJLKKKDHDEFEEGFFIIHHJGJKJJKKKKKLKKKKKJ"
)
"""The length in bits of each byte's Huffman code. Each character ``c`` stands for the length ``ord(c) - ord('0')``.

The Huffman code is canonical, so the codes themselves can be computed from their lengths.
"""


def _encode_size(size: int) -> bytes:
    # What does not fit into the first byte follows in the same form as an integer of protocol buffers.
    return bytes((size,)) if size < 127 else b"\x7f" + varint(size - 127)


def literal(name: bytes, value: bytes) -> bytes:
    """Encode one HTTP/2 header field without compression."""
    return b"\0" + _encode_size(len(name)) + name + _encode_size(len(value)) + value


def header_fields(block: bytes) -> list[tuple[bytes, bytes]]:
    """Decode the headers of an HTTP/2 reply into names and values.

    Of the names that are sent as an index, only ``:status`` is decoded. The others are skipped, or returned as b''.
    """
    found: list[tuple[bytes, bytes]] = []
    at = 0
    while at < len(block):
        first = block[at]
        if first & 0x80:  # an index stands for both the name and the value
            index, at = _decode_size(block, at, 7)
            if 8 <= index <= 14:
                found.append((b":status", _STATUS[index - 8]))
        elif first & 0xE0 == 0x20:
            # This is a dynamic table size update, and the decoder keeps no such table.
            _, at = _decode_size(block, at, 5)
        else:  # the value is written out, and so is the name if its index is 0
            index, at = _decode_size(block, at, 6 if first & 0x40 else 4)
            name = b":status" if 8 <= index <= 14 else b""
            if not index:
                name, at = _decode_text(block, at)
            value, at = _decode_text(block, at)
            found.append((name, value))
    return found


def _decode_size(block: bytes, at: int, prefix: int) -> tuple[int, int]:
    """Return the integer that starts in the low ``prefix`` bits of ``block[at]``, and the index after it."""
    most = (1 << prefix) - 1
    value = block[at] & most
    if value < most:
        return value, at + 1
    more, at = read_varint(block, at + 1)
    return value + more, at


def _decode_text(block: bytes, at: int) -> tuple[bytes, int]:
    is_coded = block[at] & 0x80
    size, at = _decode_size(block, at, 7)
    text = block[at : at + size]
    return (_decode_huffman(text) if is_coded else text), at + size


@functools.cache
def _codes() -> dict[tuple[int, int], int]:
    """Return the Huffman table, from ``(length in bits, code)`` to the byte."""
    codes: dict[tuple[int, int], int] = {}
    code = previous_length = 0
    for length, byte in sorted((ord(character) - 48, byte) for byte, character in enumerate(_LENGTHS)):
        code <<= length - previous_length
        codes[length, code] = byte
        code += 1
        previous_length = length
    return codes


def _decode_huffman(text: bytes) -> bytes:
    codes = _codes()
    out = bytearray()
    code = length = 0
    for byte in text:
        for bit in range(7, -1, -1):
            code = (code << 1) | (byte >> bit & 1)
            length += 1
            found = codes.get((length, code))
            if found is not None:
                out.append(found)
                code = length = 0
    return bytes(out)
