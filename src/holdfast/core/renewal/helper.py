"""The interfaces to the helper process that renews leases, and to the watch for dead processes."""

from collections.abc import Coroutine
from typing import Protocol

from ...model import Turnstile
from ..claim_state import ClaimState


class HelperProcess(Protocol):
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


class Liveness(Protocol):
    """Lets other processes remove a session's claims if it dies, and does the same for them."""

    loop: Coroutine[object, None, None] | None
    """The coroutine that watches the others, or None while it has to be started."""

    @property
    def lifeline(self) -> int | None:
        """The session counts as alive while any process has this descriptor open."""
        ...

    async def start(self, give_up_at: float) -> None:
        """Remove the claims of those that are dead by now, and start the loop."""

    def note(self, claim_id: str, turnstile: Turnstile) -> None:
        """Have a claim removed if this process dies."""

    def forget(self, claim_id: str) -> None:
        """Undo `note`."""

    def make_void(self) -> None:
        """Leave all claims, also later ones, to expire if this process dies."""

    def close(self) -> None:
        """Leave it to the others to remove what is still noted."""
