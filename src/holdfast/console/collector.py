"""Polls the lock engine for the status that the web console displays, in small requests that add little load.

Locks that are visible in a browser are read every second. So are partitions that are changing owner. Everything else is
read round-robin, within a budget: the console's requests may use only the fraction `SHARE` of the engine's time. The
first full read may exceed that budget, so that the page fills quickly.

The cost of a request is estimated from the fastest recent reply. Slower replies may only mean
that this machine was busy.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import Any

from ..core.locks import lease as leases
from ..core.partitions.membership import partition_turnstile
from ..core.session import Session
from ..errors import HoldfastError
from ..model import NEVER_S, Snapshot, Turnstile
from ..status.document import document, lock_as_dict
from ..status.follow import BUSY_SHARE, StatusFollower
from ..status.members import LeaseLengths
from ..status.overview import RECORDED, Overview, look_at_turnstiles, read_records, summarize
from ..status.partitions import PartitionsStatus

FLEET = ("election", "group", "partitions")
PART = "partition"

SHARE = 0.01
"""The web console's budget for polling. Its requests may keep the lock server busy for this fraction of the time."""

PART_SHARE = 0.003
"""The polling budget for each of the web console's three main kinds of reads, as a fraction of the time that the
lock server may be kept busy.

The three kinds are:

* Reading elections, groups and partitions.
* Reading the locks that are visible in a browser.
* Listing the names of all locks.

Whatever remains of the total budget, `SHARE`, is spent on locks that are not visible.
"""

EVERY_S, SIGNALLED_S = 1.0, 0.25
"""The minimum seconds between two polls of the lock server. `EVERY_S` applies normally. `SIGNALLED_S` applies when the
server has reported a change.
"""

BATCH = 100
"""The maximum number of locks whose status is read in one batch of requests."""

PROBE_TTL_S = 5.0
REMEMBERED, ENOUGH = 10, 5
"""The console times its requests to estimate the load on the server. It keeps the last `REMEMBERED`
timings for each kind of request.

With fewer than `ENOUGH` timings, the estimate is capped at a typical value, `USUAL_S`.
"""

USUAL_S = 40e-6
"""The assumed server time per request, in seconds. It is used until enough requests have been timed."""

Publish = Callable[[str, Any], None]
"""A function that sends an update to the open pages. Its arguments are the kind of the update and its data."""


