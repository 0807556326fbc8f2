"""Read the claims and cells on an engine through a connection of its own."""

from typing import Any

from holdfast._runtime.threads import ThreadRuntime, drive
from holdfast.contract import Request
from holdfast.core.session import Session
from holdfast.engines import resolve
from holdfast.model import ClaimView, Turnstile


class Observer:
    """Reads the claims and cells on the engine at ``url`` through a connection of its own."""

    def __init__(self, url: str) -> None:
        self._engine = resolve(url, "", None)
        self._link = self._engine.blocking_link()
        self._session = Session(self._engine, ThreadRuntime(self._link), patience_s=30.0, owner="observer")

    def claims(self, name: str, kind: str = "lock") -> tuple[ClaimView, ...]:
        """Return the live claims on a lock, in the order of their tokens."""
        return self._ask(self._engine.look(Turnstile(kind, name, 1))).claims

    def holders(self, name: str, kind: str = "lock") -> list[int]:
        """Return the tokens of the admitted claims."""
        return [claim.token for claim in self.claims(name, kind) if claim.admitted]

    def waiters(self, name: str, kind: str = "lock") -> int:
        return sum(not claim.admitted for claim in self.claims(name, kind))

    def cell(self, name: str) -> Any:
        return self._ask(self._engine.read(name, None))

    def _ask(self, request: Request[Any]) -> Any:
        """Send a request. Repeat it if the server was restarted in the meantime."""
        return drive(self._session.call(request))

    def close(self) -> None:
        self._link.close()
