"""The simulator finds bugs in the document engine: each planted one fails one of the first seeds."""

import contextlib
from collections.abc import Callable, Iterable
from typing import Any

import pytest

from holdfast.core import rate_limit
from holdfast.core.locks import lease as leases
from holdfast.core.renewal.releases import BackgroundReleases
from holdfast.engines.common.claim_index import ClaimIndex
from holdfast.engines.common.queue_change import QueueChange
from holdfast.engines.document import anchors, client, contents, stamps, timing
from holdfast.engines.document.observed_queues import ObservedQueues
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.engines.document.token_floor import TokenFloor
from holdfast.errors import RateLimited
from holdfast.model import NEVER_S
from simulator import scheduler
from simulator.backends import documents
from simulator.backends.documents import features_of, machines_of
from simulator.backends.documents_server import Features
from simulator.host import Host
from simulator.plan import Plan
from simulator.protocols import plan_of
from simulator.simulation import run
from simulator.workloads.rate_limits import RateLimit

SEEDS = 20_000
"""Of these seeds, only those run that have what a bug needs."""


def trusts_clones(patch: pytest.MonkeyPatch) -> None:
    """Machines with one id are taken to have one clock."""
    reading = timing.Timing.reading
    patch.setattr(timing.Timing, "reading", lambda self: reading(self)._replace(clock=self._machine))


def ends_early(patch: pytest.MonkeyPatch) -> None:
    """An observer waits for half a lease only."""
    patch.setattr(contents, "DRIFT_SHARE", -0.5)


def trusts_a_rough_time(patch: pytest.MonkeyPatch) -> None:
    """The servers of a store are taken to have one clock."""
    patch.setattr(timing, "SKEW_S", 1.0)


def only_watches(patch: pytest.MonkeyPatch) -> None:
    """A new machine has to watch a claim that is long dead."""
    patch.setattr(stamps, "end_of", lambda renewal, *_: renewal.watched_at)


def writes_blindly(patch: pytest.MonkeyPatch) -> None:
    """The store checks no versions, once it was probed."""
    write = MemoryStore.write

    def blindly(self: MemoryStore, key: str, text: str, version: Any, timeout_s: float) -> Any:
        found = self.read(key, timeout_s)
        if key.startswith("queue.") and found is not None:
            version = found.version
        return write(self, key, text, version, timeout_s)

    patch.setattr(MemoryStore, "write", blindly)


def passes_the_line(patch: pytest.MonkeyPatch) -> None:
    """Whoever came last goes first."""
    admit = QueueChange.admit

    def last_first(self: QueueChange) -> None:
        held = {id: entry for id, entry in self.claims.items() if entry.admitted}
        waiting = [item for item in self.claims.items() if item[0] not in held]
        self.claims = ClaimIndex(held | dict(waiting[::-1]))
        admit(self)

    patch.setattr(QueueChange, "admit", last_first)


def trusts_an_old_reading(patch: pytest.MonkeyPatch) -> None:
    """A lease expires by a reading of the store's clock that is older than its renewal."""
    patch.setattr(client, "needs_reading", lambda *_: False)


def only_trusts_stamps(patch: pytest.MonkeyPatch) -> None:
    """After a step back, a dead holder's lease lasts until the clock has caught up."""
    patch.setattr(stamps, "_stamp", lambda renewal, *_: renewal.stamps[0][1] if renewal.stamps else None)
    patch.setattr(contents, "DRIFT_SHARE", 1e6)


def forgets_deleted_tokens(patch: pytest.MonkeyPatch) -> None:
    """A queue is deleted without raising the floor."""
    patch.setattr(TokenFloor, "cover", lambda *_: iter(()))


def never_hastens(patch: pytest.MonkeyPatch) -> None:
    """A waiter that becomes the first is not told to ask again."""
    patch.setattr(ObservedQueues, "_hasten", lambda *_: None)


def polls_for_ever(patch: pytest.MonkeyPatch) -> None:
    """A client goes on polling for a claim that expired or was detached."""
    patch.setattr(ObservedQueues, "_is_given_up", lambda *_: False)
    patch.setattr(scheduler, "MOST_STEPS", 20_000)


def ends_with_any_anchor(patch: pytest.MonkeyPatch) -> None:
    """A member that has left or was evicted is taken to have expired."""
    end = anchors.anchor_end
    patch.setattr(anchors, "anchor_end", lambda *args: end(*args) or -NEVER_S)


def cuts_releases_off(patch: pytest.MonkeyPatch) -> None:
    """A release in the background gets no more time than a caller's, which a slow store may always exceed."""
    send = BackgroundReleases._send
    patch.setattr(BackgroundReleases, "_send", lambda self, batch, _=0.0: send(self, batch))


def evicts_a_holder(plan: Plan) -> bool:
    return plan.tame and plan.has("evict holder")


def is_tame(plan: Plan) -> bool:
    return plan.tame


