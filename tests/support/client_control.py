"""Control a client's renewals and patience, so that tests can use long leases that a busy machine does not lose."""

from typing import Any


def renew_now(client: Any) -> bool:
    """Let a client of either API renew all its leases at once. Return True, for use in a condition of `eventually`."""
    registry = client.session.registry
    for claim_state in list(registry.claim_states.values()):
        registry.hurry(claim_state, 0.0)
    return True


def set_patience(client: Any, patience_s: float) -> None:
    """Set for how long a client repeats requests that its engine does not answer."""
    client.session.patience_s = patience_s


def owes_a_leave(client: Any) -> bool:
    """Return whether a client has a claim whose leave the engine has yet to confirm."""
    return bool(client.session.registry.unreleased)


def is_any_held(client: Any) -> bool:
    """Return whether a client still records an acquisition whose lease or block has not ended."""
    by_holder = client.session.held_leases.by_key.values()
    return any(one.lease is not None for holders in by_holder for some in holders.values() for one in some)
