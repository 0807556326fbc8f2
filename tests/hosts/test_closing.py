"""A closing client frees no lease under which another thread or task still works."""

import asyncio
import contextlib
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast._clients import last_release
from holdfast.lab.servers import eventually
from tests.support.engines import SHARED
from tests.support.observer import Observer

pytestmark = pytest.mark.live

ENGINES = [*SHARED, "tied"]


@pytest.fixture
def engine_url(engine: str, request: pytest.FixtureRequest) -> str:
    if engine != "tied":
        return request.getfixturevalue(f"{engine}_url")
    url = request.getfixturevalue("postgres_url")
    return f"{url}{'&' if '?' in url else '?'}ends_with_connection=1"


@pytest.fixture(autouse=True)
def short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(last_release, "TELL_S", 0.05)


@contextlib.contextmanager
def working(work: Callable[[Callable[[], None]], object]) -> Iterator[None]:
    """Run ``work(step)`` in a thread. Its call of ``step`` lasts as long as the ``with`` block."""
    has_begun = threading.Event()
    may_end = threading.Event()

    def step() -> None:
        has_begun.set()
        may_end.wait()

    def run() -> None:
        with contextlib.suppress(holdfast.LeaseLost):
            work(step)

    thread = threading.Thread(target=run)
    thread.start()
    try:
        assert has_begun.wait(60)
        yield
    finally:
        may_end.set()
        thread.join()


def ends_with_link(client: holdfast.Client) -> bool:
    engine = client.capabilities
    return engine.tied or engine.engine in ("sqlite", "zookeeper")


@pytest.mark.quick_on("redis")
@pytest.mark.parametrize("engine", ENGINES)
def test_close_keeps_the_lock_of_a_working_thread_and_frees_its_own(engine_url: str) -> None:
    hf = holdfast.connect(engine_url, patience_s=30)
    hf.lock("own").acquire()

    def work(step: Callable[[], None]) -> None:
        with hf.lock("x"):
            step()

    with holdfast.connect(engine_url, patience_s=30) as other:
        with working(work):
            hf.close()
            assert other.lock("own").try_acquire() is not None
            assert other.lock("x").try_acquire() is None
        if ends_with_link(hf):
            eventually(lambda: not other.lock("x").holders())


@pytest.mark.quick_on("sqlite")
@pytest.mark.parametrize("engine", ENGINES)
def test_aclose_keeps_the_lock_of_a_task_that_is_still_cleaning_up(engine_url: str) -> None:
    hf = holdfast.aio.connect(engine_url, patience_s=30)
    has_begun = asyncio.Event()
    may_end = asyncio.Event()

    async def work() -> None:
        async with hf.lock("x"):
            try:
                has_begun.set()
                await asyncio.sleep(600)
            finally:
                await may_end.wait()

    async def main() -> None:
        task = asyncio.create_task(work())
        await has_begun.wait()
        await hf.aclose()
        async with holdfast.aio.connect(engine_url, patience_s=30) as other:
            assert await other.lock("x").try_acquire() is None
            may_end.set()
            with pytest.raises(holdfast.LeaseLost):
                await task
            if ends_with_link(hf):
                await other.lock("x").acquire(timeout_s=60)

    asyncio.run(main())


@pytest.mark.parametrize("options", [{}, {"sticky": True}])
def test_the_lock_is_free_at_once_if_the_block_ends_in_time(
    redis_url: str, observer: Callable[[str], Observer], monkeypatch: pytest.MonkeyPatch, options: dict[str, bool]
) -> None:
    monkeypatch.setattr(last_release, "TELL_S", 600.0)
    hf = holdfast.connect(redis_url)

    def work(step: Callable[[], None]) -> None:
        lease = hf.lock("x", ttl_s=600, **options).acquire()
        lease.wait_lost()
        with pytest.raises(holdfast.LeaseLost):
            lease.release()
        step()  # the thread lives on

    def close() -> None:
        eventually(lambda: any(state.watchers for state in list(hf.session.claim_states.values())))
        hf.close()

    closer = threading.Thread(target=close)
    closer.start()
    with working(work):
        closer.join()
        assert observer(redis_url).claims("x") == ()


@pytest.mark.parametrize("options", [{}, {"sticky": True}])
def test_the_end_of_an_inner_block_does_not_free_a_reentrant_lock(
    redis_url: str, observer: Callable[[str], Observer], monkeypatch: pytest.MonkeyPatch, options: dict[str, bool]
) -> None:
    monkeypatch.setattr(last_release, "TELL_S", 0.5)
    hf = holdfast.connect(redis_url)
    lock = hf.lock("x", ttl_s=600, reentrant=True, **options)
    closer = threading.Thread(target=hf.close)

    def work(step: Callable[[], None]) -> None:
        with lock:
            with contextlib.suppress(holdfast.LeaseLost), lock as inner:
                closer.start()
                inner.wait_lost()
            step()

    with working(work):
        closer.join()
        assert observer(redis_url).holders("x")


def test_a_thread_that_was_only_given_the_lease_keeps_it(redis_url: str, observer: Callable[[str], Observer]) -> None:
    hf = holdfast.connect(redis_url)
    lease = hf.lock("x", ttl_s=600).acquire()
    with working(lambda step, given=lease: step()):
        hf.close()
        assert (lease.state, len(observer(redis_url).holders("x"))) == ("LOST", 1)


