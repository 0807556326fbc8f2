"""Hash functions for keys. They give the same results on every machine and in every programming language.

The default is XXH64. The package `xxhash` computes it if it is installed. Otherwise the slower Python code in this file
gives the same results. Holdfast's C extension has its own implementation.
"""

import hashlib
import struct
from binascii import crc32, crc_hqx
from collections.abc import Callable
from typing import TypeGuard
from uuid import UUID

from .._lazy_imports import import_gate
from ..errors import Misuse, Unsupported, shown

DEFAULT_HASH = "xxh64"

type Key = str | bytes | int | UUID
type Hasher = Callable[[bytes], int]
"""A hash function: returns a number below 2**64 for some bytes."""

REDIS_SLOTS = 1 << 14
_WORD = (1 << 32) - 1
MASK = (1 << 64) - 1
GOLDEN = 0x9E3779B97F4A7C15
"""The step of SplitMix64, by which one hash gives many."""
_P1 = 0x9E3779B185EBCA87
_P2 = 0xC2B2AE3D27D4EB4F
_P3 = 0x165667B19E3779F9
_P4 = 0x85EBCA77C2B2AE63
_P5 = 0x27D4EB2F165667C5
_LANES = [struct.Struct(f"<{count}Q").unpack_from for count in range(4)]


# The functions below do not mask a bit rotation to 64 bits. Each rotation feeds into a product or sum, and
# masking that result is enough.
def _round(acc: int, lane: int) -> int:
    acc = (acc + lane * _P2) & MASK
    return ((acc << 31 | acc >> 33) * _P1) & MASK


def xxh64_python(data: bytes, seed: int = 0) -> int:
    """Return the XXH64 hash of ``data``, computed in plain Python. ``seed`` is taken modulo 2**64."""
    size = len(data)
    stripes = size & ~31
    seed &= MASK
    if stripes:
        a = seed + _P1 + _P2
        b = seed + _P2
        c = seed
        d = seed - _P1
        for w, x, y, z in struct.iter_unpack("<4Q", data[:stripes]):
            a = _round(a, w)
            b = _round(b, x)
            c = _round(c, y)
            d = _round(d, z)
        h = (a << 1 | a >> 63) + (b << 7 | b >> 57) + (c << 12 | c >> 52) + (d << 18 | d >> 46)
        for acc in (a, b, c, d):
            h = ((h ^ _round(0, acc)) * _P1 + _P4) & MASK
    else:
        h = seed + _P5
    h = (h + size) & MASK
    for lane in _LANES[(size & 31) >> 3](data, stripes):
        lane = (lane * _P2) & MASK
        # These lines repeat `_round`, because a function call would be slow for short keys.
        h ^= ((lane << 31 | lane >> 33) * _P1) & MASK
        h = ((h << 27 | h >> 37) * _P1 + _P4) & MASK
    tail = size & ~7
    if size & 4:
        h ^= (int.from_bytes(data[tail : tail + 4], "little") * _P1) & MASK
        h = ((h << 23 | h >> 41) * _P2 + _P3) & MASK
        tail += 4
    for byte in data[tail:]:
        h ^= (byte * _P5) & MASK
        h = ((h << 11 | h >> 53) * _P1) & MASK
    h = ((h ^ h >> 33) * _P2) & MASK
    h = ((h ^ h >> 29) * _P3) & MASK
    return h ^ h >> 32


def _fastest() -> Callable[..., int]:
    try:
        with import_gate.importing():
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
        value = ((value ^ byte) * 0x100000001B3) & MASK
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
            with import_gate.importing():
                from xxhash import xxh3_64_intdigest
        except ImportError:
            raise Unsupported("the hash xxh3_64 needs the package xxhash: pip install xxhash") from None
        return xxh3_64_intdigest
    raise Misuse(f"unknown hash function {shown(name)}; known: xxh64, xxh3_64, md5, sha1, sha256, blake2b, fnv1a_64")


def is_whole(value: object) -> TypeGuard[int]:
    """Return whether ``value`` is an integer. True and False are not."""
    return isinstance(value, int) and not isinstance(value, bool)


