"""The lock of `holdfast run`: one holder, several, or any number, in one queue; and signals to those who wait."""

import os
import signal
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from unittest.mock import MagicMock

import pytest

import holdfast
from holdfast._commands.core_access import renewal_overdue_s
from holdfast._commands.processes import run
from holdfast._commands.processes.run_lock import MOST_HOLDERS, HeldLock, RunLock
from holdfast._runtime.threads import drive
from holdfast.errors import AcquireTimeout, Misuse, Unsupported
from holdfast.lab.servers import eventually
from holdfast.model import UNBOUNDED, Turnstile

ALONE, SHARED = 1, None


class Fleet:
    """Clients of one engine, each of which stands for a process."""

    def __init__(self, name: str) -> None:
        self.url = f"memory://{name}"
        self.clients: list[holdfast.Client] = []
        self.told: list[str] = []

    def client(self, owner: str) -> holdfast.Client:
        self.clients.append(holdfast.connect(self.url, owner=owner))
        return self.clients[-1]

    def acquire(self, owner: str, holders: int | None, timeout_s: float | None = 0.0) -> HeldLock:
        return RunLock(self.client(owner), "x", self.told.append, holders=holders).acquire(timeout_s)

    def waits(self, kind: str) -> bool:
        session = self.clients[0].session
        return len(drive(session.call(session.engine.look(Turnstile(kind, "x", UNBOUNDED)))).waiting) > 0


@pytest.fixture
def fleet(request: pytest.FixtureRequest) -> Iterator[Fleet]:
    fleet = Fleet(request.node.name)
    yield fleet
    for client in fleet.clients:
        client.close()


@pytest.mark.parametrize("holders", [1, 2, 3, 7, MOST_HOLDERS])
def test_as_many_hold_it_as_were_asked_for(fleet: Fleet, holders: int) -> None:
    held = [fleet.acquire(f"a{number}", holders) for number in range(min(holders, 8))]
    assert sorted({lock.token for lock in held}) == [lock.token for lock in held]
    if holders < 8:
        with pytest.raises(AcquireTimeout, match="lock:x was not acquired: held by a0"):
            fleet.acquire("late", holders)
        assert fleet.told == []  # it gave up at once
        held.pop().lease.release()
        fleet.acquire("next", holders)


def test_an_exclusive_run_excludes_all_others_and_is_excluded_by_each(fleet: Fleet) -> None:
    alone = fleet.acquire("a", ALONE)
    for holders in (ALONE, 5, SHARED):
        with pytest.raises(AcquireTimeout, match=r"held by a$"):
            fleet.acquire("b", holders)
    alone.lease.release()
    for holders in (5, SHARED):
        other = fleet.acquire("c", holders)
        with pytest.raises(AcquireTimeout, match=r"held by c$"):
            fleet.acquire("d", ALONE)
        fleet.acquire("e", SHARED).lease.release()
        other.lease.release()
    assert fleet.acquire("f", ALONE).token > alone.token


def test_a_program_with_the_same_lock_is_alone(fleet: Fleet) -> None:
    with fleet.client("program").lock("x"):
        for holders in (ALONE, 5, SHARED):
            with pytest.raises(AcquireTimeout, match="held by program"):
                fleet.acquire("b", holders)


def test_no_run_overtakes_an_exclusive_run_that_waits(fleet: Fleet) -> None:
    reader = fleet.acquire("reader", SHARED)
    with ThreadPoolExecutor() as threads:
        writer = threads.submit(fleet.acquire, "writer", ALONE, None)
        eventually(lambda: fleet.waits("shared"))
        with pytest.raises(AcquireTimeout):
            fleet.acquire("late", SHARED)
        reader.lease.release()
        writer.result(60).lease.release()
    assert fleet.told == ["waiting for lock:x, held by reader"]
    fleet.acquire("late", SHARED)


@pytest.mark.parametrize("holders", [ALONE, 2])
def test_a_run_that_loses_the_lock_while_others_share_it_queues_again(fleet: Fleet, holders: int) -> None:
    """As by `holdfast evict`."""
    others = [fleet.acquire(f"a{number}", 2) for number in range(2)]
    with ThreadPoolExecutor() as threads:
        waiter = threads.submit(fleet.acquire, "waiter", holders, None)
        eventually(lambda: fleet.waits("shared"))
        client = fleet.clients[-1]
        (state,) = [one for one in client.session.claim_states.values() if one.turnstile.kind == "lock"]
        before = state.token
        client.session.registry.lose(state, "evicted")
        session = fleet.clients[0].session
        drive(session.call(session.engine.leave(state.turnstile, state.claim.id, True)))
        for other in others:
            other.lease.release()
        assert waiter.result(60).token > before


def test_a_number_of_holders_that_makes_no_sense_is_refused(fleet: Fleet, quorum_client: holdfast.Client) -> None:
    for holders in (0, MOST_HOLDERS + 1):
        with pytest.raises(Misuse):
            fleet.acquire("a", holders)
    with pytest.raises(Unsupported, match="one holder at a time"):
        RunLock(quorum_client, "x", print, holders=2)


@pytest.fixture
def quorum_client() -> Iterator[holdfast.Client]:
    """On servers that nobody asks."""
    with holdfast.connect("redis+quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3") as client:
        yield client


def test_a_second_signal_ends_a_wait_that_cannot_be_left(monkeypatch: pytest.MonkeyPatch) -> None:
    """The engine may not answer. At first another signal must not keep this process from leaving the queue."""
    now, exits = [100.0], []
    monkeypatch.setattr(run, "monotonic", lambda: now[0])
    monkeypatch.setattr(os, "_exit", exits.append)
    signals = run._Signals()
    with pytest.raises(SystemExit):
        signals.handle(signal.SIGINT, None)
    signals.handle(signal.SIGINT, None)
    assert exits == []
    now[0] += run.INSIST_S
    signals.handle(signal.SIGTERM, None)
    assert exits == [128 + signal.SIGTERM]


@pytest.mark.skipif(os.name != "posix", reason="`run` needs signals")
@pytest.mark.parametrize("holders", [ALONE, SHARED])
def test_a_command_s_lease_is_renewed_after_an_eighth_of_its_ttl(
    fleet: Fleet, holders: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = fleet.client("a")
    due_in_s: list[float] = []
    supervisor = MagicMock()
    supervisor.start.return_value.is_cut_off = False
    supervisor.wait.side_effect = lambda *_: due_in_s.append(-renewal_overdue_s(client)) or 0
    monkeypatch.setattr(run, "SUPERVISOR", supervisor)
    run.run(client, "x", ["true"], fleet.told.append, holders=holders, ttl_s=8000, timeout_s=0)
    assert due_in_s == [pytest.approx(1000, abs=100)]
