"""Our HPACK against that of the package `hpack`."""

import hpack
import pytest

from holdfast._transport.grpc.hpack import header_fields, literal

# Every byte at every offset within a byte of Huffman code, and the sizes at which the length needs another byte.
VALUES = [b"0" * shift + bytes(range(256)) for shift in range(8)] + [bytes([byte]) for byte in range(256)]
VALUES += [b"a" * size for size in (0, 126, 127, 128, 254, 255, 16510, 16511)]


def encoded(fields: list[tuple[bytes, bytes]], huffman: bool, sensitive: bool = False) -> bytes:
    encoder = hpack.Encoder()
    encoder.header_table_size = 0  # as our client demands
    return encoder.encode([(*field, sensitive) for field in fields], huffman=huffman)


def test_what_we_encode_is_decoded_by_hpack() -> None:
    fields = [(b"token", value) for value in VALUES]
    block = b"".join(literal(*field) for field in fields)
    assert hpack.Decoder(max_header_list_size=1 << 20).decode(block, raw=True) == fields


@pytest.mark.parametrize("huffman", [False, True])
@pytest.mark.parametrize("sensitive", [False, True])
def test_what_hpack_encodes_is_decoded(huffman: bool, sensitive: bool) -> None:
    fields = [(b":status", b"%d" % status) for status in range(100, 600)]
    fields += [(b"grpc-message", value) for value in VALUES if len(value) < 1000 or not huffman]
    assert header_fields(encoded(fields, huffman, sensitive)) == fields


@pytest.mark.parametrize("sensitive", [False, True])
def test_other_names_of_the_static_table_hide_no_field(sensitive: bool) -> None:
    table = [field for field in hpack.table.HeaderTable.STATIC_TABLE if field[0] != b":status"]
    fields = [*table, *((name, b"other") for name, _ in table), (b"grpc-status", b"5")]
    assert [field for field in header_fields(encoded(fields, True, sensitive)) if field[0]] == fields[-1:]
