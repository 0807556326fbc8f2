"""Hashing algorithms that assign keys to nodes exactly as other software does: memcached clients (ketama) and Envoy.

They reproduce the oddities of the originals. In all of them, adding or removing a node may also move keys between other
nodes. For new systems, `HashRing` is the better choice.
"""

import math
import struct
from array import array
from collections.abc import Iterable, Iterator, Mapping
from itertools import compress
from typing import Any, ClassVar, Self, cast, override

from ..errors import Misuse, Unsupported, shown
from ._kernel import Finder, Ring, Table, xxh64
from .base import Placement
from .data import checked_mapping
from .hashing import DEFAULT_HASH, KETAMA_HASHES, Hasher, is_whole, md5, single, tagged
from .maglev import Maglev
from .node import Node
from .ring import MAX_RING_POINTS, warn_of_uneven_hash

type Nodes = Iterable[str] | Mapping[str, float | Node]
MAX_WEIGHT = (1 << 32) - 1


class WholeWeights(Placement):
    """Base class of the presets whose original takes only whole numbers as weights."""

    @override
    def _checked_weight(self, given: object, name: str) -> float:
        weight = super()._checked_weight(given, name)
        if not weight.is_integer() or weight > MAX_WEIGHT:
            raise Misuse(f"the weight of node {name!r} must be a whole number up to {MAX_WEIGHT}, not {shown(weight)}")
        return weight


