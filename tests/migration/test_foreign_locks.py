"""`Both` with the lock of each other library on real servers, while processes move to holdfast one by one."""

import asyncio
import contextlib
import os
import threading
import time
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any, NamedTuple

import pytest

import holdfast
from holdfast import Both, LeaseLost, aio
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer

pytestmark = pytest.mark.live

IN_VAIN = (holdfast.AcquireTimeout, holdfast.Unavailable)
"""What ends a short wait: the second where the server itself waits for a processor."""


class Library(NamedTuple):
    """An old lock as a program of before has it: ``connect`` gives what makes the lock of one taking."""

    url: str
    connect: Callable[[contextlib.ExitStack], Callable[[], Any]]
    steal: Callable[[Any], object]
    """End a lock behind its holder's back, as a time that ran out or a lost session does."""
    left: Callable[[], object]
    """What the old locks left on the server."""


def redis_of(url: str, stack: contextlib.ExitStack) -> Any:
    redis = pytest.importorskip("redis")
    return stack.enter_context(redis.Redis.from_url(url))


def redis_py(url: str) -> Library:
    def connect(stack: contextlib.ExitStack) -> Callable[[], Any]:
        client = redis_of(url, stack)
        return lambda: client.lock("former", timeout=30, sleep=0.002)

    return Library(url, connect, lambda lock: lock.redis.delete("former"), lambda: keys(url))


def python_redis_lock(url: str) -> Library:
    redis_lock = pytest.importorskip("redis_lock")

    def connect(stack: contextlib.ExitStack) -> Callable[[], Any]:
        client = redis_of(url, stack)
        return lambda: redis_lock.Lock(client, "former", expire=30)

    return Library(url, connect, lambda lock: lock._client.delete("lock:former"), lambda: keys(url))


def tooz_redis(url: str) -> Library:
    coordination = pytest.importorskip("tooz.coordination")

    def connect(stack: contextlib.ExitStack) -> Callable[[], Any]:
        coordinator = coordination.get_coordinator(url, f"{time.monotonic_ns()}".encode())
        coordinator.start(start_heart=True)
        stack.callback(coordinator.stop)
        return lambda: coordinator.get_lock(b"former")

    return Library(url, connect, lambda lock: lock.break_(), lambda: keys(url))


def keys(url: str) -> list[bytes]:
    with contextlib.ExitStack() as stack:
        return [key for key in redis_of(url, stack).scan_iter() if b"former" in key]


def kazoo(url: str) -> Library:
    kazoo_client = pytest.importorskip("kazoo.client")

    def connect(stack: contextlib.ExitStack) -> Callable[[], Any]:
        client = kazoo_client.KazooClient(url.removeprefix("zookeeper://"))
        client.start(40)
        stack.callback(client.close)
        stack.callback(client.stop)
        return lambda: client.Lock("/former", "me")

    return Library(url, connect, steal_node, lambda: nodes(url, "/former"))


def tooz_zookeeper(url: str) -> Library:
    coordination = pytest.importorskip("tooz.coordination")
    server = url.rpartition("/")[0]  # its trees are all below /tooz

    def connect(stack: contextlib.ExitStack) -> Callable[[], Any]:
        coordinator = coordination.get_coordinator(server.replace("zookeeper:", "kazoo:"), b"me")
        coordinator.start()
        stack.callback(coordinator._coord.close)  # it leaves its sockets open
        stack.callback(coordinator.stop)
        return lambda: coordinator.get_lock(b"former")

    return Library(url, connect, lambda lock: steal_node(lock._lock), lambda: nodes(server, "/tooz/locks/former"))


def steal_node(lock: Any) -> None:
    for node in lock.client.get_children(lock.path):
        lock.client.delete(f"{lock.path}/{node}")


def nodes(url: str, path: str) -> list[str]:
    with contextlib.ExitStack() as stack:
        client = kazoo(url).connect(stack)().client
        client.ensure_path(path)  # perhaps nobody has come yet
        found: list[str] = client.get_children(path)
        return found


def another_of_ours(url: str) -> Library:
    def connect(stack: contextlib.ExitStack) -> Callable[[], Any]:
        client = stack.enter_context(holdfast.connect(url, namespace="before"))
        return lambda: client.lock("former")

    def left() -> object:
        with holdfast.connect(url, namespace="before") as hf:
            return hf.lock("former").try_acquire() is None

    return Library(url, connect, evict, left)


def evict(lock: Any) -> None:
    session = lock._client.session
    claim_state = next(
        claim_state for claim_state in session.claim_states.values() if claim_state.turnstile.name == "former"
    )
    session.runtime.link.call(session.engine.leave(claim_state.turnstile, claim_state.claim.id, False), 5.0)


LIBRARIES = {
    "redis-py": (redis_py, "redis_url"),
    "python-redis-lock": (python_redis_lock, "redis_url"),
    "tooz on Redis": (tooz_redis, "redis_url"),
    "kazoo": (kazoo, "zookeeper_url"),
    "tooz on ZooKeeper": (tooz_zookeeper, "zookeeper_url"),
    "holdfast": (another_of_ours, "sqlite_url"),
}


