"""The simulator finds bugs in the SQLite engine: each planted one fails a seed that passes without it."""

from collections.abc import Callable, Iterator
from typing import NamedTuple

import pytest

from holdfast.engines.sqlite.claims import ClaimsTransaction
from holdfast.engines.sqlite.listener import SignalListener
from holdfast.engines.sqlite.turnstile import TurnstileTransaction
from simulator.backends.sqlite_machine import Machine
from simulator.faults import Fault
from simulator.plan import Plan
from simulator.protocols import plan_of
from simulator.simulation import run
from tests.support.planting import rewrite

SEEDS = 3000
KILLS = ("kill", "kill in a write", "kill before signals")


def sweeps_one_batch(patch: pytest.MonkeyPatch) -> None:
    """An operation removes a batch of expired claims, and counts the others as alive."""
    rewrite(patch, ClaimsTransaction, "_sweep", "AND ends <= ?", "AND ends <= ? LIMIT 1")


def looks_at_one_batch(patch: pytest.MonkeyPatch) -> None:
    """A look checks only the processes at the front of the queue."""
    rewrite(
        patch,
        TurnstileTransaction,
        "look",
        "stored, self._processes_in(address)",
        "stored, self._processes_in(address)[:1]",
    )


def watches_one_batch(patch: pytest.MonkeyPatch) -> None:
    """A waiter watches only the processes at the front of the queue."""
    rewrite(patch, ClaimsTransaction, "_processes_ahead", "CHECKED_AHEAD + 1", "CHECKED_AHEAD")


def overlooks_a_dead_waiter(patch: pytest.MonkeyPatch) -> None:
    """Only holders are checked for life, so a dead writer that waits keeps readers out."""
    rewrite(
        patch,
        ClaimsTransaction,
        "_status",
        "_processes_ahead(address, token)",
        "_processes_ahead(address, stored.frontier + 1)",
    )
    rewrite(patch, ClaimsTransaction, "_remove_dead_blockers", "self._first_waiting(address, stored) or ", "")


def overlooks_an_attach(patch: pytest.MonkeyPatch) -> None:
    """The waiters do not learn which process has attached the lease."""
    patch.setattr(ClaimsTransaction, "_signal_attached", lambda *_: None)


def lets_waiters_oversleep(patch: pytest.MonkeyPatch) -> None:
    """A waiter that comes to the front is not told that a holder expires soon."""
    patch.setattr(ClaimsTransaction, "_signal_check", lambda *_: None)
    rewrite(patch, ClaimsTransaction, "_check_at", "len(ahead) < CHECKED_AHEAD", "not ahead")


def ignores_an_overflow(patch: pytest.MonkeyPatch) -> None:
    """A client whose socket was full does not ask for what it has missed."""
    rewrite(patch, SignalListener, "_receive", "self._in_a_row >= FULL", "False")


def ignores_a_reboot(patch: pytest.MonkeyPatch) -> None:
    """Claims of the last boot stay, with their times on a clock that has started anew."""
    patch.setattr(Machine, "boot_id", "the only boot")


def counts_tokens(patch: pytest.MonkeyPatch) -> None:
    """Tokens come from the stored counter alone, which a power cut sets back."""
    rewrite(patch, ClaimsTransaction, "_next_token", "self.tokens_us()", "0")


class Bug(NamedTuple):
    """A planted bug, and where to search for it: among the runs with one of ``faults``, from the seed ``first`` on."""

    plant: Callable[[pytest.MonkeyPatch], None]
    workload: str
    checker: str
    faults: tuple[str, ...]
    first: int


BUGS = (
    Bug(sweeps_one_batch, "group", "ended claims", ("pause", "sleep"), 47),
    Bug(looks_at_one_batch, "group", "ended claims", KILLS, 36),
    Bug(watches_one_batch, "semaphore", "ended claims", KILLS, 99),
    Bug(overlooks_a_dead_waiter, "rwlock", "ended claims", KILLS, 1135),
    Bug(lets_waiters_oversleep, "rate", "agreement", (), 1),
    Bug(ignores_an_overflow, "crowd", "agreement", (), 3779),
    Bug(ignores_a_reboot, "lock", "progress", ("reboot", "power cut"), 17),
    Bug(counts_tokens, "lock", "tokens", ("power cut",), 51),
)


def found(plan: Plan) -> set[str]:
    return {verdict.name for verdict in run(plan).verdicts if not verdict.ok}


@pytest.mark.parametrize("bug", BUGS, ids=lambda bug: bug.plant.__name__)
def test_a_bug_planted_in_the_sqlite_engine_is_found(bug: Bug, monkeypatch: pytest.MonkeyPatch) -> None:
    plans = (plan_of(f"{bug.workload}@sqlite", seed) for seed in range(bug.first, bug.first + SEEDS))
    with monkeypatch.context() as patch:
        bug.plant(patch)
        likely = (plan for plan in plans if not bug.faults or plan.has(*bug.faults))
        failing = next((plan for plan in likely if bug.checker in found(plan)), None)
    assert failing is not None
    assert bug.checker not in found(failing), "without the bug, the same seed is fine"


def kills_after_an_attach() -> Iterator[Plan]:
    """Yield runs whose one fault kills a process just after it has attached a lease. Chance rarely does that."""
    for seed in range(1, 200):
        plan = plan_of("detach@sqlite", seed).but(faults=())
        for event in run(plan).events:
            if event["what"] == "own" and "token" not in event:
                yield plan.but(faults=(Fault(event["at"] + 1e-6, "kill", int(event["who"][1:]), plan.ttl_s),))


def test_a_waiter_that_overlooks_an_attach_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        overlooks_an_attach(patch)
        failing = next((plan for plan in kills_after_an_attach() if "ended claims" in found(plan)), None)
    assert failing is not None
    assert "ended claims" not in found(failing), "without the bug, the same run is fine"
