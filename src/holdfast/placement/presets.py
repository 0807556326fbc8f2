"""Hashing algorithms that assign keys to nodes exactly as other software does: memcached clients (ketama) and Envoy.

They reproduce the oddities of the originals. In all of them, adding or removing a node may also move keys between other
nodes. For new systems, `HashRing` is the better choice.
"""

from __future__ import annotations

import hashlib
import math
import struct
from array import array
from collections.abc import Iterable, Iterator, Mapping
from itertools import chain
from typing import ClassVar, cast

from ..errors import Misuse, Unsupported, shown
from ._kernel import Finder, Ring, Table, xxh64
from .base import Placement
from .hashing import DEFAULT_HASH, Hasher, is_whole
from .maglev import Maglev
from .node import Node

Nodes = Iterable[str] | Mapping[str, float | Node]
MAX_WEIGHT = (1 << 32) - 1
_WORD = (1 << 32) - 1


class _Circle(Placement):
    """The base of rings that assign each key to the same node as some other software does."""

    minimal: ClassVar[bool] = False

    def _points(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Iterator[tuple[int, int]]:
        """Yield each point with the slot of its node."""
        raise NotImplementedError

    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        # A hash ring may have 8 million points, so store them in arrays, which need much less memory than lists.
        points, owners = array("Q"), array("I")
        for point, slot in self._points(names, nodes):
            points.append(point)
            owners.append(slot)
        return Ring(points, owners, names)

    def _order(self, table: Table, key_hash: int) -> Iterator[str]:
        seen: set[int] = set()
        # Some nodes may have no points on the ring, so walking the ring misses them. They come last, ordered by their
        # rendezvous hashing scores.
        for slot in chain(cast(Ring, table.finder).walk(key_hash), self._scores(table).walk(key_hash)):
            if slot not in seen:
                seen.add(slot)
                yield cast(str, table.names[slot])

    def _checked_weight(self, given: object, name: str) -> float:
        weight = super()._checked_weight(given, name)
        if not weight.is_integer() or weight > MAX_WEIGHT:
            raise Misuse(f"the weight of node {name!r} must be a whole number up to {MAX_WEIGHT}, not {shown(weight)}")
        return weight


class Ketama(_Circle):
    """A hash ring that assigns keys exactly as libmemcached and twemproxy do.

    Name the nodes as in the configuration of that software, usually ``host:port``. The default port, 11211, may be left
    out. ``hash`` is ``md5``, ``fnv1a_64`` or ``one_at_a_time``.

    ``points`` is the number of points on the ring for a node of average weight. It selects one of libmemcached's two
    modes: 160 for the weighted mode, or 100 for the mode without weights.

    A node of low weight may get no keys at all. Changing one node's weight also moves keys between other nodes.
    """

    algorithm: ClassVar[str] = "ketama"
    options: ClassVar[tuple[str, ...]] = ("points",)

    def __init__(self, nodes: Nodes = (), *, points: int = 160, hash: str = "md5") -> None:
        if points not in (160, 100):
            raise Misuse(
                f"points must be 160 or 100, not {shown(points)}: ketama puts 160 points per node on the hash "
                "ring, or 100 in libmemcached's mode without weights"
            )
        self._count = points
        super().__init__(nodes, hash=hash)

    @property
    def points(self) -> int:
        """The number of points that a node of average weight has on the hash ring."""
        return self._count

    def _hasher_of(self, hash: str) -> Hasher:
        if hash not in _KETAMA_HASHES:
            raise Misuse(
                f"the hash function (hash=) of ketama must be {' or '.join(_KETAMA_HASHES)}, not {shown(hash)}"
            )
        return _KETAMA_HASHES[hash]

    def _points(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Iterator[tuple[int, int]]:
        counts = dict(zip(nodes, cast(Iterable[int], self._shares(nodes)), strict=True))
        for slot, name in enumerate(names):
            if name is not None:
                host = name.removesuffix(":11211")
                for index in range(counts[name]):
                    for point in self._points_from(f"{host}-{index}".encode()):
                        yield point, slot

    def _points_from(self, data: bytes) -> list[int]:
        if self._count == 100:
            return [self._hasher_of(self._hash)(data)]
        return [point << 32 for point in struct.unpack("<4I", _md5(data))]

    def _shares(self, nodes: Mapping[str, Node]) -> list[int]:
        # libmemcached computes with single precision, so do the same here.
        if self._count == 100:
            if any(node.weight != 1 for node in nodes.values()):
                raise Unsupported(
                    "ketama with points=100 supports no weights, because it gives every node exactly 100 "
                    "points on the hash ring: remove the weights from the nodes, or use points=160"
                )
            return [100] * len(nodes)
        total = _single(sum(node.weight for node in nodes.values()))
        shares: list[int] = []
        for node in nodes.values():
            part = _single(_single(_single(_single(node.weight) / total) * 160) / 4)
            shares.append(math.floor(_single(_single(part * len(nodes)) + 1e-10)))
        return shares


class EnvoyRing(_Circle):
    """A hash ring that assigns keys exactly as the load-balancing policy ``RING_HASH`` of Envoy does.

    Nodes are addresses such as ``10.0.0.1:80``, or host names. List them in the same order as Envoy does, because the
    order affects how many points (virtual nodes) each gets on the ring. The ring has at least ``min_size`` points, and
    at most about ``max_size``.
    """

    algorithm: ClassVar[str] = "envoy-ring"
    ordered: ClassVar[bool] = True
    options: ClassVar[tuple[str, ...]] = ("min_size", "max_size")
    history: ClassVar[tuple[str, ...]] = ("slots",)

    def __init__(
        self, nodes: Nodes = (), *, min_size: int = 1024, max_size: int = 1 << 23, hash: str = DEFAULT_HASH
    ) -> None:
        if not (is_whole(min_size) and is_whole(max_size)) or not 1 <= min_size <= max_size <= 1 << 23:
            raise Misuse(
                f"min_size and max_size must be whole numbers with 1 <= min_size <= max_size <= {1 << 23}, "
                f"not {shown(min_size)} and {shown(max_size)}"
            )
        self._sizes = min_size, max_size
        super().__init__(nodes, hash=hash)

    @property
    def min_size(self) -> int:
        """The configured minimum size of the hash ring, as a number of points (virtual nodes)."""
        return self._sizes[0]

    @property
    def max_size(self) -> int:
        """The configured maximum size of the hash ring, as a number of points (virtual nodes).

        The actual ring may be slightly larger, because each node's share is rounded to whole points.
        """
        return self._sizes[1]

    def _hasher_of(self, hash: str) -> Hasher | None:
        if hash != DEFAULT_HASH:
            raise Misuse(
                f"EnvoyRing supports only Envoy's own hash function: hash= must be {DEFAULT_HASH}, not {shown(hash)}"
            )
        return None

    def _points(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Iterator[tuple[int, int]]:
        shares = dict(zip(nodes, self._shares(nodes), strict=True))
        lightest = min(shares.values())
        scale = min(math.ceil(lightest * self.min_size) / lightest, float(self.max_size))
        made, target = 0, 0.0
        for slot, name in enumerate(names):
            if name is not None:
                target += scale * shares[name]
                index = 0
                while made < target:
                    yield xxh64(f"{name}_{index}".encode(), 0), slot
                    made, index = made + 1, index + 1

    def _shares(self, nodes: Mapping[str, Node]) -> list[float]:
        total = sum(node.weight for node in nodes.values())
        return [node.weight / total for node in nodes.values()]

    def _slot_for(self, table: Table) -> int:
        return len(table.names)

    def _without(self, table: Table, slot: int) -> tuple[str | None, ...]:
        return table.names[:slot] + table.names[slot + 1 :]


def ketama_libmemcached(nodes: Nodes = (), *, weighted: bool = True) -> Ketama:
    """Return a hash ring that assigns keys exactly as libmemcached does.

    By default the ring matches libmemcached's mode KETAMA_WEIGHTED. Pass ``weighted=False`` to match its mode
    KETAMA, as it behaves on x86 processors. On ARM, libmemcached's KETAMA may give different results for keys
    with non-ASCII characters.
    """
    return Ketama(nodes) if weighted else Ketama(nodes, points=100, hash="one_at_a_time")


def ketama_twemproxy(nodes: Nodes = (), *, hash: str = "fnv1a_64") -> Ketama:
    """Return a hash ring that assigns keys exactly as twemproxy does with ``distribution: ketama``.

    ``hash`` is the hash function in twemproxy's configuration: ``fnv1a_64`` or ``md5``. The ring follows twemproxy on
    x86 processors. On ARM, twemproxy itself may assign keys with non-ASCII characters to other nodes.
    """
    return Ketama(nodes, hash=hash)


def envoy_ring_hash(nodes: Nodes = (), *, minimum_ring_size: int = 1024, maximum_ring_size: int = 1 << 23) -> EnvoyRing:
    """Return a hash ring that assigns keys exactly as the load-balancing policy ``RING_HASH`` of Envoy does.

    To find a request's node, look up the value of the header or cookie that Envoy hashes. This works only if Envoy is
    configured to hash a single header or cookie.
    """
    return EnvoyRing(nodes, min_size=minimum_ring_size, max_size=maximum_ring_size)


def envoy_maglev(nodes: Nodes = (), *, table_size: int = 65537) -> Maglev:
    """Return a `Maglev` object that assigns keys to servers exactly as Envoy's ``MAGLEV`` load balancer does.

    As the key, pass the value of the header or cookie that Envoy hashes. Envoy must be configured to hash
    a single header or cookie.
    """
    return Maglev(nodes, table_size=table_size)


def _md5(data: bytes) -> bytes:
    return hashlib.md5(data, usedforsecurity=False).digest()


def _ketama_md5(data: bytes) -> int:
    return int.from_bytes(_md5(data)[:4], "little") << 32


def _ketama_fnv(data: bytes) -> int:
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


def _single(value: float) -> float:
    """Return ``value`` rounded to IEEE single precision."""
    (rounded,) = struct.unpack("<f", struct.pack("<f", value))
    return float(rounded)


_KETAMA_HASHES: dict[str, Hasher] = {"md5": _ketama_md5, "fnv1a_64": _ketama_fnv, "one_at_a_time": _one_at_a_time}
