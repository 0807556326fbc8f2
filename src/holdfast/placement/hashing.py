"""Hash functions for keys. They give the same results on every machine and in every programming language.

The default is XXH64. The package `xxhash` computes it if it is installed. Otherwise the slower Python code in this file
gives the same results. Holdfast's C extension has its own implementation.
"""

from __future__ import annotations

import hashlib
import struct
from collections.abc import Callable
from typing import TypeGuard

from ..errors import Misuse, Unsupported, shown

DEFAULT_HASH = "xxh64"

Key = str | bytes | int
Hasher = Callable[[bytes], int]
"""A hash function: returns a number below 2**64 for some bytes."""

_MASK = (1 << 64) - 1
_P1 = 0x9E3779B185EBCA87
_P2 = 0xC2B2AE3D27D4EB4F
_P3 = 0x165667B19E3779F9
_P4 = 0x85EBCA77C2B2AE63
_P5 = 0x27D4EB2F165667C5
_LANES = [struct.Struct(f"<{count}Q").unpack_from for count in range(4)]


# The functions below do not mask a bit rotation to 64 bits. Each rotation feeds into a product or sum, and
# masking that result is enough.
def _round(acc: int, lane: int) -> int:
    acc = (acc + lane * _P2) & _MASK
    return ((acc << 31 | acc >> 33) * _P1) & _MASK


def xxh64_python(data: bytes, seed: int = 0) -> int:
    """Return the XXH64 hash of ``data``, computed in plain Python. ``seed`` is taken modulo 2**64."""
    size = len(data)
    stripes = size & ~31
    seed &= _MASK
    if stripes:
        a, b, c, d = seed + _P1 + _P2, seed + _P2, seed, seed - _P1
        for w, x, y, z in struct.iter_unpack("<4Q", data[:stripes]):
            a, b, c, d = _round(a, w), _round(b, x), _round(c, y), _round(d, z)
        h = (a << 1 | a >> 63) + (b << 7 | b >> 57) + (c << 12 | c >> 52) + (d << 18 | d >> 46)
        for acc in (a, b, c, d):
            h = ((h ^ _round(0, acc)) * _P1 + _P4) & _MASK
    else:
        h = seed + _P5
    h = (h + size) & _MASK
    for lane in _LANES[(size & 31) >> 3](data, stripes):
        lane = (lane * _P2) & _MASK
        # These lines repeat `_round`, because a function call would be slow for short keys.
        h ^= ((lane << 31 | lane >> 33) * _P1) & _MASK
        h = ((h << 27 | h >> 37) * _P1 + _P4) & _MASK
    tail = size & ~7
    if size & 4:
        h ^= (int.from_bytes(data[tail : tail + 4], "little") * _P1) & _MASK
        h = ((h << 23 | h >> 41) * _P2 + _P3) & _MASK
        tail += 4
    for byte in data[tail:]:
        h ^= (byte * _P5) & _MASK
        h = ((h << 11 | h >> 53) * _P1) & _MASK
    h = ((h ^ h >> 33) * _P2) & _MASK
    h = ((h ^ h >> 29) * _P3) & _MASK
    return h ^ h >> 32


def _fastest() -> Callable[..., int]:
    try:
        from xxhash import xxh64_intdigest
    except ImportError:
        return xxh64_python
    return xxh64_intdigest


xxh64 = _fastest()
"""Returns the XXH64 hash of some bytes with a seed. It is the function of the package `xxhash` if that is installed."""


def _digest(name: str) -> Hasher:
    """Return a hash function that takes the first eight bytes of hashlib's digest ``name``, little-endian."""
    make = getattr(hashlib, name)

    def hasher(data: bytes) -> int:
        return int.from_bytes(make(data, usedforsecurity=False).digest()[:8], "little")

    return hasher


def _fnv1a_64(data: bytes) -> int:
    value = 0xCBF29CE484222325
    for byte in data:
        value = ((value ^ byte) * 0x100000001B3) & _MASK
    return value


def hasher_of(name: str) -> Hasher | None:
    """Return the hash function ``name``, or None for the default, XXH64, which is built in.

    Raises `Misuse` for an unknown name, and `Unsupported` if the function's package is not installed.
    """
    if name == DEFAULT_HASH:
        return None
    if name in ("md5", "sha1", "sha256", "blake2b"):
        return _digest(name)
    if name == "fnv1a_64":
        return _fnv1a_64
    if name == "xxh3_64":
        try:
            from xxhash import xxh3_64_intdigest
        except ImportError:
            raise Unsupported("the hash xxh3_64 needs the package xxhash: pip install xxhash") from None
        return xxh3_64_intdigest
    raise Misuse(f"unknown hash function {shown(name)}; known: xxh64, xxh3_64, md5, sha1, sha256, blake2b, fnv1a_64")


def is_whole(value: object) -> TypeGuard[int]:
    """Return whether ``value`` is an integer. True and False are not."""
    return isinstance(value, int) and not isinstance(value, bool)


def key_bytes(key: Key) -> bytes:
    """Return the bytes of a key that are hashed. Text is encoded in UTF-8, and integers as decimal digits.

    So ``1``, ``"1"`` and ``b"1"`` are the same key. Raises `Misuse` for other types, and for text that UTF-8 cannot
    encode, such as the names of some files. Use ``os.fsencode(path)`` for these.
    """
    if isinstance(key, str):
        try:
            return key.encode()
        except UnicodeEncodeError:
            raise Misuse(
                f"the key {shown(key)} can't be encoded in UTF-8, because it has half a surrogate pair: if it "
                "is a file name, pass os.fsencode(path)"
            ) from None
    if isinstance(key, bytes):
        return key
    if is_whole(key):
        try:
            return b"%d" % key
        except ValueError:
            raise Misuse(
                f"an integer key of {key.bit_length()} bits is too long to convert to decimal digits for hashing: "
                "pass the key as bytes instead"
            ) from None
    raise Misuse(f"a key must be str, bytes or int, not {type(key).__name__}: {shown(key)}")
