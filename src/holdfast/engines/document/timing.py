"""Decides when the leases in a document store expire, using the store's clock if it has one.

A store without a clock cannot say when a lease was renewed, and its clients' clocks may disagree. So each client
notes on its own clock when it first saw the lease's latest renewal. If a full lease length passes without another
renewal, the lease has expired.

This never ends a lease too early, because the renewal happened before the client saw it.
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
"""A safety margin for clocks that run at different speeds, as a fraction of a lease's duration.

Other clients wait this much longer before they treat a lease as expired. In addition, the holder stops relying on
its lease this much earlier.
"""

REFRESH_S = 10.0
"""The age, in seconds, at which a client's reading of the database's clock is outdated and must be repeated."""

MACHINES = 4
"""The maximum number of "first seen" timestamps that are stored with one lease, one per machine.

If the database has no clock, a machine counts a lease's TTL from the moment that it first saw the lease. This limit
keeps the stored data small.
"""


class Timing(Protocol):
    """An interface for deciding when the leases stored in a database expire, even if the clients' clocks
    disagree. Times are in seconds.
    """

    @property
    def is_stale(self) -> bool:
        """Whether this client needs to read the storage server's clock again to keep its own estimate of
        the server's time current.
        """
        ...

    def moment(self) -> QueueTime:
        """Return the current time, by the database's clock if it has one, and otherwise by this machine's. The time is
        used to expire old leases and to start new ones.
        """
        ...

    def shift_s(self) -> float:
        """Return the offset in seconds between a lease's expiry time in memory and the same
        time as saved in the database.

        Add it when saving, and subtract it when loading. It is 0 if the database has its own clock. Otherwise it
        converts the local monotonic time used in memory to wall-clock time.
        """
        ...

    def lease_end(self, fields: Mapping[str, Any], known: QueueEntry | None) -> float:
        """Return when a lock's lease expires. ``fields`` is the lease's record, just read from the database.

        ``known`` is our cached copy of the lease, or None. A lease that was not renewed keeps its cached expiry time.
        Otherwise the time is read from the record, or counted from its TTL if the database has no clock.
        """
        ...

    def tombstone_end(self, stored: float, known: Tombstone | None) -> float:
        """Return when a tombstone, the database's record of a released lock, may be deleted.

        If the database has a clock, the result is ``stored``, the expiry time saved in the tombstone.

        Otherwise it is a fixed time after this client first saw the tombstone. ``known`` is the client's cached copy,
        or None on the first read.
        """
        ...

    def first_seen(self, entry: QueueEntry) -> tuple[tuple[str, float], ...]: ...


class StoreClock:
    """An estimate of the current time on a document store's clock, extrapolated from the last
    time that the clock was read.
    """

    # Network delay makes each reading of the database server's clock inexact. So keep a lower and an upper bound for
    # the server's time. To allow for clock drift, the bounds move apart until the next reading.

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._earliest = self._latest = 0.0
        self._read_at = -REFRESH_S

    @property
    def is_stale(self) -> bool:
        return self._clock() - self._read_at >= REFRESH_S

    def set(self, told: float, sent: float) -> None:
        """Update this estimate of the database server's time with a new reading.

        ``told`` is the time that the server reported. ``sent`` is when this client asked for it, by its own clock.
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
    """Decides when leases expire by using this machine's clock, for databases that cannot report the time.

    Each time this machine sees a lease renewed, it restarts a countdown of the lease's TTL. The lease has
    expired when the countdown ends.
    """

    is_stale = False

    def __init__(self, clock: Callable[[], float], wall: Callable[[], float], machine: str) -> None:
        self._clock = clock
        self._wall = wall
        # An id for this machine, valid until it reboots. A lease expires one TTL after any process with
        # this id first saw its latest renewal. If each process counted alone, one that exits within the TTL
        # would never see a lease expire.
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
