"""Presets that place keys exactly as nginx, uhashring, pymemcache, Kafka and Redis Cluster do."""

import re
from array import array
from binascii import crc32
from bisect import bisect_left
from collections.abc import Callable, Iterator, Mapping
from itertools import pairwise
from typing import ClassVar, NamedTuple, cast, override

from ..errors import Misuse, shown
from ._kernel import Finder, Table
from .base import Placement
from .hashing import FOREIGN_HASHES, REDIS_SLOTS, Hasher, Key, is_whole, key_bytes, murmur3, single
from .node import Node
from .presets import Nodes, WholeWeights
from .ring import HashRing


class _Function(NamedTuple):
    find: Callable[[int], int]


def _finder_of(find: Callable[[int], int]) -> Finder:
    return cast(Finder, _Function(find))


class NginxRing(WholeWeights, HashRing):
    """A hash ring that places keys as nginx 1.22 does with ``hash KEY consistent``.

    Name the nodes exactly as the ``server`` lines do. Excluding a node is like marking it ``down``.
    """

    algorithm: ClassVar[str] = "nginx"
    _own_hash: ClassVar[str] = "crc32a"
    options: ClassVar[tuple[str, ...]] = ()

    def __init__(self, nodes: Nodes = (), *, hash: str = "crc32a") -> None:
        super().__init__(nodes, hash=hash)

    @override
    def _node_points(self, name: str, start: int, stop: int) -> array[int]:
        host = name
        port = ""
        if name[:5].lower() == "unix:":
            host = name[5:]
        elif found := re.fullmatch(r"(.*):([0-9]*)", name):
            host, port = found.groups()
        base = crc32(f"{host}\0{port}".encode())
        point = 0
        points = array("Q")
        for _ in range(stop):
            point = crc32(point.to_bytes(4, "little"), base)
            points.append(point << 32)
        return points[start:]


class UhashRing(WholeWeights, HashRing):
    """A hash ring that places keys as the ``HashRing`` of uhashring 2.5 does by default. ``points`` is its ``vnodes``.

    uhashring hashes a ``bytes`` key as its ``repr``, so look up ``repr(key)`` for such a key.

    This ring does not match uhashring with ``hash_fn="ketama"``. For that, use `ketama_libmemcached`, or
    ``Ketama(nodes, named=True)`` if the names end in ``:11211``. Compare the two rings before you switch: with weights,
    or more than 24 nodes, they can disagree on 1 to 2 % of the keys.
    """

    algorithm: ClassVar[str] = "uhashring"
    _own_hash: ClassVar[str] = "md5_be"

    def __init__(self, nodes: Nodes = (), *, points: int = 160, hash: str = "md5_be") -> None:
        super().__init__(nodes, points=points, hash=hash)

    @override
    def _node_points(self, name: str, start: int, stop: int) -> array[int]:
        # One less, because uhashring sends a key that hits a point exactly to the next point.
        hasher = FOREIGN_HASHES["md5_be"]
        return array("Q", (hasher(f"{name}-{index}".encode()) - 1 for index in range(start, stop)))


class PymemcacheRendezvous(Placement):
    """Places keys as the ``HashClient`` of pymemcache 4 does. Name the nodes ``host:port``, always with the port.

    pymemcache hashes a ``bytes`` key as its ``repr``, so look up ``repr(key)`` for such a key.
    """

    algorithm: ClassVar[str] = "pymemcache"
    _own_hash: ClassVar[str] = "murmur3"
    weighted: ClassVar[bool] = False

    def __init__(self, nodes: Nodes = (), *, hash: str = "murmur3") -> None:
        super().__init__(nodes, hash=hash)

    @override
    def _hasher_for(self, names: tuple[str | None, ...]) -> Hasher:
        # A score is the hash of a node's name and the whole key, so the key's "hash" is the slot of the winner.
        return lambda key: _ranked(names, key)[0]

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        return _finder_of(int)

    @override
    def _order_of(self, table: Table, key: Key) -> Iterator[str]:
        return (cast(str, table.names[slot]) for slot in _ranked(table.names, key_bytes(key)))


def _ranked(names: tuple[str | None, ...], key: bytes) -> list[int]:
    """Return the slots of the nodes by pymemcache's score for ``key``, the highest first."""
    # pymemcache hashes the lowest byte of each character, which is every fourth byte in UTF-32.
    text = key.decode(errors="surrogateescape")
    scores = [
        (murmur3(f"{name}-{text}".encode("utf-32-le", "surrogatepass")[::4]), name, slot)
        for slot, name in enumerate(names)
        if name is not None
    ]
    return [slot for _, _, slot in sorted(scores, reverse=True)]


