"""Records what a member believes about its claims, and when it stood still, for the checker `agreement`."""

import threading
from typing import Any

from ..._util.clock import now
from ...core.session import Session
from ...model import NEVER_S
from ..history import Writer

EVERY_S = 0.1
STALLED_S = 0.05
"""A thread that wakes this much later than it wanted to shows that its process stood still."""


class Reporter:
    """A member's thread that records its stalls all the time, and its claims once ``reports`` is set."""

    def __init__(self, session: Session, write: Writer) -> None:
        self.reports = False
        self._session = session
        self._write = write
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        before = now()
        stopped = False
        while not stopped:
            stopped = self._stopped.wait(EVERY_S)
            at = now()
            if at - before > EVERY_S + STALLED_S:
                self._write("stalled", at=before, until=at)
            if self.reports:
                self._write("believes", at=at, claims=self._claims(at))
            before = at

    def _claims(self, at: float) -> list[dict[str, Any]]:
        """Return the claims that the engine has confirmed, and that the client takes for alive."""
        return [
            {
                "key": claim_state.turnstile.address,
                "id": claim_state.claim.id,
                "token": claim_state.holder_token,
                "admitted": claim_state.admitted,
            }
            for claim_state in list(self._session.claim_states.values())
            if not claim_state.ended and at < claim_state.validity.deadline < NEVER_S
        ]

    def stop(self) -> None:
        self._stopped.set()
        self._thread.join()
