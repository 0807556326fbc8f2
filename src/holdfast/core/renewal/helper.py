"""The interface to the second renewer."""

from __future__ import annotations

from typing import Protocol

from ..claim_state import ClaimState


class RenewalHelper(Protocol):
    """A process that renews a client's leases while the client is stuck. Its methods never block, and log errors."""

    def add(self, claim_state: ClaimState) -> None:
        """Have a lease renewed. Its ``helper_deadline()`` then tells how far the helper has extended it."""

    def update(self, claim_state: ClaimState) -> None:
        """Say that the client has just renewed this lease itself."""

    def drop(self, claim_state: ClaimState) -> None:
        """Stop renewing a lease that has ended or was detached."""

    def beat(self) -> None:
        """Show that the client still runs. Without a beat for `connect`'s ``hang_s``, the helper stops renewing."""

    def dismiss(self) -> None:
        """Ask the helper to exit."""

    def has_ended(self, *, kill: bool) -> bool:
        """Return whether the helper has exited. If not, and with ``kill``, kill it, and still return False."""
        ...

    def abandon(self) -> None:
        """In a forked child, close the inherited connection. The helper keeps working for the parent."""
