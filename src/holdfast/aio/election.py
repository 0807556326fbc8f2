"""Elections of the asyncio API: one leader among many candidates."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable
from typing import Any

from ..core import election as elections
from ..core import hand_over
from ..core.changes import FailoverChange
from ..core.claim_state import ClaimState
from ..core.election import Candidacy, Candidate, ElectionRules, Leader, LeadershipBase
from ..core.hand_over import HandOverRequest
from ..core.locks import lease as leases
from ..core.locks.options import deadline, timeout_until
from ..core.session import Session
from .lease import Lease
from .lifetime import AsyncClientBase
from .tasks import new_lock
from .watch import follow


class Election:
    """An election, made by `Client.election`: at most one of its candidates leads at a time.

    Candidates lead in the order in which they began to campaign.
    """

    __slots__ = ("_client", "_rules")

    def __init__(self, client: AsyncClientBase, rules: ElectionRules) -> None:
        self._client, self._rules = client, rules

    @property
    def name(self) -> str:
        """The name of the election."""
        return self._rules.turnstile.name

    async def campaign(self, payload: bytes = b"", timeout_s: float | None = None) -> Leadership:
        """Wait until this candidate is elected, and return its leadership.

        Wait for at most ``timeout_s`` seconds; by default there is no timeout. ``payload``, at most 4096 bytes, is
        shown to all who ask for the leader. The leadership lasts until `Leadership.resign`, until it is lost, or until
        the client is closed, even if the returned object is thrown away. Several tasks may campaign at the same time.

        Raises `AcquireTimeout`, `Unavailable`, and `LeaseLost` if the leadership ended before this call could return.
        The caller is no candidate then.
        """
        session = self._client.session
        give_up_at = deadline(session.runtime, timeout_s)
        while True:
            claim_state, term = elections.candidate(session, self._rules, payload), Candidacy(payload)
            leadership = Leadership(session, claim_state, term)
            if await elections.campaign(session, claim_state, term, timeout_until(session.runtime, give_up_at)):
                return leases.hand_out(leadership)

    async def leader(self, timeout_s: float | None = None) -> Leader | None:
        """Return the present leader, or None if there is none.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds, by default the client's
        ``patience_s``.
        """
        return await elections.leader(self._client.session, self._rules, timeout_s)

    def observe(self, timeout_s: float | None = None) -> AsyncIterator[Leader | None]:
        """Yield the current leader, or None if there is none, and then the new one after each change.

        The iterator ends when nothing has changed for ``timeout_s`` seconds; by default it never ends. It always yields
        the latest state, but may skip states in between. Changes that the leader makes with `Leadership.update` are
        yielded within 5 seconds. While the engine is unreachable, the iterator waits; it raises `Unavailable` if the
        timeout expires meanwhile.
        """
        session = self._client.session
        return follow(session, elections.watch(session, self._rules), timeout_s)

    async def hand_over(
        self, to: str | None = None, *, stay_out_s: float = 0.0, timeout_s: float | None = None
    ) -> Leader:
        """Ask the current leader to stop its work and resign. Return the next leader as soon as it has taken over.

        Two leaders never work at the same time, because the next one is elected only after the current one has
        resigned. The leader is left alone until another candidate is waiting.

        ``to`` names the next leader, by its host or as ``host:pid``. The former leader is asked not to campaign for
        ``stay_out_s`` seconds. `holdfast lead` responds to such requests; your own programs can do so with
        `Leadership.on_hand_over`.

        Raises `AcquireTimeout` if no other candidate (or not the one named by ``to``) leads after ``timeout_s``
        seconds. If the leader has begun to stop its work by then, it still resigns, and the candidate that has
        waited longest succeeds it.
        """
        return await hand_over.hand_over(self._client.session, self._rules, to, stay_out_s, timeout_s)

    async def candidates(self, timeout_s: float | None = None) -> list[Candidate]:
        """Return the candidates that wait to lead, the next leader first. For ``timeout_s`` see `leader`."""
        return await elections.candidates(self._client.session, self._rules, timeout_s)

    async def history(self, timeout_s: float | None = None) -> list[FailoverChange]:
        """Return the most recent changes of this election's leader, oldest first, each with its reason and time.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds, by default
        the client's ``patience_s``.
        """
        return await elections.history(self._client.session, self._rules, timeout_s)

    def __repr__(self) -> str:
        return f"<Election {self._rules.turnstile.address}>"


class Leadership(LeadershipBase, Lease):
    """The lease of an elected leader, returned by `Election.campaign`. Leaving an ``async with`` block resigns."""

    __slots__ = ("_lock", "_term")

    def __init__(self, session: Session, claim_state: ClaimState, term: Candidacy) -> None:
        self._term, self._lock = term, new_lock(session)
        super().__init__(session, claim_state)

    async def update(self, payload: bytes | None = None) -> None:
        """Publish the steps and the state that this leader has recorded by calling `note`, so that observers of
        the election can see them.

        If ``payload`` is given, it replaces the data that the leader publishes about itself. Raises `LeaseLost` or
        `StaleToken` if this leadership is over.
        """
        self._session.refuse_fork()
        async with self._lock:
            await self._term.update(self._session, self._claim_state, payload)

    async def resign(self) -> None:
        """End the leadership, so that the next candidate leads at once.

        A second call does nothing. Raises `LeaseLost` if the leadership was lost before.
        """
        await self._term.resign(self._session, self._claim_state)

    @property
    def can_hand_over(self) -> bool:
        """Whether the engine lets other processes ask this leader to resign. If not,
        `on_hand_over` raises `Unsupported`.
        """
        return self._session.engine.capabilities.groups

    def on_hand_over(self, callback: Callable[[HandOverRequest], Any]) -> None:
        """Call ``callback(request)`` once if somebody asks this leader to hand over (see `Election.hand_over`).

        Stop your work then, and `resign`. Until you resign, this leadership goes on.
        """
        hand_over.call_on_request(self._session, self._claim_state, callback)

    async def release(self) -> None:
        """End the leadership, like `resign`."""
        await self.resign()