def test_liveness_dir_does_not_take_a_closed_client_for_a_dead_process(redis_url: str, tmp_path) -> None:
    hf = holdfast.connect(redis_url, liveness_dir=tmp_path)
    with working(lambda step: hf.lock("x", ttl_s=600).acquire() and step()):
        hf.close()
        with holdfast.connect(redis_url, liveness_dir=tmp_path) as other:
            assert other.lock("x").try_acquire() is None


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", "zookeeper"])
def test_a_thread_that_never_stops_does_not_keep_the_lock_for_ever(engine_url: str) -> None:
    hf = holdfast.connect(engine_url)
    with working(lambda step: hf.lock("x", ttl_s=6).acquire() and step()), holdfast.connect(engine_url) as other:
        hf.close()
        assert other.lock("x").acquire(timeout_s=60).is_held


@pytest.mark.quick_on("redis")
@pytest.mark.parametrize("engine", ["redis", "etcd", "zookeeper"])
def test_the_exit_keeps_the_lock_of_a_daemon_thread(engine_url: str, observer: Callable[[str], Observer]) -> None:
    program = """
import sys, threading, time, holdfast
hf = holdfast.connect(sys.argv[1], patience_s=30)
inside = threading.Event()
def work():
    with hf.lock("x"):
        inside.set()
        time.sleep(600)
own = hf.lock("own").acquire()
threading.Thread(target=work, daemon=True).start()
inside.wait()
"""
    view = observer(engine_url)
    done = subprocess.run([sys.executable, "-c", program, engine_url], capture_output=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
    assert (len(view.holders("x")), view.claims("own")) == (1, ())


def join_alone(hf: holdfast.Client, **callbacks: Any) -> holdfast.Share:
    """Return the only member of a set with one partition. The caller has not read its ``owned``."""
    share = hf.partitions("p", 1, ttl_s=600).join(**callbacks)
    assert share.wait_change(60)
    return share


@pytest.mark.parametrize("callbacks", [{}, {"on_assigned": lambda partition, lease: None}])
def test_close_keeps_the_partitions_of_a_thread_that_polls_them(
    redis_url: str, observer: Callable[[str], Observer], callbacks: dict[str, Any]
) -> None:
    hf = holdfast.connect(redis_url)
    share = join_alone(hf, **callbacks)
    with working(lambda step: list(share.owned) and step()):
        hf.close()
        assert (share.owned, len(observer(redis_url).holders("p/0", "partition"))) == ({}, 1)


def test_the_exit_keeps_the_partitions_of_a_daemon_thread_that_polls_them(
    redis_url: str, observer: Callable[[str], Observer]
) -> None:
    program = """
import sys, threading, time, holdfast
share = holdfast.connect(sys.argv[1], patience_s=30).partitions("p", 1, ttl_s=600).join()
share.wait_change()
inside = threading.Event()
def work():
    for partition in list(share.owned):
        inside.set()
        time.sleep(600)
threading.Thread(target=work, daemon=True).start()
inside.wait()
"""
    done = subprocess.run([sys.executable, "-c", program, redis_url], capture_output=True, timeout=60, check=False)
    assert (done.returncode, done.stderr) == (0, b"")
    assert len(observer(redis_url).holders("p/0", "partition")) == 1


def test_close_frees_the_partitions_that_only_the_caller_and_ended_threads_have_polled(
    redis_url: str, observer: Callable[[str], Observer]
) -> None:
    hf = holdfast.connect(redis_url)
    share = join_alone(hf)
    for _ in range(20):
        with working(lambda step: list(share.owned) and step()):
            pass
    assert len(share.owned[0]._claim_state.users) == 1  # the ended threads are forgotten
    hf.close()
    assert observer(redis_url).claims("p/0", "partition") == ()


def test_leave_does_not_wait_for_a_thread_that_has_polled(redis_url: str, observer: Callable[[str], Observer]) -> None:
    with holdfast.connect(redis_url) as hf:
        share = join_alone(hf)
        with working(lambda step: share.owned[0] and step()):
            share.leave()
            assert observer(redis_url).claims("p/0", "partition") == ()


def test_on_revoked_ends_the_work_also_of_a_thread_that_has_polled(
    redis_url: str, observer: Callable[[str], Observer], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(last_release, "TELL_S", 60.0)
    hf = holdfast.connect(redis_url)
    share = join_alone(hf, on_revoked=lambda partition: None)
    with working(lambda step: list(share.owned) and step()):
        hf.close()
        assert observer(redis_url).claims("p/0", "partition") == ()


def test_a_member_that_wakes_while_its_client_closes_releases_nothing(
    redis_url: str, observer: Callable[[str], Observer], monkeypatch: pytest.MonkeyPatch
) -> None:
    hf = holdfast.connect(redis_url)
    share = join_alone(hf)
    tell_holders = last_release.Closing.tell_holders

    def tell_holders_late(closing: last_release.Closing) -> None:
        share._share._wake()
        eventually(lambda: share._share._stopped)
        tell_holders(closing)

    monkeypatch.setattr(last_release.Closing, "tell_holders", tell_holders_late)
    with working(lambda step: list(share.owned) and step()):
        hf.close()
        assert len(observer(redis_url).holders("p/0", "partition")) == 1
