"""`RacedQueue`, which checks a turnstile against what its clients were told during a race."""

from dataclasses import replace
from typing import NamedTuple

from ...model import Claim, ClaimStatus, State, Turnstile
from .racing import Racer, RaceRound

LONG_S = 600.0
"""The TTL of claims that must not expire. It is longer than any test."""


class _Told(NamedTuple):
    racer: Racer
    claim: Claim
    status: ClaimStatus


class RacedQueue:
    """One round's claims in a turnstile, and what their clients were last told."""

    def __init__(self, turnstile: Turnstile, round: RaceRound, attempt: int = 0) -> None:
        self._is_fair = round.capabilities.fair
        # An engine without a queue may keep the lock for a moment for a waiter of the last round.
        self.turnstile = turnstile if self._is_fair else replace(turnstile, name=f"{turnstile.name}.{round.number}")
        self.told: dict[str, _Told] = {}
        self._number = f"{round.number}.{attempt}"

    def id(self, name: str) -> str:
        return f"{name} {self._number}"

    def enter(self, racer: Racer, name: str, nowait: bool = False, ttl_s: float = 0.0) -> State:
        claim = racer.claim(self.id(name), ttl_s=ttl_s or racer.engine.capabilities.ttl_s or LONG_S)
        return self._note(racer, claim, racer.enter(self.turnstile, claim, nowait))

    def renew(self, name: str) -> State:
        racer, claim, _ = self.told[self.id(name)]
        return self._note(racer, claim, racer.renew(self.turnstile, claim))

    def _note(self, racer: Racer, claim: Claim, status: ClaimStatus) -> State:
        if status.state in (State.ADMITTED, State.WAITING):
            self.told[claim.id] = _Told(racer, claim, status)
        else:
            self.told.pop(claim.id, None)
        return status.state

    def leave(self, racer: Racer, name: str, tombstone: bool = False) -> bool:
        """Remove a claim. Return False if it was certainly not there."""
        self.told.pop(self.id(name), None)
        return racer.leave(self.turnstile, self.id(name), tombstone) or racer.was_unsure

    def fill(self, *racers: Racer) -> None:
        """Enter the claims "a", "b" and so on, one after the other."""
        for at, racer in enumerate(racers):
            expected = State.ADMITTED if at < self.turnstile.capacity else State.WAITING
            assert self.enter(racer, "abcd"[at]) is expected

    def check_and_empty(self, observer: Racer) -> None:
        capacity = self.turnstile.capacity
        found = observer.look(self.turnstile)
        holders = {id: told.status.token for id, told in self.told.items() if told.status.state is State.ADMITTED}
        assert len(holders) <= capacity
        assert holders.items() <= {claim.id: claim.token for claim in found.admitted}.items()
        if not self._is_fair:
            assert {claim.id for claim in found.claims} <= set(self.told)
            for id, (racer, _, _) in self.told.items():
                racer.leave(self.turnstile, id)
            return
        expected = sorted((told.status.token, id) for id, told in self.told.items())
        assert [(claim.token, claim.id) for claim in found.claims] == expected
        assert len({token for token, _ in expected}) == len(expected)
        assert found.admitted == found.claims[:capacity]
        # An engine may keep counts beside its claims. If a race has spoilt them, the queue stops moving.
        for token, id in expected:
            racer, claim, _ = self.told[id]
            if id not in holders:
                assert racer.renew(self.turnstile, claim)[:2] == (State.ADMITTED, token)
            assert racer.leave(self.turnstile, id) or racer.was_unsure
