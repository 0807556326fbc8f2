"""The interface of a second renewer, which renews leases while the program itself cannot (see `renewer_process`)."""

from __future__ import annotations

from typing import Protocol

from ..claim_state import ClaimState


class RenewalHelper(Protocol):
    """The interface to a helper process that keeps renewing a client's leases even while the
    client's own process is stuck.
    """

    # The methods never block, and log errors instead of raising them.

    def add(self, claim_state: ClaimState) -> None:
        """Have the helper process, which renews leases even while this process is stuck, start renewing this lease."""
        # After this call, `claim_state.helper_deadline()` returns when the lease expires, taking the helper
        # process's renewals into account.

    def update(self, claim_state: ClaimState) -> None:
        """Tell the helper process, which renews leases when the client is stuck, that the client has just
        renewed this lease itself.
        """

    def drop(self, claim_state: ClaimState) -> None:
        """Tell the helper process to stop renewing a lease, because the lease has ended or was detached (to be
        handed to another process).
        """

    def beat(self) -> None:
        """Send a heartbeat to the helper process that renews this client's leases, to show that
        the client is still running.
        """
        # If this method is not called for `hang_s` seconds (an option of `connect`), the helper process assumes that
        # the client hangs, and stops renewing its leases.

    def dismiss(self) -> None:
        """Tell the helper process that renews this client's leases to stop renewing them and to exit."""

    def has_ended(self, *, kill: bool) -> bool:
        """Return whether the helper process that renews leases has ended. With ``kill``, kill it if it still runs."""
        ...

    def abandon(self) -> None:
        """In a forked child process, close the inherited connection to the helper that renews leases. The
        parent process can still use it.
        """
