"""Latches. A record has the parties that have counted down, so a count outlives its process and is made only once.

The fields of the record:

- "done": the ids of the parties that have counted down, with spaces between them.
- "parties": how many of them open the latch.
- "opened", "resets": how often the latch has opened and was reset. They tell a slow caller that its round is over.
- "awaited": a random id that the first count or waiter sets. When it is gone, the latch was dropped.
"""

from __future__ import annotations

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


async def wait(session: Session, rules: LatchRules, timeout_s: float | None) -> None:
    """Wait until the latch is open, or has been since this call began. Raises `Misuse` if it is dropped."""
    until = deadline(session.runtime, timeout_s)
    lock = rules.record.lock
    first = await rules.record.read(session)
    awaited_id = first.get("awaited")
    tallying = as_tallying(session.engine)

    async def with_awaited_id(record: Record) -> Record:
        return {} if record.get("awaited") else {"awaited": short_id(session.new_id())}

    async def look() -> tuple[int, float]:
        """Return how many parties are missing, and when to look again."""
        nonlocal awaited_id
        tallies = await session.call(tallying.tally([lock])) if tallying else ()
        record = await rules.record.read(session)
        now = session.runtime.now()
        has_id = awaited_id or record.get("awaited")
        # Without an id, a dropped latch would look like one that nobody has counted down yet.
        if not has_id and rules.left(record) and now < until:
            with contextlib.suppress(HoldfastError):  # the lock is taken, or this client may only read
                record = await rules.record.update(session, with_awaited_id, now)
        awaited_id = awaited_id or record.get("awaited")
        left = 0 if record["opened"] > first["opened"] else rules.left(record)
        if left and record.get("awaited") != awaited_id:
            raise Misuse(
                f"{lock.address} was dropped during this wait, or the engine lost it, so it may or may not have "
                "opened: call drop() only after all waiters have returned"
            )
        if tallies:
            # Each count enters and leaves the lock's queue. Those that are not in the record, and were not queued
            # before it was read, have yet to do both. The latch cannot open before all but one of these changes.
            watch.skip(SIGNALS_PER_COUNT * left - min(left, tallies[0].claims) - 1)
        return left, NEVER_S if lock.announces else POLL_S

    left = rules.left(first)
    watch = Watch(session, lock, look)
    try:
        while left:
            news = await watch.next_change(until)
            if news is not None:
                (left,) = news
                continue
            left, _ = await look()  # the last signal may have been lost
            if left:
                raise AcquireTimeout(
                    f"{lock.address} did not open in time: {left} of {rules.parties} parties have not counted down"
                )
    finally:
        await watch.stop()
