"""Steps on one turnstile in PostgreSQL, each checked against the reference's `QueueChange`."""

from collections.abc import Callable
from dataclasses import replace
from typing import Any

from holdfast import model
from holdfast.contract import TOMBSTONE_S, UNRENEWED_SHARE, Request
from holdfast.engines.common.queue_change import ClaimQueue, QueueChange, QueueTime, Tombstone
from holdfast.engines.postgres import schema
from holdfast.errors import Misuse
from holdfast.model import NEVER_S, Claim, ClaimStatus, Snapshot, State, Turnstile
from tests.support.postgres_functions import Database, Notification, Step

INBOXES = ("one", "two", "")
TIED_CHECK_S = 0.5
"""How often a waiter checks while a claim may end with its connection."""

_KINDS = {"a": (model.ADMITTED,), "b": (model.ADMITTED, model.WANTED), "w": (model.WANTED,), "c": (model.CHECK,)}


class Checked:
    """One name. Its methods return steps, which `Database.run` or `Database.race` execute."""

    def __init__(self, database: Database, kind: str, name: str) -> None:
        self.database = database
        self.turnstile = Turnstile(kind, name, 1)
        self.queue: ClaimQueue | None = None
        self.closed: set[str] = set()
        """The inboxes whose registered connection has closed."""
        self.wakeup_locks: dict[str, tuple[bytes, bytes]] = {}
        """The arguments of `pass_on`, for the claims that have taken a wakeup lock."""
        self._tombstones: dict[str, Tombstone] = {}
        self._last_token = 0
        self._tied: set[int] = set()
        # The tokens of the waiters that a wakeup lock wakes, and that need no notification.
        self._in_turn: set[int] = set()
        # Every time at which a lease has been due to end since the queue was last empty.
        self._ends: set[float] = set()
        # A retry counts as a renewal in the advice to the next claim that enters.
        self._tail_end = 0.0
        self._channel = database.engine._channel(self.turnstile)
        database.listen(self._channel, *(f"holdfast_{inbox}" for inbox in INBOXES))

    @property
    def claims(self) -> dict[str, Claim]:
        return {id: entry.claim for id, entry in self.queue.claims.items()} if self.queue else {}

    def enter(
        self, claim: Claim, capacity: int = 1, *, nowait: bool = False, tied: bool = False, announces: bool = False
    ) -> Step:
        turnstile = replace(self.turnstile, capacity=capacity, announces=announces)
        request = (self.database.tied_engine if tied else self.database.engine).enter(turnstile, claim, nowait)
        return self._entering(request, turnstile, claim, nowait, tied)

    def enter_in_turn(self, claim: Claim) -> Step:
        request = self.database.engine.enter(self.turnstile, claim, False)
        address, id, _, _, ttl, _, _, inbox, _, owner, payload = request.body[1]
        body = schema.ENTER_IN_TURN, (address, id, ttl, inbox, owner, payload)
        return self._entering(Request("enter", body, request.parse), self.turnstile, claim, False, False)

    def leave(self, id: str, *, tombstone: bool = False) -> Step:
        return self._leaving(self.database.engine.leave(self.turnstile, id, tombstone), id, tombstone)

    def pass_on(self, id: str, *, tombstone: bool = False) -> Step:
        request = self.database.engine.leave(self.turnstile, id, tombstone)
        body = schema.PASS_ON, (*request.body[1], *self.wakeup_locks.pop(id))
        return self._leaving(Request("leave", body, request.parse), id, tombstone)

    def renew(self, claim: Claim) -> Step:
        def check(reply: dict[str, ClaimStatus], sent: set[Notification]) -> None:
            change = self._change()
            expected = change.renew(claim)
            assert reply == {claim.id: self._with_tied(change, expected)}
            self._save(change, sent)
            self._in_turn.discard(expected.token)
            self._tail_end = max(self._tail_end, *self._ends, 0) if expected.token else self._tail_end

        (request,) = self.database.engine.renew([(self.turnstile, claim)])
        return Step(request, check)

    def look(self) -> Step:
        def check(reply: Snapshot, sent: set[Notification]) -> None:
            change = self._change()
            assert _rounded(reply) == _rounded(change.look())
            self._save(change, sent)

        return Step(self.database.engine.look(self.turnstile), check)

    def peek(self) -> None:
        """Compare the claims and undo the look, since a look may remove expired claims."""
        session = self.database.main
        session.sql("BEGIN")
        found = session.call(self.database.engine.look(self.turnstile))
        session.sql("ROLLBACK")
        assert _rounded(found) == _rounded(self._change().look())

    def _entering(self, request: Request[Any], asked: Turnstile, claim: Claim, nowait: bool, tied: bool) -> Step:
        def check(words: list[bytes], sent: set[Notification]) -> None:
            found = _or_refusal(lambda: request.parse(b" ".join(words)))
            token = found.token if isinstance(found, ClaimStatus) else 0
            change = self._change(asked, token)
            is_new = claim.id not in change.claims
            expected = _or_refusal(lambda: change.enter(claim, nowait))
            if is_new and tied and claim.inbox not in self.closed:
                self._tied.add(token)
            if isinstance(expected, ClaimStatus) and expected.state is State.WAITING:
                assert found[:3] == expected[:3]
                self._check_advice(change, found, expected, is_new)
            else:
                assert found == expected
            if is_new and token:
                assert self.database.now_s * 1e6 <= token < max(self._last_token, self.database.now_s * 1e6) + 100
            if request.body[0] is schema.ENTER_IN_TURN:
                self._note_wakeup_lock(claim.id, words, is_new)
            self._save(change, sent)
            if not is_new and token:
                self._in_turn.discard(token)
                self._tail_end = max(self._tail_end, self.database.now_s + claim.ttl_s)
                self._ends.add(self.database.now_s + claim.ttl_s)
            elif token:
                self._tail_end = 0.0

        return Step(Request("enter", request.body, bytes.split), check)

    def _check_advice(self, change: QueueChange, found: ClaimStatus, expected: ClaimStatus, is_new: bool) -> None:
        """Check that a waiter is to ask again in time, and not before a lease that the queue has known ends."""
        now_s = self.database.now_s
        if not is_new or expected.check_in_s == NEVER_S:
            assert found == self._with_tied(change, expected)
            return
        is_tied = any(entry.token in self._tied for entry in change.claims.values() if entry.token != found.token)
        latest_s = max(expected.check_in_s, self._tail_end - now_s)
        assert found.check_in_s <= min(latest_s, TIED_CHECK_S if is_tied else NEVER_S)
        ends = self._ends | {entry.ends_at for entry in change.claims.values() if entry.token != found.token}
        ends |= {now_s + TIED_CHECK_S} if is_tied else set()
        assert found.check_in_s in {max(0.0, end - now_s) for end in ends}

    def _note_wakeup_lock(self, id: str, words: list[bytes], is_new: bool) -> None:
        assert len(words) == {b"2": 6, b"C": 2}.get(words[0], 4)
        if len(words) == 6:
            token, ahead = int(words[1]), int(words[5])
            self.wakeup_locks[id] = words[4], words[1]
            if ahead:
                assert is_new
                assert self._last_token <= ahead < token
                self._in_turn.add(token)

    def _leaving(self, request: Request[bool], id: str, tombstone: bool) -> Step:
        def check(reply: bool, sent: set[Notification]) -> None:
            change = self._change()
            assert reply is change.leave(id, tombstone, TOMBSTONE_S)
            self._save(change, sent, is_passed_on=request.body[0] is schema.PASS_ON)

        return Step(request, check)

    def _change(self, asked: Turnstile | None = None, token: int = 0) -> QueueChange:
        """Begin a change of the reference. It issues ``token`` only if that is above all earlier ones."""
        now_s, queue, asked = self.database.now_s, self.queue, asked or self.turnstile
        if queue is not None:
            # The reference knows neither connections nor a clock that is set back.
            claims = {}
            for id, entry in queue.claims.items():
                left_s = 0 if entry.token in self._tied and entry.claim.inbox in self.closed else entry.claim.ttl_s
                claims[id] = entry._replace(ends_at=min(entry.ends_at, now_s + left_s))
            queue = ClaimQueue(queue.turnstile, claims)
            if any(entry.ends_at > now_s for entry in claims.values()):
                asked = replace(asked, announces=queue.turnstile.announces)
        return QueueChange(queue, asked, QueueTime(now_s, token), self._last_token, self._tombstones)

    def _with_tied(self, change: QueueChange, status: ClaimStatus) -> ClaimStatus:
        is_tied = any(entry.token in self._tied for entry in change.claims.values())
        if is_tied and status.check_in_s != NEVER_S:
            return status._replace(check_in_s=min(status.check_in_s, TIED_CHECK_S))
        return status

    def _save(self, change: QueueChange, sent: set[Notification], *, is_passed_on: bool = False) -> None:
        self._check_signals(change, sent, is_passed_on)
        self.queue, self._last_token, self._tombstones = change.after, change.last_token, dict(change.tombstones)
        self._ends = self._ends | {entry.ends_at for entry in change.claims.values()} if change.claims else set()

    def _check_signals(self, change: QueueChange, sent: set[Notification], is_passed_on: bool) -> None:
        found: set[tuple[str | None, str, str]] = set()
        for channel, payload in sent:
            if channel == self._channel:
                found.add((None, model.CHANGED, self.turnstile.address))
            else:
                id = bytes.fromhex(payload[1:]).decode()
                found |= {(channel.removeprefix("holdfast_"), kind, id) for kind in _KINDS[payload[0]]}
        needed = {(inbox, *signal) for inbox, signal in change.signals if inbox != ""}
        allowed = set(needed)
        before = list(self.queue.claims.values()) if self.queue else []
        left = {entry.token for entry in change.claims.values()}
        follows_a_gap = False
        for entry in before:
            id, inbox = entry.claim.id, entry.claim.inbox
            if follows_a_gap and inbox:
                allowed.add((inbox, model.CHECK, id))
                self._in_turn.discard(entry.token)
                due_s = entry.ends_at - entry.claim.ttl_s * UNRENEWED_SHARE - self.database.now_s
                if entry.token in left and change.claims[id] == entry and change.status(id).check_in_s < due_s:
                    needed.add((inbox, model.CHECK, id))
            follows_a_gap = not entry.admitted and entry.token not in left
            if is_passed_on and entry.token in self._in_turn and (inbox, model.ADMITTED, id) in needed - found:
                # The wakeup lock wakes this claim. The next has one too, or was told when the claim ahead ends.
                needed = set()
        assert needed <= found <= allowed


def _or_refusal(enter: Callable[[], ClaimStatus]) -> Any:
    try:
        return enter()
    except Misuse as error:
        return str(error)


def _rounded(snapshot: Snapshot) -> Any:
    """Return what a look shows. PostgreSQL takes ages from tokens, which may be some microseconds ahead."""
    views = [(*view[:6], view.remaining_s, round(view.age_s, 3), round(view.held_s, 3)) for view in snapshot.claims]
    return snapshot.capacity, views
