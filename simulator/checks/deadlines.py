"""Checks that no client relies on a claim for longer than its engine keeps it.

A deadline that is too late gives two holders only if the holder also stalls, works on, and has a waiter behind it. This
check needs none of that: it compares the two ends directly, just after the client has set its own.

It skips a waiter whose lease Redis or PostgreSQL has cut short, since a waiter protects no work. That claim is compared
when its client begins to hold it. On Redis, two of three seeds count subscribers wrongly, so live waiters are cut too.
"""

from collections import Counter

from holdfast.lab.checkers import Verdict
from holdfast.model import NEVER_S

from ..environment import Environment
from ..host import Host
from .breaches import name_of
from .excuses import excuse

SAMPLES = 3
"""How many quick replies of each kind are followed by a comparison. Every slow one is."""

SLOW_SHARE = 0.02
"""A reply is slow after this share of the shortest TTL. The margin for drift would hide a smaller mistake."""


class Deadlines:
    """The comparisons of one run."""

    def __init__(self, environment: Environment) -> None:
        self.verdict = Verdict("deadlines")
        self._environment = environment
        self._seen: Counter[str] = Counter()
        environment.on_answer.append(self.answered)

    def answered(self, host: int, kind: str, took_s: float) -> None:
        """Compare a host's deadlines once it has used an "enter" or a "renew" reply, or has begun to "hold"."""
        environment = self._environment
        if kind not in ("enter", "renew", "hold") or host >= len(environment.hosts):
            return
        self._seen[kind] += 1
        claim_states = environment.hosts[host].session.claim_states
        may_hold_cut_lease = kind == "hold" and not environment.cut_claims.isdisjoint(claim_states)
        if self._seen[kind] <= SAMPLES or may_hold_cut_lease or took_s > SLOW_SHARE * environment.plan.least_ttl_s:
            environment.scheduler.at(environment.scheduler.now, None, self._compare, environment.hosts[host])

    def _compare(self, host: Host) -> None:
        environment, claim_states = self._environment, host.session.claim_states
        if host.process is None or not claim_states or not self.verdict.ok:
            return
        now, rate = environment.scheduler.now, min(clock.rate for clock in environment.server_clocks)
        for queue in host.backend.queues():
            for theirs in queue.claims:
                mine = claim_states.get(theirs.id)
                if mine is None or mine.validity.deadline == NEVER_S or mine.token != theirs.token:
                    continue
                if theirs.id in environment.cut_claims and not mine.admitted:  # it is compared once it holds
                    continue
                self.verdict.checked += 1
                address, relies_s = mine.turnstile.address, host.clock.true(mine.validity.deadline) - now
                kept_s = max(0.0, theirs.remaining_s / rate)
                if relies_s <= kept_s:
                    continue
                # A breach is forgotten one TTL after its end, but a longer lease stays wrong for longer. So also
                # count a breach that was still going on when the lease's request was sent.
                sent_at = host.clock.true(mine.validity.counts_from)
                stretch = [{"at": min(now, sent_at + 1.01 * environment.breaches.claim_s)}, {"at": now}]
                if excused := excuse("deadlines", stretch, name_of(address), environment.breaches):
                    environment.excused.append(excused)
                else:
                    host.note("relies", key=address, claim=theirs.id, for_s=relies_s, kept_s=kept_s)
                    text = f"{host.name} relies on {address} for {relies_s:.4f} s more, but the engine keeps it for"
                    self.verdict.add("too late", f"{text} {kept_s:.4f} s", environment.events[-1])
