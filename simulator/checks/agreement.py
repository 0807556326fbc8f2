"""Checks that clients and their engine agree once the faults have stopped.

The other checkers read what clients recorded, so they miss a client that is wrong for good without noticing. This one
compares each client's claims with the engine's queues while the run goes on. A difference is a violation once it has
outlasted both of its bounds:

* `prompt_s` since it was first seen, which is some round trips;
* ``settle_s`` since the last disturbance (a fault, or a very slow message), which is the time that a client needs to
  find out by itself what it was not told.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from holdfast.core.claim_state import ClaimState
from holdfast.model import NEVER_S, ClaimView, Snapshot

from ..backends.base import Backend
from ..host import Host
from ..network import SLOW
from ..plan import Plan

PROBES = 4
"""How many times in the longest TTL the clients are compared with the engine."""

MESSAGES = 8
"""How many messages one after the other may be needed to pass on news: a signal, two calls, and a script's source."""

RECONNECT_S = 3.0
"""How long a client may need to notice that its connection for signals is broken, and to open another."""

FITS = "fits, but is not admitted"

Queues = Mapping[str, Snapshot]


class Difference(NamedTuple):
    """Something about a claim or a member that the client and the engine see differently."""

    kind: str
    who: str
    what: str
    settle_s: float
    turn: int = 0
    """Tells apart the free moments of a lock, since another client may hold it between two comparisons."""
    expires_s: float = 0.0
    """How long it may last from when it is first seen, besides `prompt_s`."""


def prompt_s(plan: Plan, backend: Backend | type[Backend]) -> float:
    """Return how long news may take to reach a client while nothing is disturbed. Clocks differ by 1 % of a TTL."""
    return MESSAGES * SLOW * plan.base_s + plan.ttl_s / 100 + 0.01 + backend.notice_s


def settle_s(plan: Plan) -> float:
    """Return how long after a disturbance a client may still wait for a lost reply, a connection or a renewal."""
    return plan.ttl_s + plan.patience_s + RECONNECT_S


class Agreement:
    """The comparison of one run. ``more`` yields the differences that only the workload can see."""

    def __init__(
        self, hosts: Sequence[Host], backend: Backend, more: Callable[[Host, Queues], Iterable[Difference]]
    ) -> None:
        self.environment = environment = hosts[0].environment
        self.verdict = environment.agreement
        self._hosts, self._backend, self._more = hosts, backend, more
        self._prompt_s = prompt_s(environment.plan, backend)
        self._settle_s = settle_s(environment.plan)
        self._since: dict[Difference, float] = {}

    def _turns(self, address: str) -> int:
        """Return how often a lock has been acquired so far."""
        return sum(event["what"] == "own" and event["key"] == address for event in self.environment.events)

    def probe(self) -> float:
        """Compare now. Return the time at which the first difference would become a violation."""
        now, disturbed_until = self.environment.scheduler.now, self.environment.disturbed_until
        before, self._since = self._since, {}
        if now < disturbed_until:
            return NEVER_S
        next_at = NEVER_S
        for difference in self._differences():
            since = self._since[difference] = before.get(difference, now)
            over_at = max(since + self._prompt_s + difference.expires_s, disturbed_until + difference.settle_s)
            if now < over_at:
                next_at = min(next_at, over_at)
            elif all(known.kind != difference.kind for known in self.verdict.violations):
                event = {"at": now, "what": "differs", "who": difference.who, "of": difference.what, "since": since}
                self.environment.events.append(event)
                text = f"{difference.what} of {difference.who} {difference.kind}, from {since:.3f} s to {now:.3f} s"
                self.verdict.add(difference.kind, text, event)
        return next_at

    def _differences(self) -> Iterator[Difference]:
        queues = {f"{queue.kind}:{queue.name}": queue for queue in self._backend.queues()}
        live = {claim.id: claim for queue in queues.values() for claim in queue.claims if claim.remaining_s > 0}
        for host in self._hosts:
            if host.process is None or host.session.renewer.closing:
                continue
            for mine in host.session.claim_states.values():
                if mine.deadline < NEVER_S and not mine.is_over(host.clock.now()):
                    self.verdict.checked += 1
                    if kind := _differs(mine, live.get(mine.claim.id), queues.get(mine.turnstile.address)):
                        # A holder needs no signal and no reply: its lease ends unless a renewal confirms it.
                        within_s = mine.claim.ttl_s + self._prompt_s if mine.admitted else self._settle_s
                        is_free = kind == FITS and mine.turnstile.capacity == 1
                        turn = self._turns(mine.turnstile.address) if is_free else 0
                        yield Difference(kind, host.name, mine.claim.id, within_s, turn)
            yield from self._forgotten(host, self._touched(queues, live))
            yield from self._more(host, queues)

    def _touched(self, queues: Queues, live: Mapping[str, ClaimView]) -> Iterable[ClaimView]:
        """Return the ``live`` claims that must expire in time. After a step back, that needs a waiter's requests."""
        if not self.environment.plan.has("step back"):
            return live.values()
        kept = {id for host in self._hosts if host.process is not None for id in host.session.claim_states}
        queued = [queue.claims for queue in queues.values()]
        waited = [claims for claims in queued if any(not claim.admitted and claim.id in kept for claim in claims)]
        return [claim for claims in waited for claim in claims if claim.id in live]

    def _forgotten(self, host: Host, claims: Iterable[ClaimView]) -> Iterator[Difference]:
        """Yield the claims that a live client made and neither keeps nor passed on, unless they are about to expire."""
        prefix, kept = f"{host.runtime.inbox}.", host.session.claim_states
        # An engine learns of a step back from a waiter's request, and only then counts the TTL anew.
        expires_s = self.environment.plan.ttl_s * self.environment.plan.has("step back")
        for claim in claims:
            is_forgotten = claim.id.startswith(prefix) and claim.id not in kept and claim.id not in host.session.let_go
            if is_forgotten and claim.remaining_s > self.environment.plan.ttl_s / 5:
                kind = "has ended, but the engine keeps it"
                yield Difference(kind, host.name, claim.id, self._settle_s, expires_s=expires_s)


def _differs(mine: ClaimState, theirs: ClaimView | None, queue: Snapshot | None) -> str:
    """Return how the engine's view of a claim differs from its client's, or an empty string."""
    if theirs is None or queue is None:
        return f"{'holds' if mine.admitted else 'waits'}, but the engine does not know it"
    if mine.admitted:
        if not theirs.admitted:
            return "holds, but the engine says that it waits"
        return "holds, but the engine has another token" if theirs.token != mine.token else ""
    if theirs.admitted:
        return "sleeps past its turn"
    ahead = [claim for claim in queue.claims[: queue.claims.index(theirs)] if claim.remaining_s > 0]
    load = sum(claim.weight for claim in ahead)
    if all(claim.admitted for claim in ahead) and load + theirs.weight <= mine.turnstile.capacity:
        return FITS
    return ""


def check_acquired(host: Host, claim_state: ClaimState) -> None:
    """Check that the lease which an acquisition has just returned has not ended."""
    verdict = host.environment.agreement
    verdict.checked += 1
    if claim_state.ended or claim_state.is_over(host.clock.now()):
        verdict.add("ended lease", f"{host.name} acquired {claim_state.turnstile.address} with a lease that had ended")
