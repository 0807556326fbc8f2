"""The interface to a helper process that renews a client's leases while the client's own process is stuck.

Normally the client renews its leases itself. See `renewer_process` for the implementation.
"""

from __future__ import annotations

from typing import Protocol

from ..claim_state import ClaimState


class RenewalHelper(Protocol):
    """The interface to a helper process that keeps renewing a client's leases even while the
    client's own process is stuck.
    """

    # The methods never block, and log errors instead of raising them.

    def add(self, claim_state: ClaimState) -> None:
        """Ask a helper process to keep renewing the lease ``claim_state``, even while this process is stuck.

        Afterwards, call ``claim_state.helper_deadline()`` to learn how far the helper has extended the lease.
        """

    def update(self, claim_state: ClaimState) -> None:
        """Tell the helper process, which renews leases when the client is stuck, that the client has just
        renewed this lease itself.
        """

    def drop(self, claim_state: ClaimState) -> None:
        """Tell the helper process that renews this client's leases to stop renewing the lease ``claim_state``.

        Call this when the lease has ended, or when another process is to take it over.
        """

    def beat(self) -> None:
        """Show that the client still runs. Without a beat for `connect`'s ``hang_s``, the helper stops renewing."""

    def dismiss(self) -> None:
        """Tell the helper process that renews this client's leases to stop renewing them and to exit."""

    def has_ended(self, *, kill: bool) -> bool:
        """Return whether the helper process that renews leases has already exited.

        With ``kill=True``, also kill the process if it is still running. The result is still False in that case.
        """
        ...

    def abandon(self) -> None:
        """In a forked child process, close the inherited connection to the helper that renews leases. The
        parent process can still use it.
        """