class _Numbered(Placement):
    """Base class of the presets that know a node by its position in the list."""

    weighted: ClassVar[bool] = False
    removes_any: ClassVar[bool] = False
    minimal: ClassVar[bool] = False
    ordered: ClassVar[bool] = True
    history: ClassVar[tuple[str, ...]] = ("slots",)


class KafkaPartitioner(_Numbered):
    """Places keys on partitions as the Java producer of Kafka 3.9 does.

    ``nodes`` names the partitions in order, or is their number: then they are called "0", "1" and so on. Text and UUIDs
    are hashed as Kafka serializes them; for any other serializer, pass its bytes. A new partition moves most keys.

    librdkafka agrees with Java only with ``partitioner=murmur2_random``. `get_nodes` and ``exclude=`` follow holdfast's
    own rules, and do not show Kafka's replicas.
    """

    algorithm: ClassVar[str] = "kafka"
    _own_hash: ClassVar[str] = "murmur2"

    def __init__(self, nodes: Nodes | int = (), *, hash: str = "murmur2") -> None:
        if isinstance(nodes, int):
            if not is_whole(nodes) or not 1 <= nodes <= 1 << 20:
                raise Misuse(f"the number of partitions must be from 1 to {1 << 20}, not {shown(nodes)}")
            nodes = map(str, range(nodes))
        super().__init__(nodes, hash=hash)

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        return _finder_of(lambda key_hash: key_hash % len(names))


class RedisSlots(_Numbered):
    """Places keys on the primaries of a Redis Cluster, by their hash slots.

    ``ranges`` has each node's hash slots as ``CLUSTER NODES`` prints them, in the order of the nodes, with commas
    between nodes: ``"0-99 200-8191, 100-199 8192-16383"``. Without it, they are divided as in a new cluster of
    ``redis-cli --cluster create``.

    `get_nodes` and ``exclude=`` follow holdfast's own rules, and do not show the cluster's replicas.
    """

    algorithm: ClassVar[str] = "redis-cluster"
    _own_hash: ClassVar[str] = "crc16"
    options: ClassVar[tuple[str, ...]] = ("ranges",)

    def __init__(self, nodes: Nodes = (), *, ranges: str = "", hash: str = "crc16") -> None:
        self._ranges = ranges
        super().__init__(nodes, hash=hash)

    @property
    def ranges(self) -> str:
        """The hash slots of each node, as they were given."""
        return self._ranges

    @staticmethod
    def hash_slot(key: Key) -> int:
        """Return the hash slot of ``key``, as ``CLUSTER KEYSLOT`` does."""
        return FOREIGN_HASHES["crc16"](key_bytes(key))

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        ends, owners = _even(len(names)) if self._ranges == "" else _parsed(self._ranges, len(names))
        return _finder_of(lambda hash_slot: owners[bisect_left(ends, hash_slot)])


def _even(count: int) -> tuple[list[int], list[int]]:
    """Return the last hash slot of each range, and the number of its node."""
    ends: list[int] = []
    cursor = 0.0
    share = single(REDIS_SLOTS / count)  # redis-cli computes with single precision
    for _ in range(count - 1):
        cursor = single(cursor + share)
        ends.append(int(cursor - 0.5))
    return [*ends, REDIS_SLOTS - 1], list(range(count))


def _parsed(ranges: object, count: int) -> tuple[list[int], list[int]]:
    """Return the same as `_even`, for the option ``ranges``. Raises `Misuse` for a gap or an overlap."""
    # A span is (first, last, owner). These two lie just outside the hash slots, so that a gap at either end shows.
    spans = [(-1, -1, 0), (REDIS_SLOTS, REDIS_SLOTS, 0)]
    malformed = (0, -1, 0)  # it ends before it begins, so it is refused below
    groups = str(ranges).split(",")
    for owner, group in enumerate(groups):
        for word in group.split():
            found = re.fullmatch(r"([0-9]{1,5})(?:-([0-9]{1,5}))?", word)
            spans.append((int(found[1]), int(found[2] or found[1]), owner) if found else malformed)
    spans.sort()
    is_seamless = all(end + 1 == first <= last for (_, end, _), (first, last, _) in pairwise(spans))
    if len(groups) != count or not is_seamless:
        raise Misuse(
            f"ranges must give each hash slot from 0 to 16383 to one of the {count} nodes, with commas between "
            f"nodes, as in '0-99 200-8191, 100-199 8192-16383', not {shown(ranges)}"
        )
    return [last for _, last, _ in spans], [owner for _, _, owner in spans]