def check_whole(name: str, value: object, least: int, most: int, *, most_is: str = "", hint: str = "") -> None:
    """Raise `Misuse` unless the argument ``name`` is a whole number within its limits. The rest is for the message."""
    if not is_whole(value) or not least <= value <= most:
        limit = f"{most} ({most_is})" if most_is else most
        advice = f": {hint}" if hint else ""
        raise Misuse(f"{name} must be a whole number from {least} to {limit}, not {shown(value)}{advice}")


def key_bytes(key: Key) -> bytes:
    """Return the bytes of a key that are hashed. Text is encoded in UTF-8; integers and UUIDs count as their text.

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
    if isinstance(key, UUID):  # pyright: ignore[reportUnnecessaryIsInstance]
        return str(key).encode()
    raise Misuse(f"a key must be str, bytes, int or UUID, not {type(key).__name__}: {shown(key)}")


def md5(data: bytes) -> bytes:
    return hashlib.md5(data, usedforsecurity=False).digest()


def single(value: float) -> float:
    """Return ``value`` rounded to IEEE single precision."""
    return float(struct.unpack("<f", struct.pack("<f", value))[0])


def tagged(key: bytes, tag: bytes) -> bytes:
    """Return what stands between the two characters of ``tag`` in ``key``, or the whole key if that is nothing."""
    after_opening = key.partition(tag[:1])[2]
    inside, closed, _ = after_opening.partition(tag[1:])
    return inside if inside and closed else key


def _fnv(data: bytes) -> int:
    """Return what twemproxy calls ``fnv1a_64``: it computes with 32 bits, and with signed bytes."""
    value = 0x84222325  # the start value of 64-bit FNV-1a, cut to 32 bits
    for char in struct.unpack(f"{len(data)}b", data):
        value = ((value ^ char & _WORD) * 0x1B3) & _WORD
    return value << 32


def _one_at_a_time(data: bytes) -> int:
    value = 0
    for char in struct.unpack(f"{len(data)}b", data):
        value = ((value + char) * 1025) & _WORD
        value ^= value >> 6
    value = (value * 9) & _WORD
    value = ((value ^ value >> 11) * 32769) & _WORD
    return value << 32


def _murmur2(data: bytes) -> int:
    """Return MurmurHash2 with Kafka's seed, without its sign bit."""
    factor = 0x5BD1E995
    whole = len(data) & ~3
    value = 0x9747B28C ^ len(data)
    for (word,) in struct.iter_unpack("<I", data[:whole]):
        word = (word * factor) & _WORD
        value = (value * factor ^ (word ^ word >> 24) * factor) & _WORD
    if tail := data[whole:]:
        value = ((value ^ int.from_bytes(tail, "little")) * factor) & _WORD
    value = ((value ^ value >> 13) * factor) & _WORD
    return (value ^ value >> 15) & 0x7FFFFFFF


def murmur3(data: bytes) -> int:
    """Return the 32-bit MurmurHash3 with the seed 0."""
    value = 0
    size = len(data)
    for number, (word,) in enumerate(struct.iter_unpack("<I", data + bytes(-size % 4))):
        word = (word * 0xCC9E2D51) & _WORD
        value ^= ((word << 15 | word >> 17) * 0x1B873593) & _WORD
        if number < size >> 2:  # the padded last word skips this step
            value = ((value << 13 | value >> 19) * 5 + 0xE6546B64) & _WORD
    value ^= size
    value = ((value ^ value >> 16) * 0x85EBCA6B) & _WORD
    value = ((value ^ value >> 13) * 0xC2B2AE35) & _WORD
    return value ^ value >> 16


FOREIGN_HASHES: dict[str, Hasher] = {
    "one_at_a_time": _one_at_a_time,
    "crc32a": lambda data: crc32(data) << 32,
    "md5_be": lambda data: int.from_bytes(md5(data)[:8], "big"),
    "murmur2": _murmur2,
    "murmur3": murmur3,
    "crc16": lambda data: crc_hqx(tagged(data, b"{}"), 0) % REDIS_SLOTS,
}
"""The hash functions that only presets have. Those for rings fill the upper bits of a 64-bit hash."""
KETAMA_HASHES: dict[str, Hasher] = {
    "md5": lambda data: int.from_bytes(md5(data)[:4], "little") << 32,
    "fnv1a_64": _fnv,
    "one_at_a_time": _one_at_a_time,
    "crc32a": FOREIGN_HASHES["crc32a"],
}
