"""After Ctrl-C between any two lines, no claim is left behind, and the client still works."""

import gc
import linecache
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import FrameType
from typing import Any
from unittest import mock

import pytest

import holdfast
from holdfast import sync
from holdfast.engines.memory import MemoryEngine
from holdfast.lab.servers import eventually
from holdfast.model import Claim, Turnstile

pytestmark = pytest.mark.filterwarnings("ignore:a lease on:ResourceWarning")

LOCK = Turnstile("lock", "x", 1)
OTHER = Claim("other", 1, 600.0)


@pytest.fixture(autouse=True)
def small_heap() -> Iterator[None]:
    """Exempt what earlier tests have left from the hundreds of collections here."""
    gc.collect()
    gc.freeze()
    # If a coroutine that never began is collected inside a named tuple's constructor, Python fails to warn of it.
    gc.disable()
    yield
    gc.collect()
    gc.enable()  # `gc.unfreeze()` would also undo the freeze of conftest.py, and slow all later tests


def outwards(frame: FrameType | None) -> Iterator[FrameType]:
    while frame is not None:
        yield frame
        frame = frame.f_back


class Tracer:
    """Interrupts the running thread at the n-th line of ours that it comes to.

    Not inside the engine, which is another machine elsewhere.
    """

    OURS = str(Path(holdfast.__file__).parent)

    def __init__(self, at: int) -> None:
        self.left = at

    def __call__(self, frame: FrameType, event: str, arg: object) -> Any:
        code = frame.f_code
        caller = frame.f_back.f_code.co_filename if frame.f_back is not None else ""
        if not code.co_filename.startswith(self.OURS) or "engines" in code.co_filename + caller:
            return None
        if any(outer.f_code.co_name == "__del__" for outer in outwards(frame)):  # where Python swallows it
            return None
        # A tracer comes to a `with` again between the end of its block and its exit, where no interrupt ever comes.
        if event == "line" and "mutex:" not in linecache.getline(code.co_filename, frame.f_lineno):
            self.left -= 1
            if self.left < 0:
                sys.settrace(None)
                raise KeyboardInterrupt
        return self


def interrupt_block(at: int) -> bool:
    """Whether a ``with`` has as many lines as to be interrupted at this one."""
    engine, kept = MemoryEngine(), list[BaseException]()
    with sync.Client(engine) as hf:
        other = hf.lock("other").acquire()  # all is opened
        tracer, before = Tracer(at), sys.gettrace()
        try:
            sys.settrace(tracer)
            with hf.lock("x"):
                pass
        except KeyboardInterrupt as error:
            kept.append(error)
        finally:
            sys.settrace(before)
        eventually(lambda: "lock:x" not in engine.queues, what=f"still held: line {at}")
        with hf.lock("x", timeout_s=60) as lease:
            assert lease.is_held
        other.release()
    return tracer.left < 0


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning")
def test_an_interrupt_between_any_two_lines_leaves_no_lock_taken() -> None:
    """That holds although the exception is kept, and its traceback keeps the lease from being collected."""
    at = 0
    while interrupt_block(at):
        at += 1
    assert at > 100


def interrupt_both(at: int) -> bool:
    """The same up to the body, with an old lock that nobody but `Both` gives back."""
    old, engine = threading.Lock(), MemoryEngine()
    with sync.Client(engine) as hf:
        other = hf.lock("other").acquire()
        both = sync.Both(old, hf.lock("x"))
        tracer, before = Tracer(at), sys.gettrace()
        try:
            sys.settrace(tracer)
            with both:
                sys.settrace(before)
        except KeyboardInterrupt:
            pass
        finally:
            sys.settrace(before)
        eventually(lambda: not old.locked(), what=f"still held: line {at}")
        eventually(lambda: gc.collect() >= 0 and "lock:x" not in engine.queues, what=f"still held: line {at}")
        other.release()
    return tracer.left < 0


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning")
def test_an_interrupt_between_any_two_lines_of_taking_both_leaves_neither_taken() -> None:
    at = 0
    while interrupt_both(at):
        at += 1
    assert at > 150


def interrupt_sticky_block(at: int, wanted: bool) -> bool:
    """The same for a sticky lock that is kept already; ``wanted``: it is to be handed over at the end of the block."""
    engine = MemoryEngine()
    blocking = engine.blocking_link()
    with sync.Client(engine) as hf:
        lock = hf.lock("x", sticky=True)
        with lock:
            pass
        tracer, before = Tracer(at), sys.gettrace()
        try:
            sys.settrace(tracer)
            with lock:
                if wanted:
                    blocking.call(engine.enter(LOCK, OTHER, False), 1.0)
        except KeyboardInterrupt:
            pass
        finally:
            sys.settrace(before)
        gc.collect()
        blocking.call(engine.enter(LOCK, OTHER, False), 1.0)
        eventually(
            lambda: gc.collect() >= 0 and list(engine.queues["lock:x"].claims) == [OTHER.id],
            what=f"not handed over: line {at}",
        )
        blocking.call(engine.leave(LOCK, OTHER.id, False), 1.0)
        with lock as lease:
            assert lease.is_held
    return tracer.left < 0


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning")
@pytest.mark.parametrize("wanted", [False, True])
def test_an_interrupt_at_any_line_of_a_sticky_block_leaves_the_lock_available(wanted: bool) -> None:
    at = 0
    while interrupt_sticky_block(at, wanted):
        at += 1
    assert at > 40


def interrupt_sticky_release(at: int, *, is_due: bool, is_lost: bool) -> bool:
    """Whether a release with a thread waiting behind it has that many lines. The renewer finishes it late."""
    engine, postponed = MemoryEngine(), list[Any]()
    with sync.Client(engine) as hf, ThreadPoolExecutor(1) as thread:
        lock, renewer = hf.lock("x", sticky=True), hf.session.renewer
        first = lock.acquire()
        use: Any = first._claim_state
        second = thread.submit(lock.acquire, timeout_s=20)
        eventually(lambda: hf.session.waiters.lines)
        if is_due:
            use.kept_lease.yield_at = 0.0
        tracer, before = Tracer(at), sys.gettrace()
        with mock.patch.object(renewer, "orphan", lambda *given: postponed.append(given)):
            try:
                sys.settrace(tracer)
                first.release()
            except KeyboardInterrupt:
                if not postponed:  # the release has not begun, or is complete
                    first.release()
            finally:
                sys.settrace(before)
        if use.kept_lease.user is use and is_lost:
            engine.blocking_link().call(engine.leave(LOCK, use.claim_state.claim.id, True), 1.0)
            hf.session.registry.lose(use.claim_state, "the test took it away")
        elif use.kept_lease.user is not use and not is_due:
            second.result()
        for given in postponed:
            renewer.orphan(*given)
        lease = second.result()
        eventually(lambda: use.ended)
        assert lease.is_held, f"line {at}"
        lease.release()
    gc.collect()  # a coroutine that never began would otherwise warn in a later test
    return tracer.left < 0


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited:RuntimeWarning")
@pytest.mark.parametrize("is_lost", [False, True])
@pytest.mark.parametrize("is_due", [False, True])
def test_an_interrupted_sticky_release_leaves_the_lock_to_the_next_thread(is_due: bool, is_lost: bool) -> None:
    at = 0
    while interrupt_sticky_release(at, is_due=is_due, is_lost=is_lost):
        at += 1
    assert at > 20
