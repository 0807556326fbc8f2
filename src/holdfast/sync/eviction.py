"""Eviction: removing the claims of other clients, such as a holder that hangs but still renews its lease."""

from __future__ import annotations

from collections.abc import Iterator
from typing import NamedTuple

from .._runtime.threads import drive
from .._util.messages import get_logger
from ..core.eviction import ask_to_leave, is_supervised, remove_claim
from ..model import ClaimView, Turnstile, check_name
from .client import Client

log = get_logger("holdfast.evict")

TIMEOUT_S = 20.0
"""How long a supervised holder gets to notice an eviction and stop its commands."""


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
    session = client.session
    (snapshot,) = drive(session.call_many([session.engine.look(Turnstile(kind, name, 1))]))
    return [
        FoundClaim(Turnstile(kind, name, snapshot.capacity), claim)
        for claim in (snapshot.claims if include_waiting or token else snapshot.admitted)
        if token in (None, claim.token)
    ]


def evict(client: Client, chosen: list[FoundClaim], timeout_s: float = TIMEOUT_S) -> Iterator[ClaimView]:
    """Evict claims, and yield each. A holder that runs commands gets ``timeout_s`` to stop them first.

    The last of a queue goes first, or a waiter could be admitted meanwhile. Such holders go last.
    """
    asked = {claim.id: turnstile for turnstile, claim in chosen if claim.admitted and is_supervised(claim.id)}
    left: set[str] | None = None
    for turnstile, claim in reversed(sorted(chosen, key=lambda found: found.claim.id not in asked)):  # noqa: C413
        if left is None and claim.id in asked:
            left = drive(ask_to_leave(client.session, asked, timeout_s))
        drive(remove_claim(client.session, turnstile, claim.id))
        if left and claim.id in left:
            log.warning("the command of the holder with token %s may still run until its next renewal", claim.token)
        yield claim