class StatusCollector:
    """A poller that reads the status of locks for the web console, a few at a time, and publishes the changes.

    Locks that a user is viewing in a browser are read most often. Their names are in the attribute ``in_view``.

    If created with ``probe=True``, the poller also regularly times acquiring and releasing a lock.
    """

    def __init__(self, session: Session, publish: Publish, *, probe: bool = False) -> None:
        self.in_view: Sequence[str] = ()
        self.follower = StatusFollower(session, see=self._gather)
        self._session, self._runtime, self._engine = session, session.runtime, session.engine
        self._publish, self._probe = publish, probe
        # All locks, elections and groups that exist on the server. The keys look like
        # "lock:invoice" or "election:nightly".
        self._turnstiles: dict[str, Turnstile] = {}
        self._parts: dict[str, Snapshot] = {}
        self._seen_at: dict[str, float] = {}
        # Maps a lock's name, such as "lock:invoice", to its number of holders and its number of waiters.
        self._queues: dict[str, tuple[int, int]] = {}
        self._to_read: deque[Turnstile] = deque()
        self._listed = False
        self._complete = False
        self._took_s: dict[str, deque[float]] = {}  # maps a kind of request to the durations of the last such requests
        # The number of requests that the last call of `_gather` sent. It is used to estimate how much load our
        # polling puts on the server.
        self._requests = 0
        # These timestamps say when each kind of poll may next run. For example, `_list_at` is when to
        # fetch the list of locks again.
        self._fleet_at = self._signalled_at = self._view_at = self._list_at = self._rest_at = 0.0

    async def round(self) -> None:
        """Run one polling cycle of the web console. Each kind of status data has its own schedule;
        fetch the kinds that are due.

        If the lock server cannot be reached, tell the browsers about the outage, and raise no error.
        """
        if self._runtime.now() >= self._fleet_at:
            await self._read_fleet()
        if self.follower.out_since is not None:
            return
        try:
            if self.in_view and self._runtime.now() >= self._view_at:
                await self._read_view()
            if self._runtime.now() >= self._list_at:
                await self._list()
            if self._to_read and self._runtime.now() >= self._rest_at:
                await self._read_next()
        except HoldfastError:
            self._fleet_at = 0.0

    async def wait(self) -> None:
        """Sleep until the web console's next poll of the lock server is due.

        Wake up early if the server reports a change, or if a user brings other locks into view on the console's page.
        """
        due = [self._fleet_at]
        if self.follower.out_since is None:
            due += [
                self._list_at,
                *([self._rest_at] if self._to_read else []),
                *([self._view_at] if self.in_view else []),
            ]
        mailbox = self.follower.mailbox
        signal = await self._runtime.wait_signal(mailbox, min(due))
        while signal is not None:
            if signal.key:
                self._fleet_at = min(self._fleet_at, self._signalled_at)
            else:
                self._view_at = 0.0
            signal = await self._runtime.wait_signal(mailbox, self._runtime.now())

    # The following methods poll how processes cooperate: who leads, who is alive, and who owns which part of the work.

    async def _read_fleet(self) -> None:
        """Poll the server for who leads each election, who is in each group of processes, and who owns which work.

        Send the result to the browsers that show the status page, along with what has changed since the last poll.
        """
        began, first = self._runtime.now(), self.follower.view is None
        try:
            events = await self.follower.look()
        except HoldfastError as wrong:
            # The poll can fail, for example, on data that another version of holdfast wrote.
            # Report the error like an outage.
            self.follower.trouble = str(wrong)
            self.follower.out_since = self.follower.out_since or self._runtime.wall()
            events = []
        rest_s = 0.0 if first else self._add_cost("fleet", self._requests, began) / PART_SHARE
        self._fleet_at = began + max(EVERY_S, rest_s)
        self._signalled_at = began + max(SIGNALLED_S, rest_s)
        if any(event.kind == "back" for event in events):
            # The server is back after an outage. Any lock may have changed meanwhile, so read them all again to
            # bring the display up to date.
            self._to_read.clear()
            self._complete, self._list_at = False, 0.0
        out_since = self.follower.out_since
        self._publish("engine", {"at": self._runtime.wall(), "out_since": out_since, "trouble": self.follower.trouble})
        if events and not first:
            self._publish("events", [event._asdict() for event in events])
        if out_since is None and self.follower.view is not None:
            self._publish_fleet(self.follower.view)

    async def _gather(self, lengths: LeaseLengths, patience_s: float) -> Overview:
        """Fetch the current state of elections, workers and partitions for the web console.

        To limit load, only the first call reads all partitions. Later calls read those that are changing owner.

        ``lengths`` estimates the workers' lease TTLs, which servers do not report. ``patience_s`` is the
        request timeout in seconds.
        """
        began = self._runtime.now()
        await self._session.call(self._engine.ping(), began + patience_s)
        call_s: float | None = self._runtime.now() - began
        if not self._listed:
            # The first ping includes the time to connect, so its duration is not recorded as a typical request time.
            call_s = None
            await self._list()
            await self._read([one for one in self._turnstiles.values() if one.kind == PART])
        fleet = [one for one in self._turnstiles.values() if one.kind in FLEET]
        snapshots = await look_at_turnstiles(self._session, fleet, patience_s)
        addresses = sorted(one.address for one in fleet if one.kind in RECORDED)
        cells = await read_records(self._session, addresses, patience_s)
        moving = self._moving(self.follower.view.partitions if self.follower.view else ())
        await self._read(moving, self._runtime.now() + patience_s)
        self._requests = 1 + len(fleet) + len(addresses) + len(moving)
        self._publish("times", [await self._sample(call_s)])
        view = summarize(self._runtime.wall(), [*snapshots, *self._parts.values()], cells, lengths)
        announcing = tuple(one for one in fleet if one.announces)
        return replace(view, locks=(), announcing=announcing, read_at=self._runtime.now())

    def _moving(self, sets: Iterable[PartitionsStatus]) -> list[Turnstile]:
        """Return the locks that the web console should poll for partitions that are unowned or changing owner. A worker
        owns a partition by holding its lock.

        ``sets`` has one status object per group of partitions. Return at most `BATCH` locks,
        least recently polled first.
        """
        moving = [partition_turnstile(one.name, number) for one in sets for number in unsettled(one)]
        return heapq.nsmallest(BATCH, moving, key=lambda one: self._seen_at.get(one.address, 0.0))

    def _publish_fleet(self, view: Overview) -> None:
        """Send the status snapshot ``view``, such as who leads each election, to all connected browsers. Locks are left
        out, because they are sent separately.
        """
        fleet = document(view, everything=True)
        del fleet["locks"]
        self._publish("places", {one["name"]: one.pop("places") for one in fleet["partitions"]})
        self._publish("fleet", {"at": view.at, **fleet})

    async def _sample(self, call_s: float | None) -> list[float | None]:
        """Return the next data point for the web console's charts: five numbers, each None if it is unknown.

        They are the current time, the duration of a request (``call_s``), the time needed to take a lock, the number of
        lock holders, and the number of waiting clients.
        """
        lease_s = await self._time_lock() if self._probe and call_s is not None else None
        counts = zip(*self._queues.values(), strict=True) if self._queues else ((0,), (0,))
        held, waiting = (sum(one) if self._complete else None for one in counts)
        return [self._runtime.wall(), call_s, lease_s, held, waiting]

    async def _time_lock(self) -> float:
        turnstile = Turnstile("lock", f"holdfast-console/{self._session.owner}", 1)
        claim_state = self._session.new_claim_state(turnstile, 1, self._engine.capabilities.ttl_s or PROBE_TTL_S)
        began = self._runtime.now()
        if await leases.try_acquire(self._session, claim_state):
            await self._session.release(claim_state)
        return self._runtime.now() - began

    # The following methods poll the server for its locks and their holders.

    async def _list(self) -> None:
        """Refresh the web console's list of the locks, elections and groups that exist on the engine.

        Only their names are read here; the status of each one is read later. The browsers that show the console are
        told at once about new and deleted locks.
        """
        began = self._runtime.now()
        before, self._turnstiles = self._turnstiles, await self._pages()
        found = list(self._turnstiles.values())
        new = [one for one in found if one.address not in before]
        gone = before.keys() - self._turnstiles.keys()
        self._forget(gone)
        unseen = [
            {**lock_as_dict(Snapshot(one.kind, one.name, one.capacity)), "at": None} for one in new if is_lock(one)
        ]
        self._publish("locks", {"locks": unseen, "gone": sorted(gone)})
        if not self._to_read:
            others = [one for one in found if one.kind not in FLEET]
            self._to_read = deque(sorted(others, key=lambda one: self._seen_at.get(one.address, 0.0)))
        elif new:
            self._to_read.extendleft(one for one in new if one.kind not in FLEET)
        self._listed = True
        self._complete |= not self._to_read
        self._list_at = began + max(EVERY_S, self._add_cost("list", len(found) + 1, began) / PART_SHARE)
        if any(one.kind in FLEET for one in new):
            self._fleet_at = self._signalled_at

    async def _pages(self) -> dict[str, Turnstile]:
        """Fetch the list of all locks, elections and similar objects from the server, one page after another.

        Return their descriptions, keyed by names such as ``lock:invoice``.
        """
        found: dict[str, Turnstile] = {}
        page = await self._session.call(self._engine.page(""))
        while True:
            found |= {one.turnstile.address: one.turnstile for one in page.found}
            if not page.next:
                return dict(sorted(found.items()))
            page = await self._session.call(self._engine.page("", page.next))

    async def _read_view(self) -> None:
        """Refresh the status of the locks that some user currently has on screen in a browser."""
        began = self._runtime.now()
        some = [self._turnstiles.get(one) or turnstile_at(one) for one in self.in_view[:BATCH]]
        await self._read(some)
        self._view_at = began + max(EVERY_S, self._add_cost("look", len(some), began) / PART_SHARE)

    async def _read_next(self) -> None:
        """Refresh the status of the next batch of locks, as part of a slow sweep through all locks on the server.

        Locks that a user has on screen are also refreshed separately, and more often.
        """
        began = self._runtime.now()
        some = [self._to_read.popleft() for _ in range(min(BATCH, len(self._to_read)))]
        await self._read(some)
        cost_s = self._add_cost("look", len(some), began)
        if not self._to_read:
            self._complete = True
        elif not self._complete:
            self._rest_at = self._runtime.now() + cost_s / BUSY_SHARE

    async def _read(self, turnstiles: Sequence[Turnstile], give_up_at: float | None = None) -> None:
        """Ask the server who holds each of the given locks and who is waiting, and update the web console's data.

        Raises `Unavailable` if the server has not answered by the time ``give_up_at``.
        """
        until = self._runtime.now() + self._session.patience_s if give_up_at is None else give_up_at
        snapshots = await self._session.call_many([self._engine.look(one) for one in turnstiles], until)
        now, at = self._runtime.now(), round(self._runtime.wall(), 3)
        locks: list[dict[str, Any]] = []
        gone: list[str] = []
        for turnstile, snapshot in zip(turnstiles, snapshots, strict=True):
            self._seen_at[turnstile.address] = now
            if turnstile.kind == PART:
                self._parts[turnstile.address] = snapshot
            elif snapshot.claims:
                self._turnstiles[turnstile.address] = turnstile
                self._queues[turnstile.address] = len(snapshot.admitted), len(snapshot.waiting)
                locks.append({**lock_as_dict(snapshot), "at": at})
            else:
                gone.append(turnstile.address)
        deleted = [address for address in gone if address in self._turnstiles]
        self._forget(gone)
        if locks or deleted:
            self._publish("locks", {"locks": locks, "gone": deleted})

    def _forget(self, addresses: Iterable[str]) -> None:
        for address in addresses:
            for known in (self._turnstiles, self._parts, self._seen_at, self._queues):
                known.pop(address, None)

    def _add_cost(self, kind: str, count: int, began: float) -> float:
        """Record how long ``count`` status requests took, and return an estimate of how many seconds
        they kept the server busy.

        The web console uses this to throttle its polling. ``began`` is when the requests were sent. ``kind`` is
        their type, such as "list".
        """
        now = self._runtime.now()
        took_s = self._took_s.setdefault(kind, deque(maxlen=REMEMBERED))
        took_s.append((now - began) / max(1, count))
        # Take the fastest recent request as the time that the server needs for one request. Slower ones include
        # delays on our own machine.
        cost_s = min(*took_s, USUAL_S if len(took_s) < ENOUGH else NEVER_S) * count
        if self._complete:
            # Delay the next background poll, to limit the load on the server. For example, if `SHARE` is 0.01, then 1
            # ms of server time earns a pause of 100 ms.
            self._rest_at = max(self._rest_at, began) + cost_s / SHARE
        return cost_s


def turnstile_at(address: str) -> Turnstile:
    """Parse an address such as ``lock:invoice`` into a `Turnstile`, the object that identifies a lock.

    Use the result only to read the lock's status. Its limit on holders is always 1, because the address does
    not contain the real limit.
    """
    kind, _, name = address.partition(":")
    return Turnstile(kind, name, 1)


def is_lock(turnstile: Turnstile) -> bool:
    """Return whether ``turnstile``, a queue of clients on the server, belongs to a lock. Elections and other
    features use such queues too.
    """
    return turnstile.kind not in (*FLEET, PART)


def unsettled(one: PartitionsStatus) -> list[int]:
    """Return the numbers of the partitions in the status report ``one`` that need a new owner.

    These partitions have no owner, have an owner that has left, or are moving to another worker.
    """
    gone = {portion.name for portion in one.portions if portion.member is None}
    return [
        place.partition
        for place in one.places
        if place.handing_over or not place.owner or place.owner in gone or place.wanted not in ("", place.owner)
    ]
