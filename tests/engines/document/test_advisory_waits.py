"""The thread that waits on advisory locks shares its connection with the threads that release."""

import contextlib
import itertools
import threading
from typing import Any
from unittest import mock

import pytest

from holdfast.engines.document import advisory_waits
from holdfast.engines.document.advisory_waits import AdvisoryWaits
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.hand_over_locks import HandOverLocks
from holdfast.engines.document.observed_queues import WAITING_S
from holdfast.engines.document.steps import Call
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.lab.servers import eventually
from holdfast.model import Claim, State
from tests.support.document_clients import LOCK


def waits_on(locks: Any, ahead: Any, look: Any) -> AdvisoryWaits:
    backend = mock.Mock(advisory_locks=lambda timeout_s: locks)
    return AdvisoryWaits(backend, ahead, look, lambda turnstile, read: bool(read("key")))


def test_a_claim_that_leaves_just_as_the_thread_is_done_is_released_once() -> None:
    aheads, locks, has_left = iter(["ahead"]), mock.Mock(), threading.Event()
    waits = waits_on(locks, lambda *place: next(aheads, ""), lambda turnstile: None)

    class Mutex:
        """Lets the claim leave when the thread first unlocks it."""

        def __enter__(self) -> None:
            pass

        def __exit__(self, *error: object) -> None:
            if threading.current_thread() is waits._thread and not has_left.is_set():
                has_left.set()
                waits.leave("a")

    waits._mutex = Mutex()  # type: ignore[assignment]
    assert waits.join(LOCK, ["a"], 0)
    assert has_left.wait(60)
    waits._places.put(None)
    assert waits._thread is not None
    waits._thread.join(60)
    assert locks.release.call_count == 1


@pytest.mark.parametrize("has_locks", [False, True])
def test_a_waiter_costs_a_thread_only_if_the_store_has_advisory_locks(has_locks: bool) -> None:
    class WithLocks(MemoryStore):
        def advisory_locks(self, timeout_s: float) -> None:
            return None

    engine = DocumentEngine((WithLocks if has_locks else MemoryStore)(waits=False))
    before = set(threading.enumerate())
    with contextlib.closing(engine.blocking_link()) as link:
        link.listen(lambda signal: None, lambda: None)
        for id in "ab":
            link.call(engine.enter(LOCK, Claim(id, 1, 600.0, link.inbox), False), 60.0)
        assert any(one.name == "holdfast-advisory" for one in set(threading.enumerate()) - before) == has_locks


