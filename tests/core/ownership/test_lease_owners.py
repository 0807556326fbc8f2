"""A lease belongs to whoever has it. Unrelated work in the thread that acquired it waits, and never gets in."""

import _thread
import asyncio
import contextvars
import gc
import itertools
import subprocess
import sys
import threading
from collections.abc import Callable, Generator, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest import mock

import pytest

import holdfast
from holdfast import AcquireTimeout, Misuse, sync, testing
from holdfast._clients import last_release
from holdfast.core.ownership import held_leases, own_waits
from holdfast.core.ownership import work as works
from holdfast.engines.memory import MemoryEngine
from holdfast.lab.servers import eventually
from tests.support.apis import Api, go, held
from tests.support.client_control import is_any_held

KINDS: dict[str, Callable[..., Any]] = {
    "lock": lambda hf, **options: hf.lock("x", **options),
    "sticky": lambda hf, **options: hf.lock("x", sticky=True, **options),
    "semaphore": lambda hf, **options: hf.semaphore("x", 1, **options),
    "writer": lambda hf, **options: hf.rwlock("x", **options).write(),
}


@pytest.fixture
def hf() -> Iterator[sync.Client]:
    with sync.Client(MemoryEngine()) as client:
        yield client


@pytest.fixture
def pool() -> Iterator[ThreadPoolExecutor]:
    with ThreadPoolExecutor(1) as one_thread:
        yield one_thread


def in_block(lock: Any) -> Generator[Any]:
    with lock as lease:
        yield lease


def in_lease(lock: Any) -> Generator[Any]:
    with lock.acquire() as lease:
        yield lease


def by_calls(lock: Any) -> Generator[Any]:
    lease = lock.acquire()
    try:
        yield lease
    finally:
        lease.release()


WAYS = [in_block, in_lease, by_calls]


def share(*leases: Any) -> bool:
    """Return whether these are acquisitions of one claim."""
    return len({lease.token for lease in leases}) == 1


@pytest.mark.parametrize("reentrant", [False, True])
@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("apart_by", ["context", "job"])
def test_the_next_request_in_the_same_thread_waits(
    hf: sync.Client, pool: ThreadPoolExecutor, apart_by: str, kind: str, way: Any, reentrant: bool
) -> None:
    def run(call: Callable[..., Any], *args: Any) -> Any:
        return pool.submit(call, *args).result() if apart_by == "job" else contextvars.copy_context().run(call, *args)

    lock = KINDS[kind](hf, reentrant=reentrant, timeout_s=0.01)
    first = contextmanager(way)(lock)
    lease = run(first.__enter__)
    assert run(lock.try_acquire) is None
    with pytest.raises(AcquireTimeout, match="acquired it earlier"):
        run(contextmanager(way)(lock).__enter__)
    assert lease.is_held
    first.__exit__(None, None, None)
    assert lease.state == "RELEASED"


@pytest.mark.parametrize("way", WAYS)
def test_the_same_work_enters_again(hf: sync.Client, pool: ThreadPoolExecutor, way: Any) -> None:
    lock = hf.lock("x", reentrant=True, timeout_s=0)

    async def on_a_loop() -> Any:
        return again()

    def again() -> Any:
        with lock as lease:
            return lease

    def work() -> None:
        with ExitStack() as stack:
            lease = stack.enter_context(contextmanager(way)(lock))
            for number in range(100):
                hf.lock(f"other{number}").acquire().release()
            assert share(again(), asyncio.run(on_a_loop()), lease)
            assert lease.is_held
        assert not lease.is_held

    work()
    pool.submit(work).result()
    with lock as outer:
        assert share(contextvars.Context().run(again), outer)


def wsgi_host(work: Callable[[], None]) -> None:
    def application(environ: dict[str, Any], start_response: object) -> None:
        work()

    reused: dict[str, Any] = {}
    for _ in range(2):
        reused.clear()  # as uWSGI may do
        reused["wsgi.version"] = (1, 0)
        application(reused, None)


