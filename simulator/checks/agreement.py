"""Checks that clients and their engine agree once the faults have stopped.

The other checkers read what clients recorded, so they miss a client that is wrong for good without noticing. This one
compares each client's claims with the engine's queues while the run goes on. A difference is a violation once it has
outlasted both of its bounds:

* `prompt_s` since it was first seen, which is some round trips;
* ``settle_s`` since the last disturbance of its name (a fault, or a very slow message), which is the time that a
  client needs to find out by itself what it was not told.

For a holder, the second bound is its TTL plus the first bound.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from typing import NamedTuple

from holdfast.core import recovery
from holdfast.core.claim_state import ClaimState
from holdfast.core.eviction import EVICTIONS
from holdfast.core.locks.options import DEFAULT_TTL_S
from holdfast.engines.redis.absence import Absence
from holdfast.model import NEVER_S, ClaimView, Snapshot

from ..backends.base import Backend
from ..host import Host
from ..network import SLOW
from ..plan import Plan
from .breaches import RECONNECT_S, Assumption, name_of

PROBES = 4
"""How many times in the longest TTL the clients are compared with the engine."""

MESSAGES = 8
"""How many messages one after the other may be needed to pass on news: a signal, two calls, and a script's source."""

FITS = "fits, but is not admitted"

MARKS = (recovery.LOSS.address, recovery.ENDED.address)
"""The turnstiles in which a client leaves a claim on purpose, to tell later clients of a loss."""

type Queues = Mapping[str, Snapshot]


class Difference(NamedTuple):
    """Something about a claim or a member that the client and the engine see differently."""

    kind: str
    key: str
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
        now, breaches = self.environment.scheduler.now, self.environment.breaches
        before, self._since = self._since, {}
        for host in (host for host in self._hosts if host.process is not None):
            for address in {mine.turnstile.address for mine in host.session.claim_states.values()}:
                breaches.claimed(host.name, address)
        if all(now < breaches.disturbed_until(address) for address in self.environment.turnstiles):
            return NEVER_S
        next_at = NEVER_S
        for difference in self._differences():
            if now < (disturbed_until := breaches.disturbed_until(difference.key)):
                continue
            since = self._since[difference] = before.get(difference, now)
            late_s = difference.expires_s + self._backend.step_back_s * self._stepped_back(difference.key)
            over_at = max(since + self._prompt_s + late_s, disturbed_until + difference.settle_s)
            if now < over_at:
                next_at = min(next_at, over_at)
            elif all(known.kind != difference.kind for known in self.verdict.violations):
                self.environment.note(
                    "differs", who=difference.who, key=difference.key, claim=difference.what, since=since
                )
                event = self.environment.events[-1]
                text = f"{difference.what} of {difference.who} {difference.kind}, from {since:.3f} s to {now:.3f} s"
                self.verdict.add(difference.kind, text, event)
        return next_at

    def _differences(self) -> Iterator[Difference]:
        queues = {f"{queue.kind}:{queue.name}": queue for queue in self._backend.queues()}
        live = {claim.id: claim for queue in queues.values() for claim in queue.claims if claim.remaining_s > 0}
        for host in self._hosts:
            if host.process is None or host.session.lifecycle.closing:
                continue
            for mine in host.session.claim_states.values():
                if mine.validity.deadline < NEVER_S and not mine.is_over(host.clock.now()):
                    self.verdict.checked += 1
                    if kind := differs(mine, live.get(mine.claim.id), queues.get(mine.turnstile.address)):
                        # A holder needs no signal and no reply: its lease ends unless a renewal confirms it.
                        within_s = mine.claim.ttl_s + self._prompt_s if mine.admitted else self._settle_s
                        is_free = kind == FITS and mine.turnstile.capacity == 1
                        turn = self._turns(mine.turnstile.address) if is_free else 0
                        yield Difference(kind, mine.turnstile.address, host.name, mine.claim.id, within_s, turn)
            yield from self._forgotten(host, self._touched(queues, live))
            yield from self._more(host, queues)

    def _touched(self, queues: Queues, live: Mapping[str, ClaimView]) -> Iterator[tuple[str, ClaimView]]:
        """Yield the ``live`` claims that must expire in time. After a step back, that needs a waiter's requests."""
        kept = {id for host in self._hosts if host.process is not None for id in host.session.claim_states}
        for address, queue in queues.items():
            is_waited_for = any(not claim.admitted and claim.id in kept for claim in queue.claims)
            if is_waited_for or not self._stepped_back(address):
                yield from ((address, claim) for claim in queue.claims if claim.id in live)

    def _stepped_back(self, address: str) -> bool:
        now = self.environment.scheduler.now
        return self.environment.breaches.covering((Assumption.NO_STEP_BACK,), name_of(address), now) is not None

    def _forgotten(self, host: Host, claims: Iterable[tuple[str, ClaimView]]) -> Iterator[Difference]:
        """Yield the claims that a live client made and neither keeps nor passed on, unless they are about to expire."""
        prefixes = (f"{host.runtime.inbox}.", f"{host.runtime.inbox}{Absence.ID_MARK}.")
        kept = host.session.claim_states
        for address, claim in claims:
            is_forgotten = (
                claim.id.startswith(prefixes) and claim.id not in kept and claim.id not in host.session.let_go
            )
            if is_forgotten and address not in MARKS and claim.remaining_s > self.environment.plan.ttl_s / 5:
                kind = "has ended, but the engine keeps it"
                # An engine learns of a step back from a waiter's request, and only then counts the TTL anew.
                expires_s = self.environment.plan.ttl_s * self._stepped_back(address)
                expires_s += DEFAULT_TTL_S * self._is_unrepeated_request(host, address)
                yield Difference(kind, address, host.name, claim.id, self._settle_s, expires_s=expires_s)

    def _is_unrepeated_request(self, host: Host, address: str) -> bool:
        """Return whether a failover that ``host`` has not heard of may have lost its release of an eviction's request.

        Only these requests have a TTL that is not the plan's, and so outlast the bound of the check.
        """
        if name_of(address) != EVICTIONS.name or self._backend.knows_primary(host.runtime.inbox):
            return False
        now, breaches = self.environment.scheduler.now, self.environment.breaches
        return breaches.covering((Assumption.ONE_PRIMARY,), EVICTIONS.name, now, since=now - DEFAULT_TTL_S) is not None


def differs(mine: ClaimState, theirs: ClaimView | None, queue: Snapshot | None) -> str:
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
