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
    """A claim to evict, and its turnstile."""

    turnstile: Turnstile
    claim: ClaimView


def find_claims(
    client: Client, kind: str, name: str, *, token: int | None = None, include_waiting: bool = False
) -> list[FoundClaim]:
    """Return the admitted claims of a turnstile, with ``include_waiting`` all, and with ``token`` only that one.

    An empty ``name`` gives an empty list. Raises `Misuse` if it is too long.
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
    """Evict claims, and yield each. The last of a queue goes first, or a waiter could be admitted meanwhile."""
    for turnstile, claim in reversed(chosen):
        drive(remove_claim(client.session, turnstile, claim.id))
        yield claim
