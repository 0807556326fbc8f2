"""Barriers. A party that waits is a claim in a group, so a dead one stops counting when its lease ends.

Whoever sees enough parties opens the round, by writing their arrivals' ids to a record. That write alone decides who
has passed, so nobody has to stay until the others have noticed.

The record has "round", the number of the last round, and "passed", the round of each recent arrival by its id.
A claim's payload is its arrival's id, a space, and the party's name if it has one.

Where the engine counts claims, a party sleeps until enough may have arrived, and only the newest lists the queue.
"""

import contextlib
from typing import NamedTuple

from ..contract import Capabilities, Tallies, as_tallying
from ..errors import AcquireTimeout, HoldfastError, LeaseLost, OutcomeUnknown, Unsupported, shown
from ..model import NEVER_S, ClaimView, Turnstile, check_name
from .claim_state import ClaimState
from .contention import shared_requests
from .groups import group as groups
from .groups.watch import Watch
from .guarded_record import GuardedRecord, Record, check_count, short_id
from .locks.options import deadline, ttl_of
from .session import Session

REMEMBERED = 128
"""The record has the rounds of about this many arrivals, at least two rounds, and each arrival that is still queued."""

OPENING_S = 0.25
"""How often the parties of a full round look whether somebody has opened it."""


class BarrierRules(NamedTuple):
    """The queue of a barrier, whose capacity is the number of parties, and its record."""

    turnstile: Turnstile
    record: GuardedRecord


def rules(engine: Capabilities, name: str, parties: int, ttl_s: float | None) -> BarrierRules:
    """Validate the settings of a barrier, and return them."""
    if not (engine.groups and engine.cells):
        raise Unsupported(f"the {engine.engine} engine has no barriers; use a latch, or another engine")
    turnstile = Turnstile("barrier", check_name(name), check_count("parties", parties, 1000), announces=True)
    record = GuardedRecord(Turnstile("rounds", name, 1), ttl_of(engine, ttl_s), {"round": 0, "passed": {}})
    return BarrierRules(turnstile, record)


def _id_of(claim: ClaimView) -> str:
    return claim.payload.decode().partition(" ")[0]


async def drop(session: Session, rules: BarrierRules) -> bool:
    """Delete the record once each party that has passed has read it there and left, or has lost its lease."""

    async def is_still_needed(record: Record) -> bool:
        queue = await session.call(session.engine.look(rules.turnstile))
        return any(_id_of(claim) in record["passed"] for claim in queue.claims)

    async def delete(record: Record) -> Record:
        while await is_still_needed(record):
            await session.runtime.sleep(OPENING_S)
            session.refuse_closed()
        await rules.record.drop(session)
        return {}

    # An update holds the record's lock, so no further round opens meanwhile.
    return bool((await rules.record.update(session, delete))["round"])


