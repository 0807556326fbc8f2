"""The callers of one client pass a claim on, on every shared engine that has spare tokens."""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor, as_completed
from typing import Any

import pytest
from django.db import connection, transaction

import holdfast
import tests.support.django_live  # noqa: F401  # configures Django
from holdfast import aio
from holdfast.core.contention import cohort
from holdfast.hooks import Event
from holdfast.lab.servers import eventually
from tests.support.ledger import until

pytestmark = pytest.mark.live

WITH_SPARE_TOKENS = ("redis", "sentinel", "cluster", "sqlite", "postgres", "pgbouncer", "zookeeper")
CALLERS = 6
TIMEOUT_S = 60.0


class Events(list[Event]):
    """A hook that keeps all events."""

    def __call__(self, event: Event) -> None:
        self.append(event)

    def of(self, kind: str) -> list[Event]:
        return [event for event in self.copy() if event.kind == kind]

    def show_a_shared_claim(self) -> bool:
        claims = [event.claim.id for event in self.of("held")]
        return len(set(claims)) < len(claims)


@pytest.fixture(autouse=True)
def _cohorts_have_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cohort, "LONGEST_S", 600.0)


@pytest.fixture(params=WITH_SPARE_TOKENS)
def url(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(f"{request.param}_url"))


@pytest.fixture
def events() -> Events:
    return Events()


@pytest.fixture
def other(url: str) -> Iterator[Any]:
    with holdfast.connect(url) as client:
        yield client


@contextlib.contextmanager
def queued(other: Any, events: Events, calls: list[Callable[[], Any]]) -> Iterator[list[Future[Any]]]:
    """Run each call in a thread, and free the lock for them once all wait for it.

    An engine may have no spare tokens just yet, so the tests repeat this until a claim was shared.
    """
    events.clear()
    with ThreadPoolExecutor(len(calls)) as pool:
        with other.lock("x", timeout_s=TIMEOUT_S):
            futures = [pool.submit(call) for call in calls]
            eventually(lambda: len(events.of("waiting")) == len(calls))
        yield futures
    for future in futures:
        future.result()


def is_rising(tokens: list[int]) -> bool:
    return all(earlier < later for earlier, later in itertools.pairwise(tokens))


@pytest.mark.quick_on("postgres")
def test_callers_of_two_clients_share_claims_and_hold_one_at_a_time_with_rising_tokens(
    connect: Any, url: str, other: Any, events: Events
) -> None:
    clients = [connect(url, hooks=[events]) for _ in range(2)]
    began: list[int] = []
    ended: list[int] = []

    def count(hf: Any) -> None:
        lease = hf.lock("x").acquire(TIMEOUT_S)
        try:
            assert began == ended
            began.append(lease.token)
            cell = hf.cell("x").open(lease)
            cell.put(b"%d" % (int(cell.value or 0) + 1))
            ended.append(lease.token)
        finally:
            lease.release()

    def shares_a_claim() -> bool:
        with queued(other, events, [lambda hf=hf: count(hf) for hf in clients * CALLERS]):
            pass
        return events.show_a_shared_claim()

    eventually(shares_a_claim)
    assert is_rising(ended)
    assert int(other.cell("x").read().value) == len(ended)
    assert other.lock("x").holders() == other.lock("x").waiters() == []


@pytest.mark.quick_on("aio", "zookeeper")
def test_evict_matches_only_the_token_that_holders_shows(connect: Any, url: str, other: Any, events: Events) -> None:
    hf = connect(url, hooks=[events])
    tokens: list[int] = []

    def evict_if_shared(lease: Any) -> bool:
        (shown,) = other.lock("x").holders()
        if lease.token == shown.token:
            return False
        for token in (lease.token, shown.token - 1, shown.token + 10**9):
            assert other.evict("x", token=token) == []
        assert [evicted.token for evicted in other.evict("x", token=shown.token)] == [shown.token]
        return True

    def evicts_a_shared_claim() -> bool:
        was_evicted = False
        with queued(other, events, [lambda: hf.lock("x").acquire(TIMEOUT_S)] * CALLERS) as futures:
            # After the eviction, a caller with another claim may hold the lock beside the heirs.
            for future in as_completed(futures):
                lease = future.result()
                tokens.append(lease.token)
                try:
                    was_evicted = was_evicted or evict_if_shared(lease)
                finally:
                    with contextlib.suppress(holdfast.LeaseLost):
                        lease.release()
        return was_evicted

    eventually(evicts_a_shared_claim)
    assert events.of("lost")
    assert len(set(tokens)) == len(tokens)
    with other.lock("x", timeout_s=TIMEOUT_S) as successor:
        assert successor.token > max(tokens)


def test_a_lease_is_not_passed_on_while_a_transaction_keeps_it(url: str, other: Any, events: Events) -> None:
    with holdfast.connect(url, hooks=[events]) as hf:

        def write() -> None:
            with transaction.atomic():
                with hf.lock("x", timeout_s=TIMEOUT_S), connection.cursor() as cursor:
                    cursor.execute("SELECT 1")
                    own = events.of("held")[-1]
                hf.ping()  # an heir would have time to begin
                assert events.of("held")[-1] is own
                assert own.life not in [event.life for event in events.of("handed_over") + events.of("released")]
            connection.connection.close()  # Django never closes a database in memory

        def shares_a_claim() -> bool:
            with queued(other, events, [write] * CALLERS):
                pass
            return events.show_a_shared_claim()

        eventually(shares_a_claim)


def test_a_lease_is_not_passed_on_while_the_thread_of_a_cancelled_block_works(url: str, events: Events) -> None:
    async def work(hf: aio.Client, working: asyncio.Queue[Any]) -> None:
        may_end, has_begun = threading.Event(), asyncio.Event()
        loop = asyncio.get_running_loop()

        def step() -> None:
            loop.call_soon_threadsafe(has_begun.set)
            may_end.wait(TIMEOUT_S)

        async with hf.lock("x", timeout_s=TIMEOUT_S):
            working.put_nowait((asyncio.current_task(), has_begun, may_end))
            await asyncio.to_thread(step)

    async def shares_a_claim() -> bool:
        working: asyncio.Queue[Any] = asyncio.Queue()
        async with aio.connect(url, hooks=[events]) as hf, aio.connect(url) as other, asyncio.TaskGroup() as tasks:
            async with other.lock("x", timeout_s=TIMEOUT_S):
                events.clear()
                for _ in range(CALLERS):
                    tasks.create_task(work(hf, working))
                await until(lambda: len(events.of("waiting")) == CALLERS)
            for _ in range(CALLERS):
                task, has_begun, may_end = await working.get()
                try:
                    await has_begun.wait()
                    task.cancel()
                    await asyncio.wait([task])
                    await hf.ping()  # an heir would have time to begin
                    assert working.empty()
                finally:
                    may_end.set()
        return events.show_a_shared_claim()

    eventually(lambda: asyncio.run(shares_a_claim()))


@pytest.mark.parametrize("url", [engine for engine in WITH_SPARE_TOKENS if engine != "zookeeper"], indirect=True)
@pytest.mark.quick_on("sqlite")
def test_the_tokens_of_a_sticky_lock_rise_with_each_use(connect: Any, url: str, other: Any) -> None:
    first, second = (connect(url).lock("x", sticky=True) for _ in range(2))
    tokens: list[int] = []
    for lock in [*[first] * 20, other.lock("x"), *[second] * 20, *[first] * 20]:
        lease = lock.acquire(TIMEOUT_S)
        tokens.append(lease.token)
        lease.release()
    assert is_rising(tokens)
