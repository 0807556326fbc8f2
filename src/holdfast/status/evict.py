"""Eviction: removing the claims of other clients, such as a holder that hangs but still renews its lease."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from ..core.eviction import remove_claim
from ..model import ClaimView, Turnstile, check_name
from ..runtimes.threads import drive
from ..sync import Client
from .overview import look_at_turnstiles


class FoundClaim(NamedTuple):
    """A lock request that is to be removed by force. ``claim`` is the request, and ``turnstile`` is the lock
    that it holds or waits for.
    """

    turnstile: Turnstile
    claim: ClaimView


def find_claims(
    client: Client, kind: str, name: str, *, token: int | None = None, include_waiting: bool = False
) -> list[FoundClaim]:
    """Return the entries in the queue of the lock ``name``, by default only those of its holders. ``kind`` is the type
    of lock, such as "lock", "semaphore" or "election".

    With ``include_waiting``, return the waiters too. With ``token``, return only the holder or waiter
    that has this fencing token.

    An empty ``name`` gives an empty list. Raise `Misuse` if ``name`` is too long.
    """
    if name:
        check_name(name)
    return [
        FoundClaim(Turnstile(kind, name, snapshot.capacity), claim)
        for snapshot in drive(look_at_turnstiles(client.session, [Turnstile(kind, name, 1)]))
        for claim in (snapshot.claims if include_waiting or token else snapshot.admitted)
        if token in (None, claim.token)
    ]


def evict(client: Client, chosen: list[FoundClaim]) -> Iterator[ClaimView]:
    """Remove clients from the queues of locks, and yield each removed claim (place in a queue).

    The last claim in a queue is removed first. Otherwise a waiting client could get the lock just before its claim is
    removed.
    """
    for turnstile, claim in reversed(chosen):
        drive(remove_claim(client.session, turnstile, claim.id))
        yield claim