@pytest.fixture(params=LIBRARIES)
def library(request: pytest.FixtureRequest) -> Library:
    make, url = LIBRARIES[request.param]
    return make(request.getfixturevalue(url))


class Member:
    """One process of a fleet, with connections of its own, that takes turns until it is told to stop."""

    def __init__(self, library: Library, release: str, inside: threading.Lock) -> None:
        self.turns = 0
        self.trouble: list[BaseException] = []
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, args=(library, release, inside))
        self._thread.start()

    def _run(self, library: Library, release: str, inside: threading.Lock) -> None:
        try:
            with contextlib.ExitStack() as stack:
                hf = stack.enter_context(holdfast.connect(library.url))
                old, new = library.connect(stack), hf.lock("new", timeout_s=30)
                lock = {"old": old, "middle": lambda: Both(old, new), "new": lambda: new}[release]
                while not self._stop.wait(0.003):
                    with lock():
                        assert inside.acquire(blocking=False), "two at once"
                        time.sleep(0.001)
                        inside.release()
                    self.turns += 1
        except BaseException as trouble:
            self.trouble.append(trouble)

    def wait(self, turns: int) -> None:
        until = self.turns + turns
        eventually(lambda: self.turns >= until or self.trouble)

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()
        assert not self.trouble, self.trouble


def test_a_fleet_moves_to_our_lock_one_member_at_a_time_and_never_are_two_inside(library: Library) -> None:
    inside = threading.Lock()
    fleet = [Member(library, "old", inside) for _ in range(2)]
    try:
        for release in ("old", "middle", "new"):
            for at in range(len(fleet)):
                if release != "old":
                    fleet[at].stop()
                    fleet[at] = Member(library, release, inside)
                for member in fleet:
                    member.wait(turns=2)
    finally:
        for member in fleet:
            member.stop()
    eventually(lambda: not library.left(), what="something of the old lock is left over")
    with holdfast.connect(library.url) as hf:
        assert hf.lock("new").try_acquire() is not None


@pytest.fixture
def old(library: Library) -> Iterator[Callable[[], Any]]:
    with contextlib.ExitStack() as stack:
        yield library.connect(stack)


def test_a_new_lock_that_is_not_free_in_time_leaves_the_old_one_free(library: Library, old: Any) -> None:
    with holdfast.connect(library.url) as hf, holdfast.connect(library.url) as others:
        both = Both(old, hf.lock("new"))
        with others.lock("new"):
            assert both.try_acquire() is None
            with pytest.raises(IN_VAIN):
                both.acquire(timeout_s=0.05)
            eventually(lambda: not library.left(), what="the old lock was not given back")
        with both as lease:
            assert lease.is_held
            assert library.left()
            assert others.lock("new").try_acquire() is None


def test_an_old_lock_that_is_taken_is_waited_for_no_longer_than_said(library: Library, old: Any) -> None:
    with holdfast.connect(library.url) as hf, contextlib.ExitStack() as stack:
        theirs = library.connect(stack)()
        theirs.acquire()
        both = Both(old, hf.lock("new"))
        assert both.try_acquire() is None
        with pytest.raises(IN_VAIN):
            both.acquire(timeout_s=0.2)
        assert library.left(), "they still have it"
        assert hf.lock("new").try_acquire() is not None
        hf.lock("new").release()
        theirs.release()
        with both:
            pass


def test_a_loss_of_the_old_lock_is_told_at_its_release_and_the_new_one_is_free(library: Library, old: Any) -> None:
    with holdfast.connect(library.url) as hf:
        one = old()
        both = Both(one, hf.lock("new"))
        with pytest.raises(LeaseLost), both:
            library.steal(one)
        with pytest.raises(ZeroDivisionError) as caught, Both(one := old(), hf.lock("new")):
            raise ZeroDivisionError(library.steal(one))
        assert "lost" in caught.value.__notes__[0]
        with Both(old, hf.lock("new", timeout_s=30)):
            pass


@pytest.mark.parametrize("library", [name for name in LIBRARIES if name != "holdfast"], indirect=True)
def test_an_old_lock_that_was_lost_while_the_new_one_was_waited_for_is_taken_again(library: Library, old: Any) -> None:
    with holdfast.connect(library.url) as hf, holdfast.connect(library.url) as others:
        found: list[object] = []

        def take() -> None:
            with Both(old, hf.lock("new")):
                found.append(library.left())

        others.lock("new").acquire()
        taking = threading.Thread(target=take)
        taking.start()
        eventually(library.left)
        library.steal(old())
        others.lock("new").release()
        taking.join()
        assert found[0]