class _Circle(WholeWeights):
    """Base class of the rings on which a node's points depend on the other nodes."""

    minimal: ClassVar[bool] = False

    def _points(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Iterator[tuple[int, int]]:
        """Yield each point with the slot of its node."""
        raise NotImplementedError

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        # A hash ring may have 8 million points, so store them in arrays, which need much less memory than lists.
        points = array("Q")
        owners = array("I")
        for point, slot in self._points(names, nodes):
            points.append(point)
            owners.append(slot)
        return Ring(points, owners, names)

    @override
    def _part_of(self, table: Table, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Table | None:
        # Without the other nodes, these would get other points. So their points are taken from the whole ring.
        ring = cast(Ring, table.finder)
        is_kept = bytes(names[slot] is not None for slot in ring.owners[:-1])
        if not any(is_kept):
            return None
        part = Ring(compress(ring.points, is_kept), compress(ring.owners, is_kept), names)
        return self._state_of(names, nodes, part)

    @override
    def _walk(self, table: Table, key_hash: int) -> Iterator[int]:
        # Some nodes may have no points on the ring, so walking the ring misses them. They come last.
        return self._then_by_scores(table, key_hash, super()._walk(table, key_hash))


class Ketama(_Circle):
    """A hash ring that assigns keys exactly as libmemcached and twemproxy do.

    Name the nodes as in the configuration of that software, usually ``host:port``. The default port, 11211, is not
    hashed, unless ``named`` says that the nodes are the names of twemproxy's servers. Then leave that port out for a
    server that has no name.

    ``hash`` is ``md5``, ``fnv1a_64``, ``one_at_a_time`` or ``crc32a``. With a ``hash_tag`` such as ``"{}"``, only the
    part of a key between these two characters is hashed.

    ``points`` is the number of points on the ring for a node of average weight. It selects one of libmemcached's two
    modes: 160 for the weighted mode, or 100 for the mode without weights.

    A node of low weight may get no keys at all. Changing one node's weight also moves keys between other nodes.

    The ring follows libmemcached 1.1 and twemproxy 0.5. By default, it can have about 100,000 nodes.
    """

    algorithm: ClassVar[str] = "ketama"
    options: ClassVar[tuple[str, ...]] = ("points", "hash_tag", "named")

    def __init__(
        self, nodes: Nodes = (), *, points: int = 160, hash: str = "md5", hash_tag: str = "", named: bool = False
    ) -> None:
        if type(hash_tag) is not str or len(hash_tag) not in (0, 2) or not hash_tag.isascii():
            raise Misuse(f"hash_tag must be two ASCII characters, such as '{{}}', not {shown(hash_tag)}")
        if type(named) is not bool:
            raise Misuse(f"named must be true or false, not {shown(named)}")
        if points not in (160, 100):
            raise Misuse(
                f"points must be 160 or 100, not {shown(points)}: ketama puts 160 points per node on the hash "
                "ring, or 100 in libmemcached's mode without weights"
            )
        self._count = points
        self._hash_tag = hash_tag
        self._named = named
        super().__init__(nodes, hash=hash)
        # With 160 points, MD5 makes the points, whichever function hashes the keys.
        if points == 100 and hash == "fnv1a_64":
            warn_of_uneven_hash("Ketama(points=100)", hash)

    @property
    def points(self) -> int:
        """The number of points that a node of average weight has on the hash ring."""
        return self._count

    @property
    def hash_tag(self) -> str:
        """The two characters around the part of a key that is hashed, or ""."""
        return self._hash_tag

    @property
    def named(self) -> bool:
        """Whether a node's name is hashed whole, also if it ends in ``:11211``."""
        return self._named

    @property
    @override
    def _deciding_options(self) -> tuple[str, ...]:
        return tuple(option for option in self.options if getattr(self, option))

    @override
    def to_dict(self) -> dict[str, Any]:
        # Unused options are left out, so that a placement saves the same data as before it had them.
        return {field: value for field, value in super().to_dict().items() if value or field not in self.options}

    @classmethod
    @override
    def from_dict(cls, data: Mapping[str, Any]) -> Self:
        return super().from_dict({"hash_tag": "", "named": False, **checked_mapping(data, "a placement's data")})

    @override
    def _hasher_of(self, hash: str) -> Hasher:
        if hash not in KETAMA_HASHES:
            raise Misuse(f"the hash function (hash=) of ketama must be {' or '.join(KETAMA_HASHES)}, not {shown(hash)}")
        hasher = KETAMA_HASHES[hash]
        tag = self._hash_tag.encode()
        return (lambda key: hasher(tagged(key, tag))) if tag else hasher

    @override
    def _points(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Iterator[tuple[int, int]]:
        # Rounding takes a few points off, and not always as many. Counting them could refuse the removal of a node.
        if self._count * len(nodes) > MAX_RING_POINTS:
            raise Misuse(
                f"the hash ring is too large: ketama gives {len(nodes):,} nodes about {self._count * len(nodes):,} "
                f"points (virtual nodes), but a ring has {MAX_RING_POINTS:,} at most: use fewer nodes"
            )
        counts = dict(zip(nodes, cast(Iterable[int], self._shares(nodes)), strict=True))
        for slot, name in enumerate(names):
            if name is not None:
                host = name if self._named else name.removesuffix(":11211")
                for index in range(counts[name]):
                    for point in self._points_from(f"{host}-{index}".encode()):
                        yield point, slot

    def _points_from(self, data: bytes) -> list[int]:
        """Return the points that one hash gives: one in the mode without weights, and else four."""
        if self._count == 100:
            return [KETAMA_HASHES[self._hash](data)]
        return [point << 32 for point in struct.unpack("<4I", md5(data))]

    @override
    def _shares(self, nodes: Mapping[str, Node]) -> list[int]:
        """Return how many hashes each node gets, for `_points_from`."""
        if self._count == 100:
            if any(node.weight != 1 for node in nodes.values()):
                raise Unsupported(
                    "ketama with points=100 supports no weights, because it gives every node exactly 100 "
                    "points on the hash ring: remove the weights from the nodes, or use points=160"
                )
            return [100] * len(nodes)
        # libmemcached computes with single precision, so each step is rounded here too.
        total = single(sum(node.weight for node in nodes.values()))
        shares: list[int] = []
        for node in nodes.values():
            fraction = single(single(node.weight) / total)
            part = single(single(fraction * 160) / 4)
            shares.append(math.floor(single(single(part * len(nodes)) + 1e-10)))
        return shares


class EnvoyRing(_Circle):
    """A hash ring that assigns keys exactly as the load-balancing policy ``RING_HASH`` of Envoy does.

    Nodes are addresses such as ``10.0.0.1:80``, or host names. List them in the same order as Envoy does, because the
    order affects how many points each gets on the ring. The ring has at least ``min_size`` points, and
    at most about ``max_size``.
    """

    algorithm: ClassVar[str] = "envoy-ring"
    _own_hash: ClassVar[str] = DEFAULT_HASH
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
        """The configured minimum number of points."""
        return self._sizes[0]

    @property
    def max_size(self) -> int:
        """The configured maximum number of points. Rounding each node's share may add a few."""
        return self._sizes[1]

    @override
    def _points(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Iterator[tuple[int, int]]:
        shares = dict(zip(nodes, self._shares(nodes), strict=True))
        lightest = min(shares.values())
        scale = min(math.ceil(lightest * self.min_size) / lightest, float(self.max_size))
        made = 0
        target = 0.0
        for slot, name in enumerate(names):
            if name is not None:
                target += scale * shares[name]
                index = 0
                while made < target:
                    yield xxh64(f"{name}_{index}".encode(), 0), slot
                    made += 1
                    index += 1

    @override
    def _shares(self, nodes: Mapping[str, Node]) -> list[float]:
        total = sum(node.weight for node in nodes.values())
        return [node.weight / total for node in nodes.values()]

    @override
    def _slot_for(self, table: Table) -> int:
        return len(table.names)

    @override
    def _without(self, table: Table, slot: int) -> tuple[str | None, ...]:
        return table.names[:slot] + table.names[slot + 1 :]


def ketama_libmemcached(nodes: Nodes = (), *, weighted: bool = True) -> Ketama:
    """Return a hash ring that assigns keys exactly as libmemcached does.

    By default the ring matches libmemcached's mode KETAMA_WEIGHTED. Pass ``weighted=False`` to match its mode
    KETAMA, as it behaves on x86 processors. On ARM, libmemcached's KETAMA may give different results for keys
    with non-ASCII characters.
    """
    return Ketama(nodes) if weighted else Ketama(nodes, points=100, hash="one_at_a_time")


def ketama_twemproxy(nodes: Nodes = (), *, hash: str = "fnv1a_64", hash_tag: str = "", named: bool = False) -> Ketama:
    """Return a hash ring that assigns keys exactly as twemproxy does with ``distribution: ketama``.

    ``hash`` and ``hash_tag`` are as in its configuration. Pass ``named=True`` if its servers have names: see `Ketama`.
    The ring follows twemproxy on x86 processors. On ARM, twemproxy may assign keys with non-ASCII characters to other
    nodes.
    """
    return Ketama(nodes, hash=hash, hash_tag=hash_tag, named=named)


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
