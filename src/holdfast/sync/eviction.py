"""The steps of `Client.evict`, for tools that choose the claims themselves or report each eviction."""

from collections.abc import Callable, Iterator

from .._runtime.threads import drive
from ..core import eviction
from ..core.eviction import TIMEOUT_S, FoundClaim
from ..model import ClaimView
from .client import Client

__all__ = ["TIMEOUT_S", "FoundClaim", "evict", "find_claims"]


def find_claims(
    client: Client, kind: str, name: str, *, token: int | None = None, include_waiting: bool = False
) -> list[FoundClaim]:
    """Do what `core.eviction.find_claims` does."""
    return drive(eviction.find_claims(client.session, kind, name, token=token, waiting=include_waiting))


def evict(
    client: Client,
    chosen: list[FoundClaim],
    timeout_s: float = TIMEOUT_S,
    *,
    on_unconfirmed: Callable[[ClaimView], object] | None = None,
) -> Iterator[ClaimView]:
    """Evict claims, and yield each. A holder that runs commands gets ``timeout_s`` to stop them first.

    ``on_unconfirmed`` is called for each such holder that has not confirmed that they have stopped.
    """
    steps = eviction.Eviction(client.session, chosen, timeout_s)
    for found in steps.order:
        drive(steps.remove(found))
        if on_unconfirmed is not None and steps.may_still_run(found.claim):
            on_unconfirmed(found.claim)
        yield found.claim