def test_an_old_lock_whose_server_did_not_hear_of_its_release_is_given_back_later(redis_session: RedisServer) -> None:
    redis = pytest.importorskip("redis")
    once = redis.retry.Retry(redis.backoff.NoBackoff(), 0)
    proxy = TcpProxy(redis_session.port)
    try:
        with redis.Redis(port=proxy.port, retry=once, socket_timeout=2) as client, holdfast.connect("memory://") as hf:
            with pytest.raises(redis.exceptions.TimeoutError), Both(client.lock("away"), hf.lock("new")):
                proxy.hold_back(b"EVALSHA")
            assert hf.lock("new").try_acquire() is not None
            eventually(lambda: redis_session.command("EXISTS", "away") == b":0\r\n")
    finally:
        proxy.close()


def test_threads_may_share_a_lock_of_kazoo_s_which_jams_if_they_share_it_bare(zookeeper_url: str) -> None:
    """There, who waited in vain while another thread held it leaves a node in the queue."""
    library = kazoo(zookeeper_url)
    with contextlib.ExitStack() as stack:
        hf = stack.enter_context(holdfast.connect(zookeeper_url))
        both = Both(library.connect(stack)(), hf.lock("new"))
        ahead = library.connect(stack)()
        refused: list[BaseException] = []

        def wait_in_vain() -> None:
            try:
                both.acquire(timeout_s=0.5)
            except IN_VAIN as error:
                refused.append(error)

        waiting, taking = threading.Thread(target=wait_in_vain), threading.Thread(target=ahead.acquire)
        with both:
            taking.start()
            eventually(lambda: len(nodes(zookeeper_url, "/former")) == 2)
            waiting.start()
            time.sleep(0.1)  # it is to begin while this thread holds the lock
        waiting.join()
        taking.join()
        assert refused
        ahead.release()
        assert not library.left()


def test_a_forked_child_that_leaves_the_block_gives_back_nothing_of_its_parent_s(redis_url: str) -> None:
    library = redis_py(redis_url)
    with contextlib.ExitStack() as stack:
        old, hf = library.connect(stack), stack.enter_context(holdfast.connect(redis_url))
        with Both(old, hf.lock("new")) as both_held:
            child = os.fork()
            if child == 0:
                wrong = 1
                try:
                    Both(old, hf.lock("new")).release()
                except LeaseLost:
                    wrong = 0
                finally:
                    os._exit(wrong)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
            assert library.left()
            assert both_held.is_held
        assert not library.left()


# -- asyncio


@contextlib.asynccontextmanager
async def on_a_loop(url: str) -> AsyncIterator[tuple[Callable[[], Any], aio.Client]]:
    redis_asyncio = pytest.importorskip("redis.asyncio")
    async with redis_asyncio.Redis.from_url(url) as client, aio.connect(url) as hf:
        yield lambda: client.lock("former", sleep=0.002), hf


async def member(url: str, release: str, inside: threading.Lock, turns: int) -> None:
    async with on_a_loop(url) as (old, hf):
        new = hf.lock("new", timeout_s=30)
        lock = {"old": old, "middle": lambda: aio.Both(old, new), "new": lambda: new}[release]
        for _ in range(turns):
            async with lock():
                assert inside.acquire(blocking=False), "two at once"
                await asyncio.sleep(0.001)
                inside.release()
            await asyncio.sleep(0.003)


def test_tasks_with_redis_asyncio_s_lock_move_to_ours_and_never_are_two_inside(redis_url: str) -> None:
    inside = threading.Lock()

    async def main() -> None:
        for releases in (("old", "middle", "middle"), ("middle", "middle", "new"), ("middle", "new", "new")):
            await asyncio.gather(*(member(redis_url, release, inside, 10) for release in releases))

    asyncio.run(main())
    assert not keys(redis_url)


def test_a_cancellation_at_any_moment_leaves_nothing_of_a_redis_lock_that_never_ends_by_itself(redis_url: str) -> None:
    async def main() -> None:
        async with on_a_loop(redis_url) as (old, hf):
            both = aio.Both(old, hf.lock("new"))

            async def block() -> None:
                async with both:
                    await asyncio.sleep(0.001)

            async def cancel_ever_later() -> int:
                steps, ended = 0, False
                while not ended:
                    steps += 1 + steps // 20
                    task = asyncio.create_task(block())
                    for _ in range(steps):
                        await asyncio.sleep(0)
                    ended = task.done()
                    task.cancel()
                    await asyncio.wait({task})
                    assert not await old().locked(), f"cancelled after {steps} steps"
                return steps

            # On a busy machine, replies may come within so few steps that one sweep tries too few moments.
            for _ in range(50):
                if (steps := await cancel_ever_later()) > 20:
                    break
            assert steps > 20
            async with asyncio.timeout(40), both:
                pass

    asyncio.run(main())


class LockWithAwaitedRelease(asyncio.Lock):
    async def release(self):
        super().release()


@pytest.mark.parametrize("kind", [asyncio.Lock, LockWithAwaitedRelease])
def test_an_asyncio_lock_of_an_unknown_library_is_really_acquired_and_released(kind):
    async def main():
        old = kind()
        async with holdfast.aio.connect("memory://") as hf, holdfast.aio.Both(old, hf.lock("x")):
            assert old.locked()
        assert not old.locked()

    asyncio.run(main())
