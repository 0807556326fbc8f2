"""What an acquire reports if its backend answers, but other clients win each race for the queue's document."""

import contextlib
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import holdfast
from holdfast import AcquireTimeout, OutcomeUnknown, Unavailable
from holdfast.core import engine_client
from holdfast.engines.document import requests, write_sharing
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.lab.servers import eventually

type Connect = Callable[..., Any]

KEPT_S = 600.0
"""The length of leases that outlast the test without a renewal."""


class ContendedStore(MemoryStore):
    """A backend that passes each write of a queue to ``on_write``, which returns whether to refuse it."""

    def __init__(self) -> None:
        super().__init__()
        self.on_write: Callable[[str, str, Any], bool] = lambda key, text, version: False

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        if key.startswith("queue.") and self.on_write(key, text, version):
            return None
        return super().write(key, text, version, timeout_s)

    @contextlib.contextmanager
    def contended(self, on_write: Callable[[str, str, Any], bool] = lambda key, text, version: True) -> Iterator[None]:
        before = self.on_write
        self.on_write = on_write
        try:
            yield
        finally:
            self.on_write = before


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> ContendedStore:
    monkeypatch.setattr(engine_client, "LEAST_TRY_S", 0.1)
    monkeypatch.setattr(requests, "LONGEST", 0)  # or a call without a timeout would race on for 24 s
    return ContendedStore()


@pytest.fixture
def held(store: ContendedStore) -> Iterator[holdfast.Lease]:
    """Another client's lease on the lock "x"."""
    with holdfast.connect(store) as holder:
        yield holder.lock("x", ttl_s=KEPT_S).acquire()


@pytest.fixture
def hf(store: ContendedStore, connect: Connect) -> Any:
    return connect(store, patience_s=0.2)


@pytest.mark.usefixtures("held")
@pytest.mark.parametrize("timeout_s", [0, 0.05])
@pytest.mark.parametrize("strategy", [holdfast.Queue(), holdfast.Backoff(), holdfast.Adaptive()], ids=repr)
def test_a_taken_lock_times_out(store: ContendedStore, hf: Any, strategy: Any, timeout_s: float) -> None:
    with store.contended(), pytest.raises(AcquireTimeout, match="was not free in time"):
        hf.lock("x", strategy=strategy).acquire(timeout_s)


@pytest.mark.usefixtures("held")
def test_a_try_finds_a_taken_lock_busy(store: ContendedStore, hf: Any) -> None:
    with store.contended():
        assert hf.lock("x").try_acquire() is None
        assert hf.locks(["x"]).try_acquire() is None


def test_a_free_lock_is_never_reported_as_busy(store: ContendedStore, hf: Any) -> None:
    hf.lock("x").acquire().release()
    with store.contended():
        with pytest.raises(Unavailable):
            hf.lock("x").try_acquire()
        with pytest.raises(Unavailable, match="raise the timeout"):
            hf.lock("x").acquire(0)
        with pytest.raises(Unavailable, match="raise the timeout"):
            hf.lock("x").acquire(0.05)


def test_a_cached_copy_does_not_show_that_a_lock_is_taken(store: ContendedStore, hf: Any) -> None:
    lease = hf.lock("x", ttl_s=KEPT_S).acquire()
    (key,) = store.list("queue.", "", 1.0)
    document = store.read(key, 1.0)
    assert document is not None
    assert store.delete(key, document.version, 1.0)
    with store.contended(), pytest.raises(Unavailable):
        hf.lock("x").acquire(0)
    with contextlib.suppress(holdfast.LeaseLost):
        lease.release()


@pytest.mark.usefixtures("held")
def test_a_waiter_whose_renewal_loses_its_races_times_out(store: ContendedStore, hf: Any) -> None:
    refusals = iter([False])  # only the enter is written
    with store.contended(lambda key, text, version: next(refusals, True)), pytest.raises(AcquireTimeout):
        hf.lock("x").acquire(0.15)


def test_a_wait_for_a_taken_lock_outlasts_the_patience(
    store: ContendedStore, hf: Any, held: holdfast.Lease, monkeypatch: pytest.MonkeyPatch
) -> None:
    enter = DocumentEngine.enter
    enters = 0

    def end_the_contention_at_the_second_enter(*arguments: Any) -> Any:
        nonlocal enters
        enters += 1
        if enters == 2:
            store.on_write = lambda key, text, version: False
        return enter(*arguments)

    def release_for_the_waiter() -> None:
        eventually(lambda: len(observer.lock("x").waiters()) == 1)
        held.release()

    monkeypatch.setattr(DocumentEngine, "enter", end_the_contention_at_the_second_enter)
    with holdfast.connect(store) as observer, ThreadPoolExecutor(1) as pool, store.contended():
        releasing = pool.submit(release_for_the_waiter)
        lease = hf.lock("x").acquire()
        releasing.result()
    assert lease.token > held.token
    lease.release()


@pytest.mark.usefixtures("held")
def test_an_enter_that_arrives_after_the_timeout_leaves_no_claim(store: ContendedStore, hf: Any) -> None:
    writes: list[tuple[str, str, Any]] = []

    def delay_one_and_refuse_the_others(key: str, text: str, version: Any) -> bool:
        writes.append((key, text, version))
        if len(writes) == 1:
            raise OutcomeUnknown("no reply")
        return True

    with store.contended(delay_one_and_refuse_the_others), pytest.raises(AcquireTimeout):
        hf.lock("x", ttl_s=KEPT_S).acquire(0.5)
    key, text, version = writes[0]
    MemoryStore.write(store, key, text, version, 1.0)
    eventually(lambda: not hf.lock("x").waiters())


@pytest.mark.usefixtures("held")
def test_a_backend_that_answers_no_write_is_unavailable(store: ContendedStore, hf: Any) -> None:
    def stay_silent(key: str, text: str, version: Any) -> bool:
        raise OutcomeUnknown("no reply")

    with store.contended(stay_silent), pytest.raises(Unavailable, match="no reply"):
        hf.lock("x").acquire(0.05)


@pytest.mark.parametrize("is_taken", [True, False])
def test_an_enter_that_gets_no_turn_in_its_client_times_out_only_if_the_lock_is_taken(
    store: ContendedStore, held: holdfast.Lease, is_taken: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(write_sharing, "STUCK_S", KEPT_S)
    is_writing = threading.Event()
    may_go_on = threading.Event()

    def keep_the_turn(key: str, text: str, version: Any) -> bool:
        is_writing.set()
        may_go_on.wait()
        return False

    if not is_taken:
        held.release()
    with holdfast.connect(store) as hf, ThreadPoolExecutor(1) as pool, store.contended(keep_the_turn):
        pool.submit(hf.lock("x").try_acquire)
        try:
            assert is_writing.wait(60)
            with pytest.raises(AcquireTimeout if is_taken else Unavailable):
                hf.lock("x").acquire(0.05)
        finally:
            may_go_on.set()
