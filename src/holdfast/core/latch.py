"""Latches. A record has the parties that have counted down, so a count outlives its process and is made only once.

The fields of the record:

- "done": the ids of the parties that have counted down, with spaces between them.
- "parties": how many of them open the latch.
- "opened", "resets": how often the latch has opened and was reset. They tell a slow caller that its round is over.
- "awaited": a random id that the first count or waiter sets. When it is gone, the latch was dropped.
"""

import contextlib
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from ..contract import Capabilities, as_tallying
from ..errors import AcquireTimeout, HoldfastError, Misuse
from ..model import NEVER_S, Turnstile, check_name
from .cell import check_cell
from .groups.watch import Watch
from .guarded_record import GuardedRecord, Record, check_count, short_id
from .locks.options import deadline, ttl_of
from .session import Session

POLL_S = 0.5
"""How often a waiter looks on an engine that announces no changes."""

SIGNALS_PER_COUNT = 2
"""A count enters the queue of the record's lock, and then leaves it."""

LINGER_S = 1.0
"""How long waiters get to see that a latch has opened, before it is dropped."""


class LatchRules(NamedTuple):
    """The record of a latch, and how many parties open it."""

    record: GuardedRecord
    parties: int

    def left(self, record: Record) -> int:
        """Return how many parties are missing. Raises `Misuse` if the others expect another number."""
        if record["done"] and record["parties"] != self.parties:
            raise Misuse(
                f"{self.record.lock.address} is in use with parties={record['parties']}, not {self.parties}: pass the "
                "same number in every process, or reset() it"
            )
        return self.parties - len(record["done"].split())


def rules(engine: Capabilities, name: str, parties: int, ttl_s: float | None) -> LatchRules:
    """Validate the settings of a latch, and return them."""
    lock = Turnstile("latch", check_cell(engine, name), 1, announces=engine.groups)
    record = GuardedRecord(lock, ttl_of(engine, ttl_s), {"done": "", "opened": 0, "resets": 0})
    return LatchRules(record, check_count("parties", parties, min(10_000, engine.max_value_bytes // 14)))


def _in_one_round(changes: Callable[[Record], Record]) -> Callable[[Record], Awaitable[Record]]:
    """Keep an update that is repeated, after its write may have landed, from changing the next round too."""
    first_resets: int | None = None

    async def guarded(record: Record) -> Record:
        nonlocal first_resets
        if first_resets is None:
            first_resets = record["resets"]
        return changes(record) if record["resets"] == first_resets else {}

    return guarded


async def count_down(session: Session, rules: LatchRules, party: str) -> int:
    """Count a party unless it has been counted, and return how many are missing."""
    id = short_id(check_name(party, "party"))

    def counted(record: Record) -> Record:
        left = rules.left(record)
        if not left or id in record["done"].split():
            return {}
        is_last = left == 1
        return {
            "parties": rules.parties,
            "awaited": record.get("awaited") or short_id(session.new_id()),
            "done": f"{record['done']} {id}",
            "opened": record["opened"] + int(is_last),
        }

    return rules.left(await rules.record.update(session, _in_one_round(counted)))


async def reset(session: Session, rules: LatchRules) -> None:
    await rules.record.update(session, _in_one_round(lambda record: {"done": "", "resets": record["resets"] + 1}))


async def remaining(session: Session, rules: LatchRules) -> int:
    return rules.left(await rules.record.read(session))


async def drop(session: Session, rules: LatchRules) -> bool:
    record = await rules.record.read(session)
    if record["opened"]:
        await session.runtime.sleep(LINGER_S)
    return await rules.record.drop(session)


class _LatchWait:
    """One wait for a latch, which began with the record ``first`` at ``version``."""

    def __init__(self, session: Session, rules: LatchRules, until: float, first: Record, version: int) -> None:
        self._session = session
        self._rules = rules
        self._until = until
        self._first = first
        self._first_version = version
        self._awaited_id = first.get("awaited")
        self._has_looked = False
        self.watch = Watch(session, rules.record.lock, self._look, ignores=False)

    async def _look(self) -> tuple[bool, float]:
        """Return whether the latch has opened, and when to look again."""
        session = self._session
        lock = self._rules.record.lock
        tallying = as_tallying(session.engine)
        if tallying is None:
            return not await self.read_left(), NEVER_S if lock.announces else POLL_S
        (tally,) = await session.call(tallying.tally([lock]))
        left = await self._least_left() or await self.read_left()
        # Each count enters and leaves the lock's queue. A missing count that was not queued at the tally has yet to do
        # both. The latch cannot open before all but one of these changes.
        self.watch.skip(SIGNALS_PER_COUNT * left - min(left, tally.claims) - 1)
        return not left, NEVER_S

    async def _least_left(self) -> int:
        """Return how many parties must still be missing, or 0 if the record has to be read."""
        # The first look follows the first read at once. It only has to cover the time before the subscription.
        is_first_look = not self._has_looked
        self._has_looked = True
        if not (is_first_look and self._awaited_id):
            return 0
        counts = await self._rules.record.most_updates_since(self._session, self._first_version)
        was_dropped = counts < 0
        return 0 if was_dropped else max(0, self._rules.left(self._first) - counts)

    async def read_left(self) -> int:
        """Return how many parties are missing, or 0 if the latch has opened during this wait."""
        session = self._session
        rules = self._rules
        record = await rules.record.read(session)
        now = session.runtime.now()
        has_id = self._awaited_id or record.get("awaited")
        # Without an id, a dropped latch would look like one that nobody has counted down yet.
        if not has_id and rules.left(record) and now < self._until:
            with contextlib.suppress(HoldfastError):  # the lock is taken, or this client may only read
                record = await rules.record.update(session, self._with_awaited_id, now)
        self._awaited_id = self._awaited_id or record.get("awaited")
        left = 0 if record["opened"] > self._first["opened"] else rules.left(record)
        if left and record.get("awaited") != self._awaited_id:
            raise Misuse(
                f"{rules.record.lock.address} was dropped during this wait, or the engine lost it, so it may or may "
                "not have opened: call drop() only after all waiters have returned"
            )
        return left

    async def _with_awaited_id(self, record: Record) -> Record:
        return {} if record.get("awaited") else {"awaited": short_id(self._session.new_id())}


async def wait(session: Session, rules: LatchRules, timeout_s: float | None) -> None:
    """Wait until the latch is open, or has been since this call began. Raises `Misuse` if it is dropped."""
    until = deadline(session.runtime, timeout_s)
    first, version = await rules.record.read_with_version(session)
    if not rules.left(first):
        return
    waiter = _LatchWait(session, rules, until, first, version)
    try:
        if await waiter.watch.next_change(until) is not None:
            return
        if left := await waiter.read_left():  # the last signal may have been lost
            raise AcquireTimeout(
                f"{rules.record.lock.address} did not open in time: {left} of {rules.parties} parties have not "
                "counted down"
            )
    finally:
        await waiter.watch.stop()