def has_no_clock(plan: Plan) -> bool:
    return plan.tame and not features_of(plan).clock


def has_clones(plan: Plan) -> bool:
    return has_no_clock(plan) and machines_of(plan) == "clone"


def has_a_rough_clock(plan: Plan) -> bool:
    return plan.tame and features_of(plan).clock == timing.ROUGH


def steps_back(plan: Plan) -> bool:
    far = any(fault.kind == "step back" and -fault.size > plan.ttl_s for fault in plan.faults)
    return far and plan.tame and features_of(plan).clock == timing.EXACT


def steps_back_and_kills(plan: Plan) -> bool:
    return steps_back(plan) and plan.has("kill") and plan.ttl_s < 1 and any(one.size < -1000 for one in plan.faults)


def idles(plan: Plan) -> bool:
    return plan.idle_until > 100_000 and not features_of(plan).watches


def found(plan: Plan) -> set[str]:
    return {verdict.name for verdict in run(plan).verdicts if not verdict.ok}


def assert_is_found(plant: Callable[[pytest.MonkeyPatch], None], checker: str, plans: Iterable[Plan]) -> None:
    with pytest.MonkeyPatch.context() as patch:
        plant(patch)
        failing = next((plan for plan in plans if checker in found(plan)), None)
    assert failing is not None
    assert not found(failing), "without the bug, the same seed is fine"


@pytest.mark.parametrize(
    ("workload", "plant", "checker", "needs"),
    [
        ("lock", trusts_clones, "admission", has_clones),
        ("lock", trusts_a_rough_time, "admission", has_a_rough_clock),
        ("lock", only_watches, "newcomer", has_a_rough_clock),
        ("lock", ends_early, "admission", has_no_clock),
        ("lock", writes_blindly, "admission", is_tame),
        ("lock", passes_the_line, "fairness", is_tame),
        ("lock", trusts_an_old_reading, "admission", steps_back),
        pytest.param("lock", only_trusts_stamps, "progress", steps_back_and_kills, marks=pytest.mark.slow),
        ("semaphore", forgets_deleted_tokens, "tokens", steps_back),
        pytest.param("partitions", ends_with_any_anchor, "owners", evicts_a_holder, marks=pytest.mark.slow),
        ("detach", polls_for_ever, "run", idles),
    ],
    ids=lambda one: getattr(one, "__name__", str(one)),
)
def test_a_bug_planted_in_the_document_engine_is_found(
    workload: str,
    plant: Callable[[pytest.MonkeyPatch], None],
    checker: str,
    needs: Callable[[Plan], bool],
) -> None:
    plans = (plan_of(f"{workload}@documents", seed) for seed in range(1, SEEDS))
    assert_is_found(plant, checker, filter(needs, plans))


def test_a_release_that_starves_in_a_slow_store_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    """The bug shows only beside a caller whose enter is cut short. So a timeout of 0 counts as used up here."""
    monkeypatch.setattr(leases, "lock_deadline", leases.deadline)
    plan = plan_of("lock-uses@documents", 7184)
    assert documents.slowness_of(plan).write_s
    assert_is_found(cuts_releases_off, "agreement", [plan])


async def gives_up_before_a_permit_expires(_: RateLimit, host: Host) -> bool:
    """Three hosts call a limit of one call a minute. The first waiter gives up a second before the permit expires.

    The second waiter has only just entered. Unless it is told, it asks again at its renewal, a third of a minute later.
    That is longer than the pause between two comparisons of the checker.
    """
    calls_at, timeout_s = ((10.0, None), (67.0, 2.0), (68.0, None))[host.index]
    rules = rate_limit.rules(host.session.engine.capabilities, "x", 1, 60.0)
    await host.runtime.sleep(calls_at)
    with contextlib.suppress(RateLimited):
        await rate_limit.wait(host.session, rules, timeout_s)
    return True


@pytest.mark.parametrize("seed", range(3))
def test_a_waiter_that_is_not_told_to_ask_again_is_found(monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """The calls follow a script, since any further call would admit the waiter. No inbox brings it a signal."""
    monkeypatch.setattr(RateLimit, "round", gives_up_before_a_permit_expires)
    # A client that stays open looks at the queue some seconds after it has left, which would admit the waiter too.
    monkeypatch.setattr(RateLimit, "closes", 1.0)
    monkeypatch.setattr(documents, "FEATURES", (Features(timing.EXACT, waits=False, watches=True),))
    monkeypatch.setattr(documents, "SLOW_WRITE_S", 0.0)
    calm = plan_of("rate@documents", seed).but(
        hosts=3, tasks=1, rounds=1, ttl_s=60.0, least_ttl_s=60.0, think_s=0.0, idle_until=0.0, patience_s=5.0,
        base_s=0.001, has_slow_messages=False, tame=True, rates=(1.0,) * 4, faults=(), constants=(),
    )  # fmt: skip
    assert_is_found(never_hastens, "agreement", [calm])
