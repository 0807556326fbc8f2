"""Slow callbacks of partitions delay no other partition, and no partition has two owners. In real time."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast import LeaseLost, Misuse, StaleToken, aio, sync
from holdfast._runtime.threads import drive
from holdfast.core.partitions import callbacks
from holdfast.core.partitions import share as shares
from holdfast.core.partitions.held import HeldPartition
from holdfast.core.partitions.membership import MemberInfo, member_turnstile, partition_turnstile
from holdfast.core.partitions.share import ShareBase
from holdfast.engines.memory import MemoryEngine
from holdfast.model import Claim, Signal
from tests.support.apis import Api, go
from tests.support.lease_lives import ended
from tests.support.ledger import Ledger, is_even, listed, moving, owners_of, until
from tests.support.scripted import Runtime, unavailable

COUNT = 32


@pytest.fixture(params=["sync", "aio"])
def api(request: pytest.FixtureRequest) -> Api:
    return Api(request.param)


@pytest.fixture
def ledger() -> Iterator[Ledger]:
    made = Ledger()
    yield made
    assert made.wrong == []


class Gate:
    """A callback that does not return before it may."""

    def __init__(self, api: Api, *blocked: int) -> None:
        self.blocked = set(blocked)
        self.inside: list[int] = []
        self.most = 0
        self._lock = threading.Lock()
        self.callback: Any = self._blocks if api.name == "sync" else self._awaits

    def _enters(self, partition: int) -> None:
        with self._lock:
            self.inside.append(partition)
            self.most = max(self.most, len(self.inside))

    def _blocks(self, partition: int, lease: Any = None) -> None:
        self._enters(partition)
        while partition in self.blocked:
            time.sleep(0.002)
        self.inside.remove(partition)

    async def _awaits(self, partition: int, lease: Any = None) -> None:
        self._enters(partition)
        await until(lambda: partition not in self.blocked)
        self.inside.remove(partition)


class Clients:
    """Several on one memory engine, in real time."""

    def __init__(self, api: Api) -> None:
        self.api = api
        self.engine = MemoryEngine()
        self.made: list[Any] = []

    def new(self) -> Any:
        self.made.append(sync.Client(self.engine) if self.api.name == "sync" else aio.Client(self.engine))
        return self.made[-1]

    def claims(self, partition: int, client: Any = None) -> list[str]:
        """The claims on a partition, all or one client's."""
        with self.engine.lock:
            queue = self.engine.queues.get(partition_turnstile("p", partition).address)
            found = [*queue.claims] if queue is not None else []
        return [id for id in found if client is None or id.startswith(client.session.runtime.inbox)]

    async def in_background(self, call: Callable[[], Any]) -> asyncio.Task[Any]:
        if self.api.name == "sync":
            return asyncio.create_task(asyncio.to_thread(call))
        return asyncio.create_task(call())

    def run(self, scenario: Callable[[Clients], Any]) -> None:
        async def main() -> None:
            try:
                await scenario(self)
            finally:
                for client in self.made:
                    await go(client.close() if self.api.name == "sync" else client.aclose())

        self.api.run_main(main())


@pytest.fixture
def clients(api: Api) -> Clients:
    return Clients(api)


def test_an_on_revoked_that_takes_long_holds_up_no_other_partition(clients: Clients, ledger: Ledger) -> None:
    async def scenario(clients: Clients) -> None:
        hf, other = clients.new(), clients.new()
        gate = Gate(clients.api, *range(COUNT))
        first = await go(hf.partitions("p", COUNT).join(**ledger.callbacks("first", gate.callback)))
        await until(lambda: len(first.owned) == COUNT)
        second = await go(other.partitions("p", COUNT).join(**ledger.callbacks("second")))
        its = moving(first, second, COUNT)
        await until(lambda: set(gate.inside) == its)
        assert not second.owned, "it is handed over when on_revoked returns"
        assert set(listed(first)) == set(range(COUNT))
        slow = min(its)
        gate.blocked = {slow}
        await until(lambda: set(listed(second)) == its - {slow})
        assert slow in first.owned
        assert first.owned[slow].state == "HELD"
        gate.blocked.clear()
        await until(lambda: set(listed(second)) == its)
        assert slow not in first.owned

    clients.run(scenario)


