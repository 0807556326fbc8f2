"""Waiters on a document store wake up although many write to their inbox at once, and in time if a signal is lost."""

import pytest

from holdfast.engines.document import documents as engine
from holdfast.engines.document import observed_queues, timing
from simulator.backends import documents
from simulator.backends.documents_server import Features
from simulator.host import Host
from simulator.protocols import plan_of
from simulator.simulation import Outcome, run
from simulator.workloads.application import Application, Attempt, SimulatedClient

LOCKS, RELEASE_AT = 24, 1.0


class ReleasedTogether(Application):
    """One host releases many locks at the same moment, and another one waits for each."""

    closes = 0.0

    async def round(self, host: Host) -> bool:
        name, scheduler = str(host.memory.setdefault("names", list(range(LOCKS))).pop()), host.environment.scheduler
        await scheduler.rest(host.index * RELEASE_AT / 2)
        with Attempt(host, f"lock:{name}") as attempt:
            async with SimulatedClient(host).lock(name, ttl_s=host.plan.ttl_s) as lease:
                with attempt.holding(lease):
                    await scheduler.rest(max(0.0, RELEASE_AT - scheduler.now))
        return True


def release_together(ttl_s: float) -> Outcome:
    plan = plan_of("lock@documents", 1).but(
        hosts=2, tasks=LOCKS, rounds=1, ttl_s=ttl_s, least_ttl_s=ttl_s, think_s=0.0, idle_until=0.0, patience_s=5.0,
        base_s=0.001, has_slow_messages=False, tame=True, rates=(1.0, 1.0, 1.0), faults=(), constants=(),
    )  # fmt: skip
    return run(plan, ReleasedTogether(documents.Documents))


def latest_s(outcome: Outcome) -> float:
    """Return how long after the releases the last waiter had its lock."""
    owned = [event["at"] for event in outcome.events if event["what"] == "own" and event["who"] == "h1"]
    assert len(owned) == LOCKS
    return float(max(owned)) - RELEASE_AT


@pytest.fixture(autouse=True)
def store_with_inboxes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(documents, "FEATURES", (Features(timing.EXACT, waits=True, watches=False),))


def test_no_signal_is_lost_to_conflicts_in_an_inbox() -> None:
    outcome = release_together(15.0)
    assert outcome.violations == []
    assert latest_s(outcome) < 0.5


@pytest.mark.parametrize("ttl_s", [15.0, 120.0])
def test_a_waiter_without_its_signal_wakes_at_its_next_renewal_or_poll(
    ttl_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(engine, "send", lambda *_, **__: iter(()))
    bound_s = min(0.4 * ttl_s, documents.LONGEST_POLL * 5 * observed_queues.WAITING_S)
    assert bound_s / 2 < latest_s(release_together(ttl_s)) < bound_s