def host_in_c(work: Callable[[], None]) -> None:
    def application(env: object, start: object) -> None:
        work()

    ended = threading.Event()
    requests = map(application, [{"wsgi.version": (1, 0)} for _ in range(2)], "ab", strict=False)
    _thread.start_new_thread(list, (itertools.chain(requests, iter(ended.set, None)),))
    assert ended.wait(60)


def celery_host(work: Callable[[], None]) -> None:
    task = pytest.importorskip("celery").Celery(set_as_current=False).task(work, name="work", shared=False)
    for _ in range(2):
        task.apply(throw=True)


def dramatiq_host(work: Callable[[], None]) -> None:
    dramatiq = pytest.importorskip("dramatiq")
    broker = pytest.importorskip("dramatiq.brokers.stub").StubBroker(middleware=[])
    actor = dramatiq.actor(work, broker=broker)
    worker = dramatiq.Worker(broker, worker_threads=1, worker_timeout=10)
    worker.start()
    for _ in range(2):
        actor.send()
    broker.join(actor.queue_name)
    worker.stop()


def rq_host(work: Callable[[], None]) -> None:
    for _ in range(2):
        job = pytest.importorskip("rq.job").Job(connection=mock.MagicMock())
        job._execute = work
        job.perform()


@pytest.mark.parametrize("host", [wsgi_host, host_in_c, celery_host, dramatiq_host, rq_host])
def test_a_request_or_job_enters_again_and_the_next_of_its_thread_does_not(hf: sync.Client, host: Any) -> None:
    lock = hf.lock("x", reentrant=True)
    entered: list[bool] = []

    def work() -> None:
        entered.extend(lock.try_acquire() is not None for _ in range(2))

    host(work)
    assert entered == [True, True, False, False]


def test_a_response_that_is_streamed_after_the_wsgi_call_enters_only_its_own_requests_lock(hf: sync.Client) -> None:
    lock = hf.lock("x", reentrant=True, timeout_s=0)
    request = {"wsgi.version": (1, 0)}
    lease = (lambda environ, _: lock.acquire())(request, None)
    with lock as inner:
        assert share(inner, lease)
    request.clear()
    assert lock.try_acquire() is None


def in_wrapper(lock: Any) -> Generator[Any]:
    with contextmanager(in_block)(lock) as lease:
        yield lease


@pytest.mark.parametrize("second", [*WAYS, in_wrapper])
@pytest.mark.parametrize("first", [in_block, in_lease, in_wrapper])
def test_a_second_generator_waits_for_a_suspended_one(hf: sync.Client, first: Any, second: Any) -> None:
    lock = hf.lock("x", reentrant=True, timeout_s=0)
    for lease in first(lock):
        with pytest.raises(AcquireTimeout):
            next(second(lock))
        assert lease.is_held


def test_the_consumer_of_a_generator_and_the_generators_of_a_block_enter_again(hf: sync.Client) -> None:
    lock = hf.lock("x", reentrant=True, timeout_s=0)
    decorated = lock(lambda: True)

    def consumer() -> Generator[Any]:
        for lease in in_block(lock):
            with lock as inner, contextmanager(in_block)(lock) as wrapped:
                assert share(inner, wrapped, lease)
            yield all(decorated() for _ in range(2))

    def delegating(lock: Any) -> Generator[Any]:
        yield from in_block(lock)

    def acquiring() -> Generator[Any]:
        lock.acquire()
        yield from in_block(lock)
        lock.release()

    assert list(consumer()) == [True]
    assert list(acquiring())
    for lease in in_block(lock):
        with ExitStack() as stack:
            assert share(stack.enter_context(lock), stack.enter_context(contextmanager(in_block)(lock)), lease)
    for way in (in_block, delegating):
        with ExitStack() as stack:
            assert share(stack.enter_context(contextmanager(way)(lock)), *in_block(lock))