def test_the_end_of_transfers_is_not_recorded_for_a_later_assignment(clients: Clients, ledger: Ledger) -> None:
    async def scenario(clients: Clients) -> None:
        hf, other = clients.new(), clients.new()
        gate = Gate(clients.api, *range(COUNT))
        first = await go(hf.partitions("p", COUNT).join(**ledger.callbacks("first", gate.callback)))
        await until(lambda: len(first.owned) == COUNT)
        second = await go(other.partitions("p", COUNT).join(**ledger.callbacks("second")))
        await until(lambda: gate.inside)
        await go(other.partitions("p", COUNT).rebalance())
        gate.blocked.clear()
        await until(lambda: len(second.owned) == COUNT // 2)
        await asyncio.sleep(0.5)  # for who would follow on: from 0.05 s on, and again after half as long as it took
        last = (await go(hf.partitions("p", COUNT).assignment())).history[-1]
        assert last.why == "rebalance() was called"
        assert [step.what for step in last.steps] == ["noticed", "assigned"]

    clients.run(scenario)


def test_a_partition_that_is_wanted_again_while_it_leaves_goes_and_comes_back(clients: Clients, ledger: Ledger) -> None:
    async def scenario(clients: Clients) -> None:
        hf, other = clients.new(), clients.new()
        gate = Gate(clients.api, *range(8))
        first = await go(hf.partitions("p", 8).join(**ledger.callbacks("first", gate.callback)))
        await until(lambda: len(first.owned) == 8)
        second = await go(other.partitions("p", 8).join())
        leaving, tokens = moving(first, second, 8), {p: lease.token for p, lease in listed(first).items()}
        await until(lambda: set(gate.inside) == leaving)
        await until(lambda: all(clients.claims(p, other) for p in leaving))
        await go(second.leave())
        await until(lambda: not any(clients.claims(p, other) for p in leaving))
        for _ in range(20):
            await asyncio.sleep(0.005)
            assert all(len(clients.claims(p)) == 1 for p in range(8)), "nothing enters while it is on its way out"
        assert set(gate.inside) == leaving
        gate.blocked.clear()
        await until(lambda: {p for p, lease in listed(first).items() if lease.token > tokens[p]} == leaving)
        assert set(listed(first)) == set(range(8))
        assert ledger.alternates("first")

    clients.run(scenario)


def test_a_lost_partition_is_not_entered_again_before_its_callback_returned(clients: Clients, ledger: Ledger) -> None:
    async def scenario(clients: Clients) -> None:
        hf = clients.new()
        gate = Gate(clients.api, *range(4))
        share = await go(hf.partitions("p", 4).join(**ledger.callbacks("first", gate.callback)))
        await until(lambda: len(share.owned) == 4)
        before = listed(share)
        lost = before[2]
        take_away(clients.engine, lost)
        await until(lambda: gate.inside == [2])
        assert lost.state == "LOST"
        for _ in range(20):
            await asyncio.sleep(0.005)
            assert clients.claims(2) == []
        take_away(clients.engine, before[3])  # nor does one hold up another
        await until(lambda: sorted(gate.inside) == [2, 3])
        gate.blocked.clear()
        await until(lambda: all(share.owned.get(p, lost).token > before[p].token for p in (2, 3)))
        assert [p for p in range(4) if share.owned[p] is before[p]] == [0, 1]
        assert ledger.alternates("first")

    clients.run(scenario)


def test_a_partition_that_is_lost_while_it_is_handed_over_is_revoked_once(clients: Clients, ledger: Ledger) -> None:
    async def scenario(clients: Clients) -> None:
        hf, other = clients.new(), clients.new()
        gate = Gate(clients.api, *range(8))
        first = await go(hf.partitions("p", 8).join(**ledger.callbacks("first", gate.callback)))
        await until(lambda: len(first.owned) == 8)
        second = await go(other.partitions("p", 8).join(**ledger.callbacks("second")))
        leaving = moving(first, second, 8)
        await until(lambda: set(gate.inside) == leaving)
        for partition in leaving:
            take_away(clients.engine, first.owned[partition])
        await until(lambda: set(listed(second)) == leaving)  # the engine has it so: the first one's lease is over
        gate.blocked.clear()
        await until(lambda: set(listed(first)) == set(range(8)) - leaving)
        assert ledger.alternates("first")

    clients.run(scenario)


def take_away(engine: MemoryEngine, lease: Any) -> None:
    """Its holder hears that it is over, and so it is at the engine."""
    session, claim_state = lease._session, lease._claim_state
    session.registry.lose(claim_state, "taken away")
    engine.blocking_link().call(engine.leave(claim_state.turnstile, claim_state.claim.id, True), 1.0)


def test_a_leaving_member_that_takes_long_holds_up_no_other_partition_and_others_to_its_count(
    clients: Clients, ledger: Ledger
) -> None:
    async def scenario(clients: Clients) -> None:
        hf, other = clients.new(), clients.new()
        gate = Gate(clients.api, 5)
        first = await go(hf.partitions("p", 8).join(**ledger.callbacks("first", gate.callback)))
        await until(lambda: len(first.owned) == 8)
        leaving = await clients.in_background(first.leave)
        await until(lambda: gate.inside == [5])
        await until(lambda: set(listed(first)) == {5})
        async with asyncio.timeout(30):  # it retires only after it has released the other partitions
            while await go(other.partitions("p", 8).members()):  # noqa: ASYNC110
                await asyncio.sleep(0.005)
        with pytest.raises(Misuse, match="same count"):
            await go(other.partitions("p", 9).join())
        second = await go(other.partitions("p", 8).join(**ledger.callbacks("second")))
        await until(lambda: set(listed(second)) == set(range(8)) - {5})
        assert not leaving.done()
        gate.blocked.clear()
        await leaving
        await until(lambda: set(listed(second)) == set(range(8)))
        await go(second.leave())
        assert not clients.engine.queues

    clients.run(scenario)


@pytest.mark.parametrize("callback", ["on_assigned", "on_revoked"])
def test_closing_ends_a_leave_that_a_callback_keeps_from_ending(clients: Clients, callback: str) -> None:
    async def scenario(clients: Clients) -> None:
        hf = clients.new()
        gate = Gate(clients.api, 0)
        share = await go(hf.partitions("p", 1).join(**{callback: gate.callback}))
        await until(lambda: len(share.owned) == 1)
        leaving = await clients.in_background(share.leave)
        await until(lambda: gate.inside == [0])
        await go(hf.close() if clients.api.name == "sync" else hf.aclose())
        await asyncio.wait_for(leaving, 60)
        left_to_expire = [*clients.engine.queues]
        gate.blocked.clear()
        assert left_to_expire == ["partition:p/0"]

    clients.run(scenario)


def test_a_bounded_number_is_handed_over_at_once(clients: Clients, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(callbacks, "MAX_RUNNING", 3)
    monkeypatch.setattr(callbacks, "SLOW_S", 60.0)

    async def scenario(clients: Clients) -> None:
        hf, other = clients.new(), clients.new()
        gate = Gate(clients.api, *range(COUNT))
        first = await go(hf.partitions("p", COUNT).join(on_revoked=gate.callback))
        await until(lambda: len(first.owned) == COUNT)
        second = await go(other.partitions("p", COUNT).join())
        await until(lambda: len(gate.inside) == 3)
        gate.blocked.clear()
        await until(lambda: is_even(owners_of([first, second]), [first, second], COUNT))
        await go(first.leave())
        await until(lambda: len(second.owned) == COUNT)
        assert gate.most == 3

    clients.run(scenario)


def test_hanging_callbacks_do_not_block_those_of_other_partitions(
    clients: Clients, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(callbacks, "MAX_RUNNING", 3)
    monkeypatch.setattr(callbacks, "SLOW_S", 0.02)

    async def scenario(clients: Clients) -> None:
        gate = Gate(clients.api, *range(8))
        share = await go(clients.new().partitions("p", 8).join(on_assigned=gate.callback))
        await until(lambda: len(gate.inside) == 8)
        gate.blocked.clear()
        await go(share.leave())

    clients.run(scenario)


def test_the_name_of_a_member_that_died_is_waited_for(clients: Clients) -> None:
    async def scenario(clients: Clients) -> None:
        hf, other = clients.new(), clients.new()
        died = await go(hf.partitions("p", 4, ttl_s=0.5).join(name="w"))
        await until(lambda: len(died.owned) == 4)
        hf.session.abandon("it died")
        again = await go(other.partitions("p", 4).join(name="w"))
        await until(lambda: len(again.owned) == 4)
        assert [member.name for member in await go(other.partitions("p", 4).members())] == ["w"]

    clients.run(scenario)


@pytest.mark.parametrize("callback", ["on_assigned", "on_revoked"])
def test_a_revoked_partition_ends_the_loops_of_its_worker_who_can_still_save(clients: Clients, callback: str) -> None:
    async def scenario(clients: Clients) -> None:
        gate = Gate(clients.api, 1)
        first = await go(clients.new().partitions("p", 2).join(**{callback: gate.callback}))
        await until(lambda: len(first.owned) == 2 and (gate.inside == [1] or callback == "on_revoked"))
        lease = first.owned[1]
        assert lease.is_held
        waiting = await clients.in_background(lease.wait_lost)
        second = await go(clients.new().partitions("p", 2).join())
        await until(waiting.done)
        assert waiting.result()
        assert not lease.is_held
        assert first.owned[0].is_held
        lease.ensure_held()
        await go(lease.save(b"last batch"))
        assert not second.owned
        gate.blocked.clear()
        await until(lambda: 1 in second.owned)
        assert await go(second.owned[1].load()) == b"last batch"
        assert await go(lease.wait_lost())

    clients.run(scenario)


def test_a_reader_of_events_that_loops_on_its_lease_comes_to_read_the_revocation(clients: Clients) -> None:
    async def scenario(clients: Clients) -> None:
        first = await go(clients.new().partitions("p", 1).join())
        events = first.events()
        read = (lambda: next(events)) if clients.api.name == "sync" else (lambda: anext(events))
        lease = (await go(read())).lease
        await go(lease.decline())
        await until(lambda: not lease.is_held)
        assert (await go(read())).kind == "REVOKED"
        await go(lease.save(b"last batch"))

    clients.run(scenario)


def test_a_partition_that_its_owner_releases_does_not_count_as_lost(clients: Clients) -> None:
    async def scenario(clients: Clients) -> None:
        revoked: list[int] = []
        share = await go(clients.new().partitions("p", 1).join(on_revoked=revoked.append))
        await until(lambda: bool(share.owned))
        lease = share.owned[0]
        await go(lease.release())
        await until(lambda: bool(revoked))
        assert not await go(lease.wait_lost())

    clients.run(scenario)


@pytest.mark.parametrize("leaves", [True, False], ids=["after leave", "without leave"])
@pytest.mark.parametrize("callback", ["on_assigned", "on_revoked"])
def test_a_client_that_closes_knows_of_the_work_on_an_unfinished_partition(
    clients: Clients, monkeypatch: pytest.MonkeyPatch, callback: str, leaves: bool
) -> None:
    monkeypatch.setattr(shares, "LEAVE_S", 0.05)

    async def scenario(clients: Clients) -> None:
        hf = clients.new()
        gate = Gate(clients.api, 0)
        share = await go(hf.partitions("p", 1).join(**{callback: gate.callback}))
        await until(lambda: bool(share.owned) and (gate.inside == [0] or callback == "on_revoked"))
        lease = share.owned[0]
        if leaves:
            await go(share.leave())
        assert lease.state == "HELD"
        await go(hf.close() if clients.api.name == "sync" else hf.aclose())
        gate.blocked.clear()
        assert lease.state == "LOST"

    clients.run(scenario)


@pytest.mark.parametrize("callback", ["on_assigned", "on_revoked"])
def test_a_callback_that_never_returns_keeps_its_partition_for_a_bounded_time(
    clients: Clients, callback: str, caplog: pytest.LogCaptureFixture
) -> None:
    async def scenario(clients: Clients) -> None:
        hf, other = clients.new(), clients.new()
        gate = Gate(clients.api, 3)
        first = await go(hf.partitions("p", 4).join(revoke_timeout_s=0.3, **{callback: gate.callback}))
        await until(lambda: len(first.owned) == 4)
        lease = first.owned[3]
        second = await go(other.partitions("p", 4).join())
        await until(lambda: set(listed(second)) == {2, 3})
        assert gate.inside == [3]
        with pytest.raises((LeaseLost, StaleToken)):
            await go(lease.save(b"late"))
        gate.blocked.clear()
        await until(lambda: gate.inside == [])
        await go(second.leave())
        await until(lambda: len(first.owned) == 4)

    with caplog.at_level("ERROR", "holdfast.partitions"):
        clients.run(scenario)
    told = "partition 3 of p is handed over to its next owner by force, because the application did not give it up"
    assert any(told in line for line in caplog.messages)


def test_a_member_that_leaves_does_not_sleep_past_its_revoke_timeout(
    clients: Clients, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(clients: Clients) -> None:
        hf = clients.new()
        gate = Gate(clients.api, 0)
        share = await go(hf.partitions("p", 1).join(revoke_timeout_s=0.3, on_assigned=gate.callback))
        await until(lambda: gate.inside == [0])
        protocol = share._share
        (held,) = protocol._held.values()
        runtime_class = type(hf.session.runtime)
        wait_signal = runtime_class.wait_signal
        overslept_s = []

        def watched(runtime: Any, mailbox: Any, wake_at: float) -> Any:
            if mailbox is protocol._mailbox and protocol._held and wake_at > held.release_by:
                overslept_s.append(wake_at - held.release_by)
            return wait_signal(runtime, mailbox, wake_at)

        monkeypatch.setattr(runtime_class, "wait_signal", watched)
        await go(share.leave())
        gate.blocked.clear()
        assert overslept_s == []

    clients.run(scenario)


@pytest.mark.parametrize("then", ["it stays away", "it comes back", "the member leaves"])
def test_on_revoked_follows_an_on_assigned_that_outlasts_the_timeout(clients: Clients, then: str) -> None:
    async def scenario(clients: Clients) -> None:
        gate = Gate(clients.api, 1)
        calls: list[tuple[str, bool]] = []  # each callback of partition 1, and whether another was running

        def note(name: str, partition: int) -> None:
            if partition == 1:
                calls.append((name, 1 in gate.inside))

        def on_assigned(partition: int, lease: Any) -> Any:
            note("assigned", partition)
            return gate.callback(partition)

        partitions = clients.new().partitions("p", 2)
        first = await go(partitions.join(b"", on_assigned, lambda p: note("revoked", p), revoke_timeout_s=0.1))
        await until(lambda: gate.inside == [1])
        second = await go(clients.new().partitions("p", 2).join())
        await until(lambda: 1 in second.owned)
        expected = [("assigned", False), ("revoked", False)]
        if then == "it comes back":
            await go(second.leave())
            await until(lambda: 1 in first.owned)
            expected.append(("assigned", False))
        elif then == "the member leaves":
            await go(first.leave())
        gate.blocked.clear()
        await until(lambda: len(calls) >= len(expected))
        assert calls == expected

    clients.run(scenario)


def test_a_partition_that_is_lost_before_its_on_assigned_began_gets_no_callback(
    clients: Clients, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(callbacks, "MAX_RUNNING", 1)
    monkeypatch.setattr(callbacks, "SLOW_S", 600.0)

    async def scenario(clients: Clients) -> None:
        gate = Gate(clients.api, 0)
        leases: list[Any] = []
        revoked: list[int] = []

        def on_assigned(partition: int, lease: Any) -> Any:
            leases.append(lease)
            return gate.callback(partition)

        share = await go(clients.new().partitions("p", 2).join(b"", on_assigned, revoked.append))
        await until(lambda: len(share.owned) == 2)
        take_away(clients.engine, share.owned[1])
        gate.blocked.clear()
        await until(lambda: len(leases) >= 2)
        assert [lease.state for lease in leases] == ["HELD", "HELD"]
        assert revoked == []

    clients.run(scenario)


# -- the protocol alone


class Alone:
    """The protocol of one member of one partition, which another holds at first."""

    def __init__(self) -> None:
        self.runtime = Runtime()
        self.guard = partition_turnstile("p", 0)
        self.assigned: list[Any] = []
        turnstile = member_turnstile(self.runtime.engine.capabilities, "p", 1, 15.0)
        self.share = ShareBase[Any](
            self.runtime.session,
            turnstile,
            15.0,
            MemberInfo("", 1, "", 0.0, b""),
            lambda share, partition, claim_state: claim_state,
            self._assigned,
            self._revoked,
        )
        self.runtime.ask(self.runtime.engine.enter(self.guard, Claim("other", 1, 600.0), False))

    def _assigned(self, partition: int, claim_state: Any) -> None:
        assert not claim_state.ended
        self.assigned.append(claim_state)

    def _revoked(self, partition: int) -> None:
        raise AssertionError("nothing is lost or handed over before the end")

    def holder_goes(self) -> None:
        self.runtime.ask(self.runtime.engine.leave(self.guard, "other", False))

    def run(self, seconds: float) -> None:
        """Its background part, for so long; it ends owning the partition."""
        self.runtime.at(seconds, self._end)
        drive(self.share.start())
        for _ in ("the member's loop", "that of its callbacks"):
            self.runtime._background.pop().close()
        self.runtime.spawn = lambda protocol, *_: drive(protocol)  # type: ignore[method-assign]
        drive(self.share._run())
        assert not self.runtime.engine.queues
        ended(self.runtime.events)
        self.runtime.close()

    def _end(self) -> None:
        assert set(listed(self.share)) == {0}
        self.share._callbacks._on_revoked = None
        self.share._stopping = True
        self.share._mailbox.post(Signal("nudge"))


def test_a_renewal_that_fails_in_the_middle_does_not_end_the_share() -> None:
    """It is admitted with little of its lease left, and cannot be renewed for a while."""
    alone = Alone()
    runtime = alone.runtime
    runtime.at(11.0, lambda: runtime.answers.update(renew=[unavailable] * 40))
    runtime.at(11.0, alone.holder_goes)
    runtime.at(17.0, runtime.answers.clear)
    runtime.renewer_at(*range(17, 60))
    alone.run(60.0)
    assert "renew" in runtime.ops()
    assert len(alone.assigned) == 1


def test_a_partition_lost_at_its_admission_is_claimed_again_and_not_assigned() -> None:
    """Evicted, and the renewer hears of it before the share hears that it was admitted."""
    alone = Alone()
    runtime = alone.runtime

    def evicted() -> None:
        alone.holder_goes()
        ((_, claim_state),) = alone.share._entering.values()
        runtime.ask(runtime.engine.leave(alone.guard, claim_state.claim.id, True))
        runtime.session.registry.lose(claim_state, "evicted")

    runtime.at(1.0, evicted)
    runtime.renewer_at(*range(5, 20, 5))
    alone.run(20.0)
    assert len(alone.assigned) == 1


@pytest.mark.parametrize("has_callbacks", [True, False], ids=["callbacks", "events"])
def test_a_lease_may_end_just_before_its_partition_is_added(stage, has_callbacks: bool) -> None:
    told = []
    tell = (lambda *arguments: told.append(arguments)) if has_callbacks else None
    member = callbacks.PartitionCallbacks(SimpleNamespace(runtime=stage), "p", tell, tell, wake=lambda: None)
    revoker = stage.start(member.run())
    held = HeldPartition(6, stage.hold(), None, member.note_end)
    held.claim_state.watchers.append(held)
    stage.release(held.claim_state)
    stage.until(1)  # the revoker hears of the end first
    member.add(held)
    member.close()
    assert stage.finish(revoker).error is None
    assert (held.phase, told) == ("done", [])
