"""The fast read path for a store that is used as a cache: each key is read from one server, in one round trip.

A key falls back on the regular read in `RegisterProtocol` in these cases:

- Its server does not answer, has lost its data, or was last repaired long before the others.
- Its server and this client have different versions of the store's server list.
- The key is being moved to other servers.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping
from functools import partial
from typing import Any, Final

from ...placement.hashing import xxh64
from ..data.map import StoreMap
from ..data.marker import SERVING, unpack
from ..data.record import unpack_value
from ..data.requests import Answers, NodeRequests, Operation, ReadValues, Round, ValuesReply, all_answered
from ..data.validation import K
from ..transport.node_health import NodeHealth
from .register import RegisterProtocol

MISSED: Final[Any] = object()
"""A sentinel meaning that reading a key from a single replica has failed. The caller must then do a regular read."""

MOST_MARKERS = 64
"""How many already checked server status records to remember.

Every read reply includes the server's status record, and remembering it saves parsing it again. Each server's record
changes every few minutes, so old ones would pile up without a limit.
"""


class FastReads:
    """The fast read path of a store that is configured as a cache, where one server's answer per key is enough."""

    # `spread` turns on load balancing: each read picks one of the key's replicas at random, with a bias towards fast
    # ones. Without it, a key is always read from the same replica.

    def __init__(self, registers: RegisterProtocol, health: NodeHealth, *, spread: bool) -> None:
        self._registers, self._health, self._spread = registers, health, spread
        self._map: StoreMap | None = None
        self._available = False
        self._valid_markers: set[bytes] = set()
        self._first: dict[int, str] = {}

    @property
    def available(self) -> bool:
        """Whether the fast read path, which asks only one server per key, can be used now. It cannot while data
        is moving between servers.
        """
        map = self._registers.map
        if map is not self._map:
            self._map, self._available = map, not map.moving
            self._valid_markers.clear()
            self._first = _FirstNodes(map)
        return self._available

    def get(self, until: float, key: bytes, now_ms: int) -> Operation[Any]:
        """Try to read ``key`` from a single replica, and return its value. Give up at the deadline ``until``.

        Return None if the key has no value, or if the value has expired by the time ``now_ms``. Return `MISSED` if no
        replica gave a usable reply. The caller must then do a regular read.
        """
        map, health = self._registers.map, self._health
        health.count_request()
        partition = xxh64(key) % map.partitions
        (names,) = map.sets(partition)
        first, *others = (health.quickest if self._spread else health.order)(names)
        if not health.is_current(first) or first in self._registers.given_up:
            return MISSED
        requests = (ReadValues(((partition, key),)),)

        def hedge(_: Answers) -> NodeRequests:
            return {others[0]: requests} if others and health.may_retry() else {}

        within_s = min(health.try_s((first,)), until - health.now())
        answers = yield Round({first: requests}, _any_succeeded, within_s, hedge, health.usual_s(first))
        for name, answer in answers.items():
            reply = self._valid(map, name, answer)
            if reply is not None:
                return unpack_value(reply.records[0], now_ms)
        return MISSED

    def get_many(
        self, until: float, keys: Mapping[K, bytes], now_ms: int, found: dict[K, bytes]
    ) -> Operation[dict[K, bytes]]:
        """Read each of ``keys`` from only one of its replicas, and add the values to ``found``.

        Return the keys for which this failed. The caller must read those from a quorum of servers.

        ``until`` is the deadline for the read. Values that have expired by the time ``now_ms`` are left out.
        """
        map, health = self._registers.map, self._health
        health.count_request()
        order = health.quickest if self._spread else None if health.all_well else health.order
        partitions, first = map.partitions, self._first
        groups: defaultdict[str, tuple[list[K], list[tuple[int, bytes]]]] = defaultdict(_new_group)
        for key, data in keys.items():
            partition = xxh64(data) % partitions
            name = first[partition] if order is None else order(map.sets(partition)[0])[0]
            group, record_keys = groups[name]
            group.append(key)
            record_keys.append((partition, data))
        given_up = self._registers.given_up
        requests = {
            name: (ReadValues(group[1]),)
            for name, group in groups.items()
            if health.is_current(name) and name not in given_up
        }
        if not requests:
            return dict(keys)
        within_s = min(health.try_s(requests), until - health.now())
        answers = yield Round(requests, partial(all_answered, len(requests)), within_s)
        for name, answer in answers.items():
            reply = self._valid(map, name, answer)
            if reply is not None:
                for key, record in zip(groups.pop(name)[0], reply.records, strict=True):
                    value = unpack_value(record, now_ms)
                    if value is not None:
                        found[key] = value
        return {key: keys[key] for group, _ in groups.values() for key in group}

    def _valid(self, map: StoreMap, name: str, answer: Any) -> ValuesReply | None:
        """Return the reply of the replica ``name`` to a cache read, or None if the reply cannot be trusted.

        ``answer`` is an exception, or a list that holds the reply. A replica is trusted only if it is up to date and
        has the same server list, ``map``, as this client.
        """
        # The replica may have missed a write while this read was in flight, so its reply could be stale. Check that it
        # still counts as up to date.
        reply: Any = None if isinstance(answer, Exception) or not self._health.is_current(name) else answer[0]
        if type(reply) is not ValuesReply or reply.marker is None or map is not self._map:
            return None
        if reply.marker not in self._valid_markers:
            marker = unpack(reply.marker)
            if (marker.store, marker.epoch, marker.state) != (map.store, map.epoch, SERVING):
                return None
            if len(self._valid_markers) >= MOST_MARKERS:
                self._valid_markers.clear()
            self._valid_markers.add(reply.marker)
            self._health.ages.note(name, marker.compared_ms)
        return None if name in self._health.ages.lagging else reply


class _FirstNodes(dict[int, str]):
    def __init__(self, map: StoreMap) -> None:
        super().__init__()
        self._map = map

    def __missing__(self, partition: int) -> str:
        name = self[partition] = self._map.sets(partition)[0][0]
        return name


def _new_group() -> tuple[list[Any], list[Any]]:
    return [], []


def _any_succeeded(answers: Answers) -> bool:
    for answer in answers.values():  # noqa: SIM110  (a generator costs as much as the rest)
        if not isinstance(answer, Exception):
            return True
    return False
