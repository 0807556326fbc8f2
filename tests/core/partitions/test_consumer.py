"""`Share.run` calls a step for each partition, and a partition moves only between its steps."""

import asyncio
import contextlib
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost, Misuse, OutcomeUnknown, StaleToken, Unavailable, testing
from holdfast._runtime.threads import drive
from holdfast.core.partitions import consumer, membership
from holdfast.core.partitions import share as shares
from holdfast.errors import stale_token
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support.apis import Api, go
from tests.support.ledger import until

WAIT_S = 30


@pytest.fixture(params=["sync", "aio"])
def api(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Api:
    monkeypatch.setattr("holdfast.testing.tasks.REAL_S", 0.0)  # these tests need no real time for other threads
    return Api(request.param)


@pytest.fixture
def url(tmp_path: Path) -> str:
    return f"sqlite:///{tmp_path}/engine.db"


@pytest.fixture
def hf(url: str) -> Iterator[holdfast.Client]:
    with holdfast.connect(url) as client:
        yield client


@contextlib.contextmanager
def running(share: Any, step: Callable[[Any], object]) -> Iterator[Future[None]]:
    with ThreadPoolExecutor(1) as pool:
        try:
            yield pool.submit(share.run, step)
        finally:
            share.stop()


class PausedStep:
    """A step whose first call waits until the test lets it save."""

    def __init__(self) -> None:
        self.leases: list[Any] = []
        self.may_end = threading.Event()

    def __call__(self, lease: Any) -> None:
        self.leases.append(lease)
        assert self.may_end.wait(WAIT_S)
        lease.save(b"finished")


def consume(api: Api, count: int, step: Callable[[Any, Any, float], object]) -> None:
    """Run ``step(share, lease, now)`` in virtual time, as the only member."""

    async def scenario(hf: Any) -> None:
        share = await go(hf.partitions("log", count).join())
        while len(share.owned) < count:
            await go(share.wait_change(1))
        await go(share.run(api.function(lambda lease: step(share, lease, hf.session.runtime.now()))))
        await go(share.leave())
        assert not await go(hf.partitions("log", count).owners())

    api.run(scenario)


# -- Turns, pauses and errors


def test_a_busy_partition_starves_no_other_and_the_loop_pauses_only_without_work(api: Api) -> None:
    calls = []

    def step(share: Any, lease: Any, now: float) -> bool:
        calls.append((lease.partition, now))
        if len(calls) == 36:
            share.stop()
        return lease.partition == 0 and len(calls) <= 30

    consume(api, 3, step)
    assert Counter(partition for partition, _ in calls) == {0: 12, 1: 12, 2: 12}
    assert calls[32][1] - calls[0][1] < consumer.PAUSE_S
    assert calls[33][1] - calls[32][1] == pytest.approx(consumer.PAUSE_S, abs=0.01)


@pytest.mark.parametrize("kind", [Unavailable, OutcomeUnknown])
def test_an_outage_is_retried_after_pauses_and_logged_rarely(api: Api, kind: type, caplog: Any) -> None:
    calls = []

    def step(share: Any, lease: Any, now: float) -> None:
        calls.append((lease.token, now))
        if now > calls[0][1] + 45:
            share.stop()
        raise kind("the server is down")

    consume(api, 1, step)
    assert 20 < len(calls) < 55
    assert len({token for token, _ in calls}) == 1
    assert caplog.text.count("has failed in an outage") == 2


def test_a_partition_that_keeps_failing_does_not_slow_the_others(api: Api) -> None:
    times = []

    def step(share: Any, lease: Any, now: float) -> bool:
        if lease.partition == 0:
            raise Unavailable("its server is down")
        times.append(now)
        if len(times) == 50:
            share.stop()
        return True

    consume(api, 2, step)
    assert times[-1] - times[0] < 1


@pytest.mark.parametrize("failure_s", [0, 0.2])
def test_many_failing_partitions_leave_the_others_most_of_the_time(failure_s: float) -> None:
    healthy = []
    failed = []

    def step(lease: Any) -> bool:
        now = hf.clock.now() - began
        if now > 30:
            share.stop()
        is_failing = lease.partition < 32
        if now > 10:  # each has failed once by now
            (failed if is_failing else healthy).append(lease.partition)
        hf.clock.advance(failure_s if is_failing else 0.05)
        if is_failing:
            raise Unavailable("its server is down")
        return True

    with testing.client() as hf, hf.partitions("log", 64).join() as share:
        began = hf.clock.now()
        share.run(step)
    assert len(healthy) > 0.85 * 20 / 0.05
    assert len(set(failed)) >= 5  # they are still retried, in turn


@pytest.mark.parametrize("how", ["LeaseLost", "StaleToken", "in a group", "caught"])
def test_a_refused_lease_is_replaced(api: Api, how: str, caplog: Any) -> None:
    calls = []

    def step(share: Any, lease: Any, now: float) -> bool:
        calls.append((lease.token, now))
        if len(calls) == 6:
            share.stop()
        if how == "caught":
            stale_token(lease.token, "a fence makes this error")
            return True
        if how == "in a group":
            raise ExceptionGroup("tasks", [StaleToken("refused"), Unavailable("down")])
        raise LeaseLost("lost") if how == "LeaseLost" else StaleToken("refused")

    consume(api, 1, step)
    assert len({token for token, _ in calls}) == 6
    assert calls[-1][1] - calls[0][1] > 2
    assert caplog.text.count("was refused, so") == (how != "caught")


@pytest.mark.parametrize("error", [KeyError("bug"), ConnectionError("its own"), Misuse("wrong")], ids=repr)
def test_any_other_error_ends_the_loop_and_keeps_no_partition(api: Api, error: Exception) -> None:
    def step(_: Any) -> None:
        raise error

    async def scenario(hf: Any) -> None:
        share = await go(hf.partitions("log", 2).join())
        for _ in range(2):
            with pytest.raises(type(error)) as raised:
                await go(share.run(api.function(step)))
            assert raised.value is error
        await go(share.leave())
        assert not await go(hf.partitions("log", 2).owners())
        await go(share.run(api.function(step)))  # returns, since the member has left

    api.run(scenario)


def fail(_: Any) -> None:
    raise KeyError("bad record")


async def pass_time(hf: Any, seconds: float = 5) -> None:
    await go(hf.clock.advance(seconds))


def test_after_an_error_the_partitions_move_until_the_next_run(api: Api, caplog: Any) -> None:
    async def scenario(hf: Any) -> None:
        partitions = hf.partitions("log", 4)
        share = await go(partitions.join(name="first"))
        other = await go(hf.other().partitions("log", 4).join(name="second"))
        await go(share.change_weight(3))
        await pass_time(hf)
        with pytest.raises(KeyError):
            await go(share.run(api.function(fail)))
        assert "has ended run() with an error" in caplog.text
        await pass_time(hf)
        assert (len(share.owned), len(other.owned), share.member_id) == (0, 4, "")
        assert [member.name for member in await go(partitions.members())] == ["second"]

        with pytest.raises(Misuse, match="step"):
            await go(share.run(None))
        await pass_time(hf)
        assert len(other.owned) == 4

        def step(_: Any) -> None:
            if len(share.owned) == 3:  # the weight still counts
                share.stop()

        await go(share.run(api.function(step)))

    api.run(scenario)


def test_a_run_resumes_while_an_earlier_step_still_keeps_its_partition(url: str) -> None:
    began = threading.Event()
    may_end = threading.Event()
    stepped = set()

    def hang() -> None:
        began.set()
        may_end.wait(WAIT_S)

    async def step(lease: Any) -> None:
        stepped.add(lease.partition)

    async def main() -> None:
        async with holdfast.aio.connect(url) as hf, await hf.partitions("log", 2).join() as share:
            run = asyncio.create_task(share.run(lambda _: asyncio.to_thread(hang)))
            await until(began.is_set)
            run.cancel()
            await until(lambda: share._share._membership.is_lost)
            assert len(await hf.partitions("log", 2).owners()) == 1
            run = asyncio.create_task(share.run(step))
            await until(lambda: stepped)
            assert len(stepped) == 1
            may_end.set()
            await until(lambda: len(stepped) == 2)
        await run

    asyncio.run(main())


def test_another_count_stays_refused_while_a_member_with_a_running_step_rejoins(url: str, monkeypatch: Any) -> None:
    began = threading.Event()
    may_end = threading.Event()
    counts_before_join = []
    join = membership.join

    def hang() -> None:
        began.set()
        may_end.wait(WAIT_S)

    async def look_and_join(session: Any, claim_state: Any) -> None:
        snapshot = await session.call(session.engine.look(claim_state.turnstile))
        counts_before_join.append(snapshot.capacity if snapshot.claims else None)
        await join(session, claim_state)

    async def step(_: Any) -> None: ...

    async def main() -> None:
        async with holdfast.aio.connect(url) as hf, await hf.partitions("log", 2).join() as share:
            run = asyncio.create_task(share.run(lambda _: asyncio.to_thread(hang)))
            await until(began.is_set)
            run.cancel()
            await until(lambda: share._share._membership.is_lost)
            monkeypatch.setattr(membership, "join", look_and_join)
            run = asyncio.create_task(share.run(step))
            await until(lambda: not share._share._membership.is_lost)
            may_end.set()
        await run
        async with holdfast.aio.connect(url) as hf, await hf.partitions("log", 3).join():
            pass  # no claim of the first member is left

    asyncio.run(main())
    assert counts_before_join == [2, None]


def test_after_an_error_a_refusal_says_that_run_rejoins(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        share = await go(hf.partitions("log", 1).join())
        with pytest.raises(KeyError):
            await go(share.run(api.function(fail)))
        with pytest.raises(LeaseLost, match=r"call run\(\) again"):
            await go(share.change_weight(2))

    api.run(scenario)


def test_a_refused_run_keeps_the_partitions(api: Api, caplog: Any) -> None:
    async def async_step(_: Any) -> None: ...

    async def scenario(hf: Any) -> None:
        share = await go(hf.partitions("log", 2).join())
        await pass_time(hf)
        leases = share.owned[0], share.owned[1]
        for step in (None, lambda _: async_step(None) if api.name == "sync" else None):
            with pytest.raises(Misuse, match="step"):
                await go(share.run(step))
        await pass_time(hf)
        assert all(lease.is_held for lease in leases)

    api.run(scenario)
    assert not caplog.text


def test_misuse_is_refused(api: Api) -> None:
    async def async_step(_: Any) -> None: ...

    def blocking_step(_: Any) -> None: ...

    right, wrong = (blocking_step, async_step) if api.name == "sync" else (async_step, blocking_step)

    async def scenario(hf: Any) -> None:
        for callback in ("on_assigned", "on_revoked"):
            share = await go(hf.partitions(callback, 1).join(**{callback: lambda *_: None}))
            with pytest.raises(Misuse, match="cannot be used together"):
                await go(share.run(right))
        share = await go(hf.partitions("log", 1).join())
        for step in (None, wrong, lambda _: wrong(None), lambda _: (yield)):
            with pytest.raises(Misuse, match="step"):
                await go(share.run(step))
        with pytest.raises(Misuse, match="already running"):
            await go(share.run(lambda _: share.run(right)))
        read = next if api.name == "sync" else anext
        with pytest.raises(Misuse, match=r"events\(\) and run"):
            await go(share.run(lambda _: read(share.events())))
        await go(read(share.events()))
        with pytest.raises(Misuse, match=r"events\(\) and run"):
            await go(share.run(right))

    api.run(scenario)


# -- Handovers


def test_a_rebalance_waits_only_for_the_partition_in_a_step() -> None:
    with testing.client() as hf, hf.partitions("log", 4).join() as share:
        hf.clock.advance(1)
        newcomers = []

        def step(lease: Any) -> None:
            if lease.partition != 3:
                return
            newcomers.append(hf.other().partitions("log", 4).join(weight=1000))
            hf.clock.advance(20)
            assert not lease.is_held  # it is revoked
            assert set(newcomers[0].owned) == {1, 2}
            lease.save(b"finished")
            share.stop()

        share.run(step)
        hf.clock.advance(1)
        assert newcomers[0].owned[3].load() == b"finished"


def test_a_step_that_outlasts_revoke_timeout_s_loses_its_partition(caplog: Any) -> None:
    with testing.client() as hf, hf.partitions("log", 1).join(revoke_timeout_s=5) as share:

        def step(lease: Any) -> None:
            share.leave()
            hf.clock.advance(4)
            assert hf.partitions("log", 1).owners()
            hf.clock.advance(2)
            assert not hf.partitions("log", 1).owners()

        share.run(step)
    assert "by force" in caplog.text


def test_leave_in_another_thread_waits_for_the_step(hf: holdfast.Client) -> None:
    partitions = hf.partitions("log", 2)
    step = PausedStep()
    share = partitions.join()
    eventually(lambda: len(partitions.owners()) == 2)
    with running(share, step) as run, ThreadPoolExecutor(1) as pool:
        eventually(lambda: step.leases)
        leaving = pool.submit(share.leave)
        eventually(lambda: len(partitions.owners()) < 2)
        assert list(partitions.owners()) == [step.leases[0].partition]
        assert not leaving.done()
        step.may_end.set()
        leaving.result(WAIT_S)
        run.result(WAIT_S)
    assert len(step.leases) == 1
    assert not partitions.owners()
    assert hf.cell(f"partition:log/{step.leases[0].partition}").read().value == b"finished"


@pytest.mark.skipif(not hasattr(signal, "SIGUSR1"), reason="needs SIGUSR1")
@pytest.mark.parametrize("caller", ["step", "handler in a step", "handler in a pause"])
def test_leave_in_the_loops_thread_returns_at_once(
    hf: holdfast.Client, caller: str, caplog: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    partitions = hf.partitions("log", 1)
    main_thread = threading.get_ident()

    def step(lease: Any) -> None:
        if caller == "handler in a pause":
            monkeypatch.setattr(consumer, "PAUSE_S", 3600)
            threading.Timer(0.05, signal.pthread_kill, (main_thread, signal.SIGUSR1)).start()
            return
        share.leave() if caller == "step" else signal.raise_signal(signal.SIGUSR1)
        eventually(lambda: not partitions.members())
        assert partitions.owners()

    before = signal.signal(signal.SIGUSR1, lambda *_: share.leave())
    try:
        with partitions.join() as share:
            share.run(step)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert "has stopped waiting" not in caplog.text
    assert not partitions.owners()


@pytest.mark.parametrize("caller", ["step", "child of the step", "other task"])
def test_leave_lets_an_async_step_finish(caller: str, caplog: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.testing.tasks.REAL_S", 0.0)

    async def scenario(hf: Any) -> None:
        partitions = hf.partitions("log", 1)
        share = await partitions.join()
        began = asyncio.Event()
        order = []

        async def leave() -> None:
            await began.wait()
            await share.leave()
            order.append("left")

        async def step(lease: Any) -> None:
            began.set()
            if caller != "other task":
                await (leave() if caller == "step" else asyncio.create_task(leave()))
            await hf.session.runtime.sleep(5)
            assert await partitions.owners()
            await lease.save(b"finished")
            order.append("finished")

        await asyncio.gather(share.run(step), *([leave()] if caller == "other task" else []))
        assert order == (["finished", "left"] if caller == "other task" else ["left", "finished"])

    Api("aio").run(scenario)
    assert "has stopped waiting" not in caplog.text


def test_a_cancelled_step_keeps_its_partition_while_its_thread_runs(url: str, monkeypatch: Any) -> None:
    monkeypatch.setattr(shares, "LEAVE_S", 0.2)
    began = threading.Event()
    may_end = threading.Event()

    def work() -> None:
        began.set()
        may_end.wait(WAIT_S)

    async def main() -> None:
        async with holdfast.aio.connect(url) as hf:
            partitions = hf.partitions("log", 1)
            share = await partitions.join()
            run = asyncio.create_task(share.run(lambda _: asyncio.to_thread(work)))
            await until(began.is_set)
            run.cancel()
            with pytest.raises(asyncio.CancelledError):
                await run
            await share.leave()
            assert await partitions.owners()
            may_end.set()
            monkeypatch.setattr(shares, "LEAVE_S", WAIT_S)
            await share.leave()
            assert not await partitions.owners()

    asyncio.run(main())


@pytest.mark.parametrize("library", ["asyncio", "trio"])
def test_steps_that_never_suspend_let_other_tasks_run(url: str, library: str) -> None:
    anyio = pytest.importorskip("anyio")
    pytest.importorskip(library)
    calls = []

    async def step(lease: Any) -> bool:
        calls.append(lease.partition)
        assert len(calls) < 10_000
        return True

    async def main() -> None:
        async with (
            holdfast.aio.connect(url) as hf,
            await hf.partitions("log", 2).join() as share,
            anyio.create_task_group() as tasks,
        ):
            while not share.owned:
                await share.wait_change(1)
            tasks.start_soon(share.run, step)
            while not calls:
                await anyio.sleep(0)
            share.stop()

    anyio.run(main, backend=library)


@pytest.mark.slow
@pytest.mark.parametrize("closer", ["another thread", "the step"])
def test_a_closing_client_withholds_only_the_partition_in_a_step(url: str, hf: holdfast.Client, closer: str) -> None:
    client = holdfast.connect(url)
    partitions = hf.partitions("log", 2)
    share = client.partitions("log", 2, ttl_s=600).join()
    eventually(lambda: len(partitions.owners()) == 2)
    is_closed = threading.Event()
    may_end = threading.Event()
    stepping = []

    def step(lease: Any) -> None:
        stepping.append(lease.partition)
        if closer == "the step":
            client.close()
            is_closed.set()
        may_end.wait(WAIT_S)

    with running(share, step) as run:
        eventually(lambda: stepping)
        client.close() if closer == "another thread" else is_closed.wait(WAIT_S)
        assert list(partitions.owners()) == stepping
        may_end.set()
        with pytest.raises(Misuse, match="was closed"):
            run.result(WAIT_S)


@pytest.mark.slow
def test_members_that_come_and_go_repeat_no_batch(hf: holdfast.Client) -> None:
    batches: list[tuple[int, int]] = []

    def step(lease: Any) -> bool:
        position = int(lease.load() or b"0")
        batches.append((lease.partition, position))
        time.sleep(0.002)
        lease.save(b"%d" % (position + 1))
        return True

    partitions = hf.partitions("log", 6)
    with partitions.join() as first, running(first, step) as first_run:
        for _ in range(8):
            with partitions.join() as second, running(second, step) as second_run:
                eventually(lambda: len(second.owned) == 3)
                target = len(batches) + 12
                eventually(lambda: len(batches) > target)  # noqa: B023
                second.leave()
            second_run.result()
    first_run.result()
    assert len(batches) == len(set(batches))


@pytest.mark.live
def test_after_a_lost_write_the_claim_is_kept_until_the_step_ends(tmp_path: Path) -> None:
    checkpoints = []

    def step(lease: Any) -> None:
        checkpoints.append(lease.load())
        if len(checkpoints) == 2:
            share.stop()
            return
        lease.save(b"1")
        server.command("SAVE")
        lease.save(b"2")
        server.restart()
        try:
            lease.save(b"3")
        except LeaseLost:
            eventually(lambda: share._share._held[0].is_revoked)
            time.sleep(0.2)  # a release would follow the revocation at once
            [claim] = look(lease).admitted
            assert claim.token == lease.token
            raise
        raise AssertionError("the lost write was not noticed")

    def look(lease: Any) -> Any:
        return drive(hf.session.call(hf.session.engine.look(lease._claim_state.turnstile)))

    with (
        RedisServer(tmp_path) as server,
        holdfast.connect(f"{server.url}?recovery_s=0") as hf,
        hf.partitions("log", 1, ttl_s=600).join() as share,
    ):
        share.run(step)
    assert checkpoints == [None, b"1"]