def test_generators_that_only_acquire_for_their_caller_enter_again(hf: sync.Client) -> None:
    locks = [hf.lock("x", reentrant=True, timeout_s=0)]

    def acquire_all() -> Generator[Any]:
        for lock in locks:
            yield lock.acquire()

    for lease in in_block(locks[0]):
        assert share(*tuple(lock.acquire() for lock in locks), lease)
    assert share(*acquire_all(), *in_block(locks[0]), lease)


def test_a_generator_that_enters_a_lock_by_hand_acquires_it_for_its_caller(hf: sync.Client) -> None:
    outer, inner = (hf.lock("x", reentrant=True, timeout_s=0) for _ in range(2))

    def enter() -> Generator[Any]:
        yield outer.__enter__()

    (lease,) = enter()
    with ExitStack() as stack:
        stack.push(outer)
        assert share(*in_block(inner), lease)
    assert lease.state == "RELEASED"


@pytest.fixture
def fixtures_lease(hf: sync.Client) -> Iterator[sync.Lease]:
    with hf.lock("x", reentrant=True) as lease:
        yield lease


def test_a_fixture_of_pytest_is_like_a_block_around_its_test(hf: sync.Client, fixtures_lease: sync.Lease) -> None:
    assert share(*in_block(hf.lock("x", reentrant=True, timeout_s=0)), fixtures_lease)


