"""Work that is done once. A call holds a lock while it runs, and leaves a record.

For a period, the record is a cell. A call is judged by the wall clock that fired it.
For a key, the record is a *mark*: a detached claim, which has a payload and expires by itself.
"""

from __future__ import annotations

import contextlib
import json
import math
from collections.abc import Callable, Coroutine
from dataclasses import dataclass
from datetime import UTC, datetime, tzinfo
from typing import Any

from ..contract import Capabilities
from ..errors import HoldfastError, Misuse, NoResult, OutcomeUnknown, Unavailable, Unsupported, other_layout, shown
from ..model import ClaimView, State, Turnstile, check_name
from . import cell as cells
from .claim_state import ClaimState
from .locks import detaching
from .locks import lease as leases
from .locks.options import MAX_PAYLOAD, check_ttl
from .session import CLEANUP_S, Session

CELL = "once:"
MARK = "once"
"""The kind of the marks' turnstiles, which no lock can collide with."""
BEGUN, DONE, QUEUED = "begun:", "done:", "queued:"
PAUSE_S = 0.1
HOUR_S = 3600.0
MONDAY_S = 3 * 86_400
"""Periods count from the Monday before 1970, so that weeks begin on Mondays."""
SLACK_S = 30.0
LAYOUT = 1


class Run:
    """One call, which may be a duplicate."""

    _lease: ClaimState

    def __init__(self, session: Session, name: str) -> None:
        self._session, self._name = session, name
        self.result: Any = None

    async def is_done(self) -> bool:
        """Return whether the work is recorded. Without the lock, only True is reliable."""
        raise NotImplementedError

    async def begin(self, lease: ClaimState) -> bool:
        """Return whether the holder of ``lease`` has to do the work."""
        raise NotImplementedError

    async def finish(self, result: Any) -> None:
        """Record that the work has succeeded. Raises `OutcomeUnknown` if that fails."""
        raise NotImplementedError

    async def _record(self, write: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Repeat ``write`` while the lease keeps duplicates out, for up to one TTL. An interruption waits for it."""
        runtime, lease = self._session.runtime, self._lease
        give_up_at = runtime.now() + lease.claim.ttl_s

        async def try_again() -> None:
            with contextlib.suppress(HoldfastError):
                await write()

        try:
            while True:
                try:
                    return await write()
                except (Unavailable, OutcomeUnknown):
                    if lease.ended or runtime.now() >= give_up_at:
                        raise
                await runtime.sleep(PAUSE_S)
        except HoldfastError as error:
            raise OutcomeUnknown(f"{self._name!r} has run, but a duplicate may not learn that: {error}") from error
        except GeneratorExit:
            raise
        except BaseException:
            await runtime.shield(try_again(), CLEANUP_S)
            raise


@dataclass(frozen=True, slots=True)
class Periods:
    """A calendar's division into periods. A ``zone`` of None is the machine's."""

    period_s: float
    slack_s: float
    zone: tzinfo | None
    at_most_once: bool

    def _local_s(self, at: float) -> float:
        offset = datetime.fromtimestamp(at, UTC).astimezone(self.zone).utcoffset()
        offset_s = offset.total_seconds() if offset else 0.0
        # An hourly job also runs in the hour that the end of daylight saving time repeats.
        return at + MONDAY_S + (offset_s if self.period_s > HOUR_S else offset_s % HOUR_S)

    def _number(self, at: float) -> int:
        return math.floor(self._local_s(at) / self.period_s)

    def due(self, at: float, last: dict[str, Any] | None) -> int | None:
        """Return the number of the period for which a call at ``at`` runs, or None. ``last`` is the record."""
        number = self._number(at)
        if last is None:
            return number
        if abs(at - last["at"]) < self.slack_s:  # the same tick, perhaps across a boundary
            return None
        done = last["number"] if last["period_s"] == self.period_s else self._number(last["at"])
        if number > done:
            return number
        # A whole period after the last tick, this is the next one, although it comes just before the boundary.
        is_next = self._local_s(at) - self._local_s(last["at"]) >= self.period_s - self.slack_s
        return done + 1 if is_next and self._number(at + self.slack_s) > done else None


def periods(
    engine: Capabilities, name: str, period_s: float, slack_s: float | None, tz: str | tzinfo | None, at_most_once: bool
) -> Periods:
    cells.check_cell(engine, CELL + check_name(name))
    if type(period_s) not in (int, float) or not 0.01 <= period_s <= 366 * 86_400:
        raise Misuse(f"the period must be a number of seconds from 0.01 to a year, not {shown(period_s)}")
    slack_s = min(SLACK_S, period_s / 4) if slack_s is None else slack_s
    if type(slack_s) not in (int, float) or not 0 <= slack_s <= period_s / 2:
        raise Misuse(f"the slack must be from 0 seconds to half of the period, not {shown(slack_s)}")
    if not (tz is None or isinstance(tz, tzinfo)):
        from zoneinfo import ZoneInfo

        try:
            tz = ZoneInfo(tz)
        except (LookupError, OSError, TypeError, ValueError):
            raise Misuse(
                f"unknown time zone {shown(tz)}: give a name such as Europe/Berlin, or install the package tzdata"
            ) from None
    return Periods(period_s, slack_s, tz, at_most_once)


class PeriodRun(Run):
    """A call that belongs to the period in which it was made, however long it waits for the lock."""

    _opening: cells.CellOpening

    def __init__(self, session: Session, name: str, rules: Periods) -> None:
        super().__init__(session, name)
        self._cell, self._rules, self._at = check_name(CELL + name), rules, session.runtime.wall()
        self._number: int | None = None
        self.last_run = ""

    def _is_due(self, stored: bytes | None) -> bool:
        last: dict[str, Any] | None = None
        if stored:
            try:
                last = {**json.loads(stored)}
                layout = last["once"]
            except (ValueError, TypeError, KeyError):
                raise Misuse(f"the cell {self._cell!r} is used for something else: choose another name") from None
            if layout != LAYOUT:
                raise other_layout(f"the cell {self._cell!r}", layout, LAYOUT)
            self.last_run = f"{last['owner']} at {datetime.fromtimestamp(last['at'], UTC):%Y-%m-%d %H:%M:%S} UTC"
            if last["at"] > self._session.runtime.wall() + max(self._rules.period_s, 2 * HOUR_S):
                raise Misuse(
                    f"{self._name!r} was last run in the future, by {self.last_run}: set the clock that is wrong, "
                    f"and if it was that machine's, call hf.cell({self._cell!r}).drop()"
                )
        self._number = self._rules.due(self._at, last)
        return self._number is not None

    async def is_done(self) -> bool:
        return not self._is_due((await cells.read(self._session, self._cell, ())).value)

    async def begin(self, lease: ClaimState) -> bool:
        self._lease, self._opening = lease, await cells.open_cell(self._session, self._cell, lease)
        is_due = self._is_due(self._opening.value)
        if is_due and self._rules.at_most_once:
            await self._write()
        return is_due

    async def finish(self, result: Any) -> None:
        self.result = result
        if not self._rules.at_most_once:
            await self._record(self._write)

    async def _write(self) -> None:
        record = {"once": LAYOUT, "at": self._at, "number": self._number, "period_s": self._rules.period_s}
        await cells.put(self._session, self._opening, json.dumps(record | {"owner": self._session.owner}).encode(), ())


def check_marks(engine: Capabilities, keep_s: float) -> None:
    # A quorum's node that has lost its data stays out for the longest TTL, which would be `keep_s`.
    if not engine.weighted or engine.ttl_s is not None or engine.tied:
        how = " with ends_with_connection" * engine.tied
        raise Unsupported(
            f"the {engine.engine} engine{how} does not support once per key, because it cannot keep a record that "
            "outlives its client and then expires; use another engine"
        )
    check_ttl(engine, keep_s, "keep_s")


def _turnstile(name: str) -> Turnstile:
    return Turnstile(MARK, check_name(name), 1)


def _new_mark(session: Session, name: str, keep_s: float, payload: bytes = b"") -> ClaimState:
    mark = session.new_claim_state(_turnstile(name), 1, keep_s, renews=False, payload=payload, guards=False)
    mark.life = None  # for hooks, it is no lock
    return mark


async def _find_mark(session: Session, name: str) -> ClaimView | None:
    return next(iter((await session.call(session.engine.look(_turnstile(name)))).admitted), None)


async def set_mark(session: Session, name: str, keep_s: float, payload: bytes = b"") -> str | ClaimView:
    """Set a mark and return its claim's id, or return the mark that ``name`` has. After an error it is withdrawn."""
    while not await leases.try_acquire(session, mark := _new_mark(session, name, keep_s, payload)):
        if found := await _find_mark(session, name):
            return found
    try:
        await detaching.let_go(session, mark)
    except BaseException as error:
        await session.undo_after(mark, error)
        raise
    return mark.claim.id


async def remove_mark(session: Session, name: str, claim_id: str | None = None) -> bool:
    """Remove the mark ``name``, if it is ``claim_id`` or that is None. Return whether it was there."""
    found = await _find_mark(session, name)
    if found is None or claim_id not in (None, found.id):
        return False
    await session.call(session.engine.leave(_turnstile(name), found.id, True))
    return True


async def forget(session: Session, name: str) -> bool:
    return any([await remove_mark(session, prefix + name) for prefix in (BEGUN, DONE)])


class KeyRun(Run):
    """A call for one key. The mark's payload is the result in JSON, or empty if that could not be stored."""

    def __init__(self, session: Session, name: str, keep_s: float, at_most_once: bool) -> None:
        super().__init__(session, name)
        self._keep_s, self._at_most_once = keep_s, at_most_once
        check_name(BEGUN + name)

    async def is_done(self) -> bool:
        found = await _find_mark(self._session, DONE + self._name)
        if found is None:
            return False
        if not found.payload:
            raise NoResult(f"{self._name!r} has run on {found.owner}, but its result could not be stored")
        self.result = json.loads(found.payload)
        return True

    async def begin(self, lease: ClaimState) -> bool:
        self._lease, session = lease, self._session
        if await self.is_done():
            return False
        if self._at_most_once and not isinstance(await set_mark(session, BEGUN + self._name, self._keep_s), str):
            raise NoResult(f"{self._name!r} was begun before and has not succeeded; forget() lets it run again")
        return True

    async def finish(self, result: Any) -> None:
        session, wrong = self._session, ""
        try:
            payload = json.dumps(result, separators=(",", ":"), ensure_ascii=False).encode("utf-8", "surrogatepass")
            if len(payload) > MAX_PAYLOAD:
                raise ValueError(f"it has {len(payload)}")
        except (TypeError, ValueError, RecursionError) as error:
            payload, wrong = b"", str(error)
        mark = _new_mark(session, DONE + self._name, self._keep_s, payload)

        async def write() -> None:
            nonlocal mark
            # Each attempt uses the same claim and none withdraws it, or one could take another's for the record.
            if mark.ended == "lost":
                mark = _new_mark(session, DONE + self._name, self._keep_s, payload)
            if mark.ended != "detached" and (await session.enter(mark, nowait=True)).state is State.ADMITTED:
                session.mark_held(mark)
                await detaching.let_go(session, mark)

        try:
            await self._record(write)
        finally:
            session.detach(mark)
        if wrong:
            raise Misuse(
                f"{self._name!r} has run and will not run again, but its result is no JSON of at most {MAX_PAYLOAD} "
                f"bytes ({wrong}): return something plain, such as an id"
            )
        self.result = json.loads(payload)  # the first caller gets what duplicates get
