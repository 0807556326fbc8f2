"""The time by which the document engine judges leases: the store's own clock, or what this machine has observed.

A store without a clock cannot say when a lease was renewed, and the clocks of its clients may be wrong. So a client
notes by its own clock when it first saw a lease as it is. The lease is over once its whole length has passed since
then. That is never too early: the lease was renewed before the client saw it.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable, Mapping
from typing import Any, Protocol

from ...contract import TOMBSTONE_S
from ...errors import HoldfastError
from ..common.queue_change import QueueEntry, QueueTime, Tombstone
from ..sqlite.clock import boot_id

DRIFT_SHARE = 0.01
"""How much the speeds of two clocks may differ, besides the same share by which the holder of a lease ends it early."""

REFRESH_S = 10.0
"""After this time, the store's clock is read again."""

MACHINES = 4
"""How many machines note in a document when they first saw a lease. So the number of notes stays small."""


class Timing(Protocol):
    """Converts between the times that are stored in documents and the clock of this client, in seconds."""

    @property
    def is_stale(self) -> bool:
        """Whether the store's clock has to be read again."""
        ...

    def moment(self) -> QueueTime:
        """Return the present time, by which leases expire."""
        ...

    def shift_s(self) -> float:
        """Return the difference between the clock of the stored times and this client's clock, in seconds."""
        ...

    def lease_end(self, fields: Mapping[str, Any], known: QueueEntry | None) -> float:
        """Return the time at which a lease ends."""
        ...

    def tombstone_end(self, stored: float, known: Tombstone | None) -> float:
        """Return the time until which a tombstone counts. ``stored`` is the time in the document."""
        ...

    def first_seen(self, entry: QueueEntry) -> tuple[tuple[str, float], ...]: ...


class StoreClock:
    """The clock of a store, estimated from its last reading."""

    # The store read its clock at some time between the request and the reply. So its time is known to lie between two
    # limits, which part slowly until the next reading.

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._earliest = self._latest = 0.0
        self._read_at = -REFRESH_S

    @property
    def is_stale(self) -> bool:
        return self._clock() - self._read_at >= REFRESH_S

    def set(self, told: float, sent: float) -> None:
        """Record a reading of the store's clock."""
        self._read_at = self._clock()
        self._earliest, self._latest = told - self._read_at, told - sent

    def moment(self) -> QueueTime:
        now = self._clock()
        drift_s = DRIFT_SHARE * (now - self._read_at)
        latest = now + self._latest + drift_s
        return QueueTime(now + self._earliest - drift_s, latest, latest * 1e6)

    def shift_s(self) -> float:
        return 0.0

    def lease_end(self, fields: Mapping[str, Any], known: QueueEntry | None) -> float:
        return float(fields["ends"])

    def tombstone_end(self, stored: float, known: Tombstone | None) -> float:
        return stored

    def first_seen(self, entry: QueueEntry) -> tuple[tuple[str, float], ...]:
        return ()


class ObservedTime:
    """The clock of this machine, for stores without a clock of their own."""

    # `machine` is an id of the machine since its last start. Its processes share a clock, so each of them can go on
    # with the observation of another one. So even commands that run for a moment, one after another, notice that the
    # holder of a lock is dead.

    is_stale = False

    def __init__(self, clock: Callable[[], float], wall: Callable[[], float], machine: str) -> None:
        self._clock = clock
        self._wall = wall
        self._machine = machine

    def moment(self) -> QueueTime:
        now = self._clock()
        return QueueTime(now, now, self._wall() * 1e6)

    def shift_s(self) -> float:
        return self._wall() - self._clock()

    def lease_end(self, fields: Mapping[str, Any], known: QueueEntry | None) -> float:
        if known is not None and (known.token, known.renewals) == (fields["token"], fields.get("renewals", 0)):
            return known.ends_at
        seen = dict(fields.get("seen", ())).get(self._machine, self._clock())
        return float(min(seen, self._clock()) + fields["ttl"] * (1 + DRIFT_SHARE))

    def tombstone_end(self, stored: float, known: Tombstone | None) -> float:
        return self._clock() + TOMBSTONE_S if known is None else known.until

    def first_seen(self, entry: QueueEntry) -> tuple[tuple[str, float], ...]:
        if len(entry.first_seen) >= MACHINES or any(machine == self._machine for machine, _ in entry.first_seen):
            return entry.first_seen
        return (*entry.first_seen, (self._machine, entry.ends_at - entry.claim.ttl_s * (1 + DRIFT_SHARE)))


def machine_id() -> str:
    """Return an id of this machine that changes when the machine restarts."""
    if sys.platform == "linux":
        try:
            # A container with a time namespace of its own has another clock.
            return f"{boot_id()[:18]}{os.readlink('/proc/self/ns/time').removeprefix('time:')}"
        except (OSError, HoldfastError):
            pass
    return os.urandom(9).hex()