def test_a_waiter_with_nothing_to_block_on_polls_ever_more_slowly_up_to_a_limit(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    now, looks, is_over = 0.0, list[float](), threading.Event()

    def let_pass(time_s: float) -> None:
        nonlocal now
        now += max(0.0, time_s)

    def look(turnstile: object) -> None:
        looks.append(now)
        let_pass(0.01)

    def ahead(*place: object) -> str:
        if now < 60:
            return "holder"
        is_over.set()
        return ""

    monkeypatch.setattr(advisory_waits, "monotonic", lambda: now)
    with contextlib.closing(waits_on(None, ahead, look)) as waits:
        waits._left = mock.Mock(wait=let_pass)
        assert waits.join(LOCK, ["a"], 0)
        assert is_over.wait(60)
    pauses = [later - earlier for earlier, later in itertools.pairwise(looks)]
    assert len(looks) < 100
    assert pauses[0] < 0.1
    assert max(pauses) == pytest.approx(WAITING_S, abs=0.1)


class Waiter:
    """A link whose claims wait for one that another client holds, with advisory locks that never block."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.locks = locks = mock.Mock()

        class WithLocks(MemoryStore):
            def advisory_locks(self, timeout_s: float) -> Any:
                return locks

        self.engine = DocumentEngine(WithLocks(waits=False))
        self.link, self.other = (stack.enter_context(contextlib.closing(self.engine.blocking_link())) for _ in "ab")
        self.link.listen(lambda signal: None, lambda: None)
        self.other.call(self.engine.enter(LOCK, Claim("holder", 1, 600.0, self.other.inbox), False), 60.0)

    def enter(self, id: str) -> None:
        """Return once the thread waits for this claim."""
        self.link.call(self.engine.enter(LOCK, Claim(id, 1, 600.0, self.link.inbox), False), 60.0)
        eventually(lambda: any(call.args[:1] == (id,) for call in self.locks.mock_calls))


def test_a_claim_that_has_vanished_frees_its_advisory_lock_and_the_thread() -> None:
    with contextlib.ExitStack() as stack:
        waiter = Waiter(stack)
        waiter.enter("evicted")
        waiter.other.call(waiter.engine.leave(LOCK, "evicted", False), 60.0)
        eventually(lambda: waiter.locks.release.called)
        eventually(lambda: waiter.link._advisory_waits._place is None)
        waiter.enter("next")


def test_claims_in_a_row_hold_the_advisory_lock_that_the_next_client_blocks_on() -> None:
    with contextlib.ExitStack() as stack:
        waiter = Waiter(stack)
        waiter.enter("first")
        for id, link in zip("abcd", (waiter.link, waiter.link, waiter.other, waiter.link), strict=True):
            link.call(waiter.engine.enter(LOCK, Claim(id, 1, 600.0, link.inbox), False), 60.0)
        waiter.link.call(waiter.engine.leave(LOCK, "first", False), 60.0)
        eventually(lambda: waiter.locks.wait.call_args.args[0] != "first")
        assert waiter.locks.wait.call_args.args[:2] == ("b", "holder")


@pytest.mark.parametrize("meanwhile", ["leave", "close", "interruption"])
def test_a_connection_that_carries_a_call_serves_nothing_else_and_is_freed_afterwards(
    monkeypatch: pytest.MonkeyPatch, meanwhile: str
) -> None:
    monkeypatch.setattr(advisory_waits, "FRESH_S", 3600.0)
    aheads = iter(["ahead"])
    locks = mock.Mock(spec=HandOverLocks)
    call = Call("read", ("key",), 60.0)
    free = locks.release if meanwhile == "leave" else locks.close

    def read(*arguments: object) -> None:
        assert waits.carry(call, lambda call: "from the backend") == "from the backend"
        if meanwhile == "interruption":
            raise KeyboardInterrupt
        if meanwhile == "leave":
            waits.leave("a")
        else:
            waits.close()
            assert waits._thread is not None
            waits._thread.join(60)
        assert not free.called

    locks.read.side_effect = read
    with contextlib.closing(waits_on(locks, lambda *place: next(aheads, ""), None)) as waits:
        assert waits.join(LOCK, ["a"], 0)
        eventually(lambda: waits._is_idle)
        with pytest.raises(KeyboardInterrupt) if meanwhile == "interruption" else contextlib.nullcontext():
            waits.carry(call, mock.Mock())
        eventually(lambda: free.call_count == 1)


def test_a_claim_that_returns_while_the_thread_lets_go_of_it_has_to_poll() -> None:
    locks, may_go_on = mock.Mock(), threading.Event()
    locks.wait.side_effect = lambda *arguments: may_go_on.wait(60)
    waits = waits_on(locks, lambda *place: "ahead", lambda turnstile: None)
    with contextlib.closing(waits):
        assert waits.join(LOCK, ["a"], 0)
        eventually(lambda: locks.wait.called)
        waits.leave("a")
        is_woken = waits.join(LOCK, ["a"], 0)
        may_go_on.set()
    assert not is_woken


def test_a_renewal_that_finds_its_claim_gone_does_not_wait_for_the_advisory_lock_to_be_freed() -> None:
    with contextlib.ExitStack() as stack:
        waiter, freed_by = Waiter(stack), list[str]()
        waiter.locks.release.side_effect = lambda timeout_s: freed_by.append(threading.current_thread().name)
        waiter.enter("evicted")
        waiter.other.call(waiter.engine.leave(LOCK, "holder", False), 60.0)
        eventually(lambda: waiter.link._advisory_waits._is_idle)
        waiter.other.call(waiter.engine.leave(LOCK, "evicted", False), 60.0)
        (renewal,) = waiter.engine.renew([(LOCK, Claim("evicted", 1, 600.0, waiter.link.inbox))])
        assert waiter.link.call(renewal, 60.0)["evicted"].state is State.GONE
        eventually(lambda: waiter.link._advisory_waits._place is None)
        assert freed_by == ["holdfast-advisory"]
