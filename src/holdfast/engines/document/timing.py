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
    """An interface for deciding when the leases kept in a document store expire.

    It converts between the timestamps in the stored documents and this client's clock. Times are in seconds.
    """

    @property
    def is_stale(self) -> bool:
        """Whether this client needs to read the storage server's clock again to keep its own estimate of
        the server's time current.
        """
        ...

    def moment(self) -> QueueTime:
        """Return the current time, for deciding which leases have expired and when new ones start."""
        ...

    def shift_s(self) -> float:
        """Return the offset in seconds between the timestamps in stored documents and this client's clock. Adding it to
        a local time gives a stored timestamp.
        """
        ...

    def lease_end(self, fields: Mapping[str, Any], known: QueueEntry | None) -> float:
        """Return the time at which the lease of an entry in a lock's queue expires.

        ``fields`` is the entry as it is stored in the queue's document. ``known`` is the same entry as this
        client last saw it, or None.
        """
        ...

    def tombstone_end(self, stored: float, known: Tombstone | None) -> float:
        """Return the expiry time of a tombstone, the record that stops a delayed message from
        recreating a released lock request.

        ``stored`` is the expiry time written in the queue's document. ``known`` is the tombstone as this client last
        saw it, or None if it is new to this client.
        """
        ...

    def first_seen(self, entry: QueueEntry) -> tuple[tuple[str, float], ...]: ...


class StoreClock:
    """An estimate of the current time on a document store's clock, extrapolated from the last
    time that the clock was read.
    """

    # The store reads its clock at an unknown moment between our request and its reply. So this class keeps a lower and
    # an upper bound for the store's time. The gap between them slowly widens until the clock is read again.

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._earliest = self._latest = 0.0
        self._read_at = -REFRESH_S

    @property
    def is_stale(self) -> bool:
        return self._clock() - self._read_at >= REFRESH_S

    def set(self, told: float, sent: float) -> None:
        """Record that the store reported the time ``told``, in reply to a request that was sent
        at the local time ``sent``.
        """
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
    """A way of timing leases by this machine's clock, for document stores that have no clock. A lease counts as expired
    once it has been seen unrenewed for its full length.
    """

    # The argument `machine` identifies this machine and its current boot. Processes with the same `machine` share a
    # clock, so one process can continue timing a lease that another one saw first. This way a dead holder's lease
    # expires even if no single process runs for the whole length of the lease.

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
            # Include the time namespace in the id, because a container with a time namespace of its
            # own has a different clock.
            return f"{boot_id()[:18]}{os.readlink('/proc/self/ns/time').removeprefix('time:')}"
        except (OSError, HoldfastError):
            pass
    return os.urandom(9).hex()
