"""The check "busy is true": a caller is told "busy" only if the lock was taken or held back during its call.

A lock is *taken* while the engine has so many claims, besides the caller's own, that the caller does not fit. Waiters
count, since nobody may overtake them. So do claims that no caller uses, such as one whose release has not arrived.

"Busy" is `AcquireTimeout`, `RateLimited`, None or a skipped job.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from itertools import accumulate
from typing import NamedTuple

from holdfast.lab.checkers import Verdict
from holdfast.model import Turnstile

from .comes_back import Call


@dataclass(slots=True)
class Stay:
    """The time that one claim spent in the engine's queue."""

    since: float
    until: float
    weight: int
    claim_id: str


class Refusal(NamedTuple):
    """A call that ended with `AcquireTimeout`, `RateLimited`, None or a skipped job."""

    call: Call
    turnstile: Turnstile
    weight: int
    claim_id: str | None
    """The last claim that the call sent. An earlier claim that it has given up can really keep it out."""


def check(
    refusals: Iterable[Refusal], stays: Mapping[str, Sequence[Stay]], pauses: Sequence[tuple[float, float]] = ()
) -> Verdict:
    """Judge each refusal by the ``stays`` at its address. ``pauses`` say from when to when all locks were held back."""
    verdict = Verdict("busy is true")
    for refusal in refusals:
        verdict.checked += 1
        call = refusal.call
        address = refusal.turnstile.address
        was_held_back = any(_overlaps(call, since, until) for since, until in pauses)
        if not was_held_back and not _was_taken(refusal, stays.get(address, ())):
            during = f"from {call.began_at:.3f} to {call.ended_at:.3f} s"
            verdict.add(call.outcome, f"{call.client} got {call.outcome}, but {address} had room for it {during}")
    return verdict


def _overlaps(call: Call, since: float, until: float) -> bool:
    return since <= call.ended_at and until > call.began_at


def _was_taken(refusal: Refusal, stays: Iterable[Stay]) -> bool:
    room = refusal.turnstile.capacity - refusal.weight
    changes: list[tuple[float, int]] = []
    for stay in stays:
        if stay.claim_id != refusal.claim_id and _overlaps(refusal.call, stay.since, stay.until):
            if stay.weight > room:
                return True
            changes += [(stay.since, stay.weight), (stay.until, -stay.weight)]
    # Stays that overlap each other and the call all share a moment of the call, so they need not be cut to its length.
    return any(load > room for load in accumulate(change for _, change in sorted(changes)))
