"""Replays a run, and records when a client believed something about a claim that the engine did not hold.

This is no check, since an eviction or a wild fault makes a client wrong too. It explains what a check has found.
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import NamedTuple

from holdfast.core.claim_state import ClaimState
from holdfast.model import NEVER_S, ClaimView

from .checks.agreement import prompt_s
from .host import Host
from .simulation import Outcome, Simulation, run


@dataclass(slots=True)
class Belief:
    """A stretch of time in which the host ``who`` was wrong about one claim. ``text`` says how it began."""

    who: str
    key: str
    claim: str
    text: str
    is_unsafe: bool
    """Whether the host relied on something that the engine did not keep. Otherwise it had only missed some news."""
    since: float = 0.0
    until: float = NEVER_S


class Request(NamedTuple):
    """A request of a host, and the time for which the host waited for its reply."""

    who: str
    kind: str
    sent: float
    ended: float


class Observer:
    """Compares the clients with the engine at the end of each instant of one run."""

    _simulation: Simulation

    def __init__(self) -> None:
        self.beliefs: list[Belief] = []
        """The wrong beliefs, in the order in which they began."""
        self.requests: list[Request] = []
        self.keys: dict[str, str] = {}
        """The address of each claim's turnstile, by the id of the claim."""
        self._standing: dict[tuple[str, str, bool], Belief] = {}

    def attach(self, simulation: Simulation) -> None:
        """Follow a simulation that has not started yet."""
        self._simulation = simulation
        simulation.environment.steps.on_request_end = self._request_ended
        if simulation.backend.leases:
            simulation.environment.scheduler.before_advance = self._look

    def lasting(self) -> list[Belief]:
        """Return the wrong beliefs, except those that lasted only while the news was on its way."""
        news_s = prompt_s(self._simulation.plan, self._simulation.backend)
        return [one for one in self.beliefs if one.is_unsafe or one.until - one.since > news_s]

    def _request_ended(self, host: int, kind: str, sent: float) -> None:
        who = f"h{host}" if host < self._simulation.plan.hosts else "operator"
        self.requests.append(Request(who, kind, sent, self._simulation.environment.scheduler.now))

    def _look(self) -> None:
        scheduler = self._simulation.environment.scheduler
        before, self._standing = self._standing, {}
        for found in self._wrong_now():
            subject = found.who, found.claim, found.is_unsafe
            if subject not in before:
                found.since = scheduler.now
                self.beliefs.append(found)
            self._standing[subject] = before.pop(subject, found)
        for corrected in before.values():
            corrected.until = scheduler.now

    def _wrong_now(self) -> Iterator[Belief]:
        simulation, live = self._simulation, dict[str, ClaimView]()
        for queue in simulation.backend.queues():
            for claim in queue.claims:
                key = self.keys[claim.id] = f"{queue.kind}:{queue.name}"
                if claim.remaining_s > 0:
                    live[claim.id] = claim
                    if claim.id in simulation.environment.released:
                        text = f"believes that it has released {claim.id}, but the engine has that claim"
                        yield Belief(claim.owner, key, claim.id, text, is_unsafe=True)
        for host in simulation.hosts:
            if host.process is not None:
                for mine in host.session.claim_states.values():
                    if not mine.ended and host.clock.now() < mine.validity.deadline < NEVER_S:
                        yield from self._wrong_about(host, mine, live.get(mine.claim.id))

    def _wrong_about(self, host: Host, mine: ClaimState, theirs: ClaimView | None) -> Iterator[Belief]:
        environment, id = self._simulation.environment, mine.claim.id
        believes = f"believes that its claim {id} {'holds' if mine.admitted else 'waits'}"
        is_unsafe = mine.admitted
        if theirs is None:
            truth = ", but the engine does not have it"
        elif mine.admitted and not theirs.admitted:
            truth = ", but the engine says that it waits"
        elif mine.admitted and mine.token != theirs.token:
            truth = f" with token {mine.token}, but the engine has token {theirs.token}"
        else:
            relies_s = host.clock.true(mine.validity.deadline) - environment.scheduler.now
            kept_s = theirs.remaining_s / min(clock.rate for clock in environment.server_clocks)
            if relies_s > kept_s:
                truth, is_unsafe = f" for {relies_s:.4f} s more, but the engine keeps it for {kept_s:.4f} s", True
            elif theirs.admitted and not mine.admitted:
                truth = ", but the engine has admitted it"
            else:
                return
        yield Belief(host.name, mine.turnstile.address, id, believes + truth, is_unsafe)


def observed(outcome: Outcome) -> Observer | None:
    """Replay a run with an observer. Return None if it is endless, or if the replay is another run.

    A replay differs if the code or the workload is no longer the same. It may on a quorum whose clocks step back, since
    a look lets a node notice the step.
    """
    if any(verdict.counts["endless"] for verdict in outcome.verdicts):
        return None  # each of its many instants could cost a request to a real server
    observer = Observer()
    replay = run(outcome.plan, observe=observer.attach)
    return observer if replay.trace() == outcome.trace() else None