@pytest.mark.parametrize("kind", ["lock", "sticky"])
def test_closing_a_client_first_tells_the_other_threads_that_hold_its_locks(
    pool: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(last_release, "TELL_S", 60.0)
    engine = MemoryEngine()
    told: list[object] = []
    with sync.Client(engine) as other:
        with sync.Client(engine) as hf:
            hf.lock("own").acquire().on_lost(lambda: told.append("own"))
            lease = pool.submit(KINDS[kind](hf).acquire).result()
            pool.submit(lease.on_lost, lambda: told.append((lease.state, other.lock("x").try_acquire()))).result()
            pool.submit(lambda: lease.wait_lost() and lease.release())
        assert (told, lease.state) == ([("LOST", None)], "LOST")
        assert other.lock("x").try_acquire()


def test_the_steps_of_a_django_request_are_one_work(hf: sync.Client) -> None:
    from asgiref.sync import sync_to_async

    lock = hf.lock("x", reentrant=True)
    attempt = sync_to_async(lock.try_acquire)

    async def main() -> None:
        other = asyncio.get_running_loop().create_task
        before = contextvars.copy_context()
        lease = await attempt()
        assert share(await attempt(), lease)
        assert await other(attempt(), context=before) is None

    asyncio.run(main())


@pytest.mark.parametrize("way", [in_block, in_lease])
def test_a_generator_keeps_its_lock_in_whichever_thread_resumes_it(
    hf: sync.Client, pool: ThreadPoolExecutor, way: Any
) -> None:
    lock = hf.lock("x", reentrant=True, timeout_s=0)

    def steps() -> Generator[None]:
        with lock if way is in_block else lock.acquire() as lease:
            yield
            with lock as inner:
                assert share(inner, lease)
            assert lease.is_held
            with pytest.raises(Misuse, match="wait for itself"):
                hf.lock("x").acquire(timeout_s=5)

    running = steps()
    next(running)
    pool.submit(list, running).result()
    assert not hf.session.claim_states
    assert not is_any_held(hf)


def test_generators_that_share_a_semaphore_and_a_thread_each_release_their_own_permit(hf: sync.Client) -> None:
    permits = hf.semaphore("x", 3)
    with permits as outer:
        first, second = in_block(permits), in_block(permits)
        leases = [outer, next(first), next(second)]
        first.close()
        assert [lease.is_held for lease in leases] == [True, False, True]
    assert [lease.is_held for lease in leases] == [False, False, True]
    second.close()


def test_coroutines_that_share_a_blocking_semaphore_each_release_their_own_permit(hf: sync.Client) -> None:
    permits = hf.semaphore("x", 2)

    async def request(steps: int) -> None:
        with permits as lease:
            for _ in range(steps):
                await asyncio.sleep(0)
            lease.ensure_held()

    async def main() -> None:
        await asyncio.gather(request(1), request(2))

    asyncio.run(main())
    assert not hf.session.claim_states


def test_a_block_and_its_generator_that_end_at_once_in_two_threads_release_the_lock(
    hf: sync.Client, pool: ThreadPoolExecutor, monkeypatch: pytest.MonkeyPatch
) -> None:
    lock = hf.lock("x", reentrant=True)

    def overtaken(*args: Any) -> Any:
        monkeypatch.undo()
        pool.submit(running.close).result()
        return sync.Lease._let_go(*args)

    with lock as lease:
        running = in_block(lock)
        next(running)
        monkeypatch.setattr(sync.Lease, "_let_go", overtaken)
    assert lease.state == "RELEASED"


def test_an_acquire_in_a_resumed_generator_outlasts_the_generators_block(
    hf: sync.Client, pool: ThreadPoolExecutor
) -> None:
    lock = hf.lock("x", reentrant=True)

    def steps() -> Generator[Any]:
        with lock as lease:
            yield lease
            again = lock.acquire()
        yield again.state
        lock.release()

    running = steps()
    lease = next(running)
    assert pool.submit(list, running).result() == ["HELD"]
    assert (lease.state, hf.session.claim_states) == ("RELEASED", {})


def test_a_discarded_generator_releases_its_lock(hf: sync.Client, pool: ThreadPoolExecutor) -> None:
    lease = pool.submit(next, in_block(hf.lock("x"))).result()
    eventually(lambda: not lease.is_held)


def test_a_producer_that_passes_its_permits_on_waits_for_the_next(api: Api) -> None:
    async def main() -> None:
        hf = api.connect("memory://producer")
        permits, claims = hf.semaphore("x", 2), hf.session.claim_states

        def when_wanted(lease: Any) -> None:
            eventually(lambda: len(claims) == 3)
            if api.name == "sync":
                lease.release()
            else:
                asyncio.run_coroutine_threadsafe(lease.release(), loop).result()

        loop = asyncio.get_running_loop()
        leases = [await go(permits.acquire()) for _ in range(2)]
        worker = loop.run_in_executor(None, when_wanted, leases[0])
        assert (await go(permits.acquire())).is_held
        await worker
        await go(hf.close() if api.name == "sync" else hf.aclose())

    asyncio.run(main())


def test_a_lease_that_another_thread_has_entered_is_that_threads(hf: sync.Client, pool: ThreadPoolExecutor) -> None:
    lock = hf.lock("x", reentrant=True, timeout_s=0)
    lease = pool.submit(lock.acquire).result()
    with lease:
        with lock as inner:
            assert share(inner, lease)
        assert lease.is_held
    lease = lock.acquire()
    pool.submit(lease.__enter__).result()
    assert lock.try_acquire() is None


def test_a_blocking_lock_that_another_task_of_the_loop_holds_is_a_certain_deadlock(hf: sync.Client) -> None:
    async def request() -> None:
        with hf.lock("x", reentrant=True, timeout_s=0):
            await asyncio.sleep(0)

    async def main() -> list[Any]:
        return list(await asyncio.gather(request(), request(), return_exceptions=True))

    assert [type(result) for result in asyncio.run(main())] == [type(None), Misuse]


def test_a_task_waits_for_a_blocking_lock_that_another_task_has_passed_on_to_a_thread(
    hf: sync.Client, pool: ThreadPoolExecutor
) -> None:
    lock, claims = hf.lock("x", timeout_s=100), hf.session.claim_states

    def when_wanted(lease: sync.Lease) -> None:
        eventually(lambda: len(claims) != 1)  # a waiter has come, or a failed test has closed the client
        lease.release()

    async def produce() -> None:
        pool.submit(when_wanted, lock.acquire())

    async def main() -> None:
        await asyncio.create_task(produce())
        with hf, lock as lease:
            assert lease.is_held

    asyncio.run(main())


def test_a_task_is_kept_out_of_an_async_block_that_runs_in_no_task() -> None:
    """Callbacks of the loop run such a block, as Twisted's do. Its thread does not stand still while tasks run."""

    async def scenario(hf: Any) -> None:
        lock, attempts = hf.lock("x", reentrant=True, cancel_on_lost=False), asyncio.Queue[Any]()
        lease = await lock.acquire()

        async def block() -> None:
            async with lease:
                attempts.put_nowait(asyncio.ensure_future(lock.try_acquire()))
                await asyncio.sleep(0)

        running = block()
        asyncio.get_running_loop().call_soon(running.send, None)
        try:
            assert await (await attempts.get()) is None
            assert lease.is_held
        finally:
            await asyncio.create_task(running)

    Api("aio").run(scenario)


def test_a_program_with_one_thread_is_told_at_once_that_it_acquires_twice() -> None:
    program = "import holdfast; lock = holdfast.connect('memory://').lock('x'); lock.acquire(); lock.acquire()"
    ran = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=100, check=False)
    assert "Misuse: this thread or task already holds lock:x" in ran.stderr