class Arrival:
    """One party's wait for one round. It keeps its id when it has to join the queue again."""

    def __init__(self, session: Session, rules: BarrierRules, party: str | None) -> None:
        self._session = session
        self._turnstile = rules.turnstile
        self._record = rules.record
        self._id = short_id(session.new_id())
        self._payload = f"{self._id} {'' if party is None else check_name(party, 'party')}".encode()
        self._watch = Watch(session, self._turnstile, self._look, ignores=0)
        self._claim_state = self._new_claim_state()
        self._kept_rounds = max(2, REMEMBERED // self._turnstile.capacity)
        self._missed_round = 0  # the last round that is known to have opened without this arrival
        self._was_away = False  # whether it has been out of the queue since then
        self._others: list[list[ClaimView]] = []  # the parties at the last listing, for the message of a timeout
        self._give_up_at: float | None = None  # the deadline of the wait, if it has one
        self._tallying = as_tallying(session.engine)
        self._is_listed = True  # whether the last look has listed the queue
        self._list_at = NEVER_S  # when this party stops waiting for the newest one to open a round that seems full

    def _new_claim_state(self) -> ClaimState:
        return groups.new_member(self._session, self._turnstile, self._payload, self._record.ttl_s, self._watch.mailbox)

    async def wait(self, timeout_s: float | None) -> int:
        """Wait until a round opens with this arrival, and return the number of that round."""
        session = self._session
        watch = self._watch
        until = deadline(session.runtime, timeout_s)
        self._give_up_at = None if timeout_s is None else until
        self._missed_round = (await self._record.read(session))["round"]
        try:
            await groups.join(session, self._claim_state, self._give_up_at)
            if (news := await watch.next_change(until)) is not None:
                (own_round,) = news
                return own_round
            if not self._is_listed:  # the round may be full, and its newest party has not opened it yet
                own_round, _ = await self._look_at_queue()
                if own_round:
                    return own_round
            return await self._withdraw()
        except HoldfastError:
            await session.undo(self._claim_state, 0.0)
            raise
        finally:
            try:
                if not self._claim_state.ended:
                    await session.undo(self._claim_state)
            finally:
                await watch.stop()

    async def _leave(self) -> None:
        """Make sure that the engine has removed the claim, and refuses delayed copies of it."""
        session = self._session
        claim_state = self._claim_state
        self._was_away = True
        await session.undo(claim_state, 0.0)
        if claim_state.footprint.first_sent is not None or claim_state.footprint.outcome_unknown:
            await session.call(session.engine.leave(self._turnstile, claim_state.claim.id, True))

    async def _claims(self) -> tuple[ClaimView, ...]:
        return (await shared_requests.look(self._session, self._turnstile)).claims

    async def _look(self) -> tuple[int, float]:
        """Open a round if it is full. Return the round of this arrival, or 0, and when to look again."""
        if self._tallying and (outcome := await self._look_at_tally(self._tallying)):
            return outcome
        return await self._look_at_queue()

    async def _look_at_queue(self) -> tuple[int, float]:
        """Do as `_look` does, by listing the queue. Join it again if the claim is gone."""
        session = self._session
        self._is_listed = True
        while True:
            record = await self._record.read(session)
            if self._id in record["passed"]:
                return record["passed"][self._id], NEVER_S
            claims = await self._claims()
            is_queued = not self._claim_state.ended and any(claim.id == self._claim_state.claim.id for claim in claims)
            self._was_away |= not is_queued
            self._note_missed(record)
            if is_queued:
                break
            await self._leave()
            self._claim_state = self._new_claim_state()
            await groups.join(session, self._claim_state, self._give_up_at)
        self._was_away = False
        self._others = _parties(claims, record)
        missing = self._turnstile.capacity - len(self._others)
        if missing > 0:
            return self._await_arrivals(missing)
        with contextlib.suppress(AcquireTimeout):  # another party is opening the round
            record = await self._record.update(session, self._open, session.runtime.now())
        return record["passed"].get(self._id, 0), OPENING_S

    async def _look_at_tally(self, tallying: Tallies) -> tuple[int, float] | None:
        """Do as `_look` does, without listing the queue. Return None if only a listing tells what to do."""
        session = self._session
        claim_state = self._claim_state
        # The count comes first. If the parties of this arrival's round have left by then, the record has that round.
        (tally,) = await session.call(tallying.tally([self._turnstile]))
        record = await self._record.read(session)
        if self._id in record["passed"]:
            return record["passed"][self._id], NEVER_S
        if self._was_away or claim_state.ended or record["round"] != self._missed_round:
            return None
        is_newest = tally.claims > 0 and tally.last_token == claim_state.token
        missing = self._turnstile.capacity - tally.claims
        now = session.runtime.now()
        if missing <= 0:
            self._list_at = min(self._list_at, now + OPENING_S)
            if is_newest or now >= self._list_at:
                return None
            self._is_listed = False
            return 0, self._list_at - now
        # A count does not show whether this claim was evicted or lost, but a renewal does.
        await session.renew_one(claim_state)
        if claim_state.ended:
            return None
        self._is_listed = False
        return self._await_arrivals(missing)

    def _await_arrivals(self, missing: int) -> tuple[int, float]:
        """Return the result of a look that has found the round short of so many parties."""
        self._list_at = NEVER_S
        if self._tallying:
            self._watch.skip(missing - 1)
        return 0, NEVER_S

    def _note_missed(self, record: Record) -> None:
        """Note that ``record`` lacks this arrival. Raises `LeaseLost` if it may have forgotten it."""
        if self._was_away and record["round"] - self._missed_round > self._kept_rounds:
            raise LeaseLost(
                f"this party lost its place at {self._turnstile.address}, and too many rounds have opened since to "
                "tell whether it was in one; raise ttl_s"
            )
        self._missed_round = record["round"]

    async def _open(self, record: Record) -> Record:
        """Return the changes that open the next round, if it is full."""
        size = self._turnstile.capacity
        new_round = record["round"] + 1
        claims = await self._claims()
        parties = _parties(claims, record)
        if len(parties) < size:
            return {}
        # An arrival that is still queued has not read its round yet. If it were forgotten, it would count again.
        queued = set(map(_id_of, claims))
        oldest_kept = new_round - self._kept_rounds + 1
        kept = {id: number for id, number in record["passed"].items() if number >= oldest_kept or id in queued}
        passing = {_id_of(claim): new_round for party in parties[:size] for claim in party}
        return {"round": new_round, "passed": kept | passing}

    async def _withdraw(self) -> int:
        """Leave, and return the round if one opened with this arrival meanwhile. Otherwise none ever will."""
        session = self._session
        address = self._turnstile.address
        await self._leave()
        try:
            # An update shuts out each party that has seen the claim, but not yet written the round.
            record = await self._record.update(session, self._open, session.runtime.now() + session.patience_s)
        except AcquireTimeout:
            record = await self._record.read(session)
            if self._id not in record["passed"]:
                raise OutcomeUnknown(
                    f"the time is up at {address}, but a party that does not answer may still open it with this one"
                ) from None
        if self._id in record["passed"]:
            return int(record["passed"][self._id])
        self._note_missed(record)
        names = ", ".join(_name_of(party[0]) or party[0].owner for party in self._others)
        raise AcquireTimeout(
            f"{address} did not open in time, and this party has left; {len(self._others)} of "
            f"{self._turnstile.capacity} were still there: {shown(names)}"
        )


def _name_of(claim: ClaimView) -> str:
    return claim.payload.decode().partition(" ")[2]


def _parties(claims: tuple[ClaimView, ...], record: Record) -> list[list[ClaimView]]:
    """Return the claims of each party that has not passed. A restarted party has two, which must pass together."""
    parties: dict[str, list[ClaimView]] = {}
    for claim in claims:
        if _id_of(claim) not in record["passed"]:
            parties.setdefault(_name_of(claim) or _id_of(claim), []).append(claim)
    return list(parties.values())
