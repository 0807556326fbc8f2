"""Checks how the callers of one client pass a claim on, and adapts the history for checks that compare claims.

A run fails if:

- a claim is passed on while it is unsure, has ended or expired, or is held back by a recovery delay;
- an heir begins later than `cohort.LONGEST_S` after the first holder of its claim, and has not asked the engine;
- a claim serves more holders than its client had callers when it was admitted.

No fault excuses these, since the client knows all that they depend on. The check reads two events:

- ``passes_on``: a ``claim`` has gone to another caller. It ``is_admitted`` or still waits. ``doubt`` is empty, or says
  why it should have stayed.
- ``follows``: an heir begins to hold, ``after_s`` after the first holder by its host's clock. It ``has_asked`` if the
  engine has confirmed the claim since it was passed on. It is holder ``number`` of at ``most`` so many.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass

from holdfast.core.claim_rules import HELD, QUEUED
from holdfast.core.claim_state import ClaimState
from holdfast.core.contention import cohort
from holdfast.core.session import Session
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

ROUNDING_S = 1e-9


@dataclass(slots=True)
class _Admission:
    """When a claim's first holder began, and how many holders the claim has had and may have."""

    at: float
    most: int
    holders: int = 1


class Inheritances:
    """Records which claims one client passes on. Times are on its own clock."""

    def __init__(self, session: Session, note: Callable[..., object]) -> None:
        self._note = note
        self._session = session
        self._pass_on = session.registry.pass_on
        self._admissions: dict[str, _Admission] = {}
        self._followers: dict[ClaimState, float] = {}  # since when each has had an admitted claim
        self.heirs: set[ClaimState] = set()

    def pass_on(self, claim_state: ClaimState, heir: ClaimState, now: float) -> bool:
        """Do as `ClaimRegistry.pass_on` does, and record it."""
        doubt = self._doubt(claim_state, now)
        is_admitted = claim_state.admitted
        if not self._pass_on(claim_state, heir, now):
            return False
        self.heirs.add(heir)
        if is_admitted:
            self._followers[heir] = now
        key = claim_state.turnstile.address
        self._note("passes_on", key=key, claim=heir.claim.id, is_admitted=is_admitted, doubt=doubt)
        return True

    def _doubt(self, claim_state: ClaimState, now: float) -> str:
        if claim_state.phase not in (HELD, QUEUED):
            return claim_state.phase.name.lower()
        if now >= claim_state.validity.deadline:
            return "expired"
        delay_s, _ = self._session.continuity.delay_of(claim_state.turnstile, claim_state.claim.ttl_s)
        return "held back" if delay_s else ""

    def note_held(self, claim_state: ClaimState) -> None:
        """Take in that a caller begins to hold."""
        now = self._session.runtime.now()
        key = claim_state.turnstile.address
        inherited_at = self._followers.pop(claim_state, None)
        admission = self._admissions.get(claim_state.claim.id)
        if inherited_at is None or admission is None:  # an heir whose claim was gone has entered with a new id
            local_queue = self._session.local_queues.get(key)
            others = len(local_queue.callers) if local_queue is not None else 0
            self._admissions[claim_state.claim.id] = _Admission(now, most=1 + others)
            return
        admission.holders += 1
        self._note(
            "follows",
            key=key,
            claim=claim_state.claim.id,
            after_s=now - admission.at,
            has_asked=claim_state.validity.counts_from >= inherited_at,
            number=admission.holders,
            most=admission.most,
        )


def check(events: Sequence[Event]) -> Verdict:
    """Check each claim that was passed on."""
    verdict = Verdict("cohorts")
    for event in events:
        if event["what"] == "passes_on":
            verdict.checked += 1
            if event["doubt"]:
                verdict.add("doubtful", f"{event['who']} passed {event['claim']} on, which was {event['doubt']}", event)
        elif event["what"] == "follows":
            holder = f"holder {event['number']} of {event['claim']}"
            if event["after_s"] > cohort.LONGEST_S + ROUNDING_S and not event["has_asked"]:
                verdict.add("late", f"{holder} began after {event['after_s']:.4f} s without a request", event)
            if event["number"] > event["most"]:
                verdict.add("too many", f"{holder} began, but only {event['most']} callers had waited for it", event)
    return verdict


def asked_with_claims(events: Sequence[Event]) -> Sequence[Event]:
    """Move the "ask" of each holder that has used another caller's claim back to when that claim was sent.

    The engine orders claims and not callers. So that moment decides a holder's place and the bound of its token.
    """
    sent_at = {event["id"]: event["shared_since"] for event in events if "shared_since" in event}
    if not sent_at:
        return events

    def place(event: Event) -> tuple[float, bool]:
        is_moved = event["what"] == "ask" and sent_at.get(event["id"], event["at"]) < event["at"]
        return (sent_at[event["id"]], False) if is_moved else (event["at"], True)

    start, *rest = events
    return [start, *sorted(rest, key=place)]


def with_tokens_of_claims(events: Sequence[Event]) -> list[Event]:
    """Give each holder the token of its claim, by which the check of fairness knows that it has kept its place."""
    return [{**event, "token": event["claim_token"]} if "claim_token" in event else event for event in events]


def without_evicted_heirs(events: Sequence[Event]) -> list[Event]:
    """Leave out the holders that began under a shared claim after its eviction. They cannot know of their successor."""
    evicted: set[str] = set()
    kept: list[Event] = []
    for event in events:
        if event["what"] == "fault" and event["kind"] == "evict":
            evicted.update(event["claims"])
        if "shared_since" not in event or event["claim"] not in evicted:
            kept.append(event)
    return kept