@pytest.mark.parametrize("options", [{}, {"sticky": True}, {"strategy": holdfast.Poll(1)}])
def test_a_long_wait_for_ones_own_lease_is_logged_once(
    api: Api, caplog: pytest.LogCaptureFixture, options: dict[str, Any]
) -> None:
    async def scenario(hf: Any) -> None:
        lock = hf.lock("x", **options)
        await go(lock.acquire())
        for timeout_s, warnings in ((4, 0), (20, 1), (20, 1)):
            with pytest.raises(AcquireTimeout):
                await go(lock.acquire(timeout_s=timeout_s))
            assert caplog.text.count("still waiting for lock:x: this thread or task acquired it earlier") == warnings

    api.run(scenario)


@pytest.mark.parametrize("kind", ["lock", "election"])
def test_a_notebook_cell_that_runs_again_is_told_of_its_earlier_client(
    api: Api, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    monkeypatch.setattr(own_waits, "WARN_AFTER_S", 0.0)
    clients: list[Any] = []

    async def cell(timeout_s: float | None) -> None:
        clients.append(hf := api.connect("memory://notebook"))
        await go((hf.lock("x").acquire if kind == "lock" else hf.election("x").campaign)(timeout_s=timeout_s))

    async def main() -> None:
        await cell(None)
        for timeout_s in (0.05, 0.5, 5):
            with pytest.raises(AcquireTimeout):
                await asyncio.create_task(cell(timeout_s))
            if caplog.text:
                break
        for hf in clients:
            await go(hf.close() if api.name == "sync" else hf.aclose())

    asyncio.run(main())
    assert f"still waiting for {kind}:x: an earlier client of this process holds it" in caplog.text


def test_a_wait_for_another_process_is_not_logged(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(hf: Any) -> None:
        async with held(hf.lock("x")):
            with pytest.raises(AcquireTimeout):
                await go(hf.other().lock("x").acquire(timeout_s=20))
        assert not caplog.text

    api.run(scenario)


def test_locks_taken_hand_over_hand_leave_no_growing_list_in_the_context(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(held_leases, "REMEMBERED", 1)

    def walk() -> int:
        with testing.client() as hf:
            lease = hf.lock("0").acquire()
            for number in range(1, 200):
                lease, before = hf.lock(str(number)).acquire(), lease
                before.release()
            mark, length = works._last.get(), 0
            while mark is not None:
                mark, length = mark[1], length + 1
            return length

    gc.collect()
    assert 0 < contextvars.Context().run(walk) < 30
