"""Signal handlers and finalizers may use holdfast while they interrupt a call of it."""

import ast
import contextlib
import inspect
import textwrap
import threading
from collections.abc import Callable
from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost, Misuse
from holdfast.core.claim_rules import Phase
from holdfast.core.claim_state import ClaimState
from holdfast.hooks import Event
from tests.support.signal_handlers import HandlerAtLine, use_in_handlers


@pytest.mark.parametrize("every", [29, pytest.param(1, marks=pytest.mark.slow)])
@pytest.mark.parametrize("engine", ["memory", "sqlite"])
def test_a_handler_may_release_and_acquire_locks_at_any_line(
    engine: str, every: int, request: pytest.FixtureRequest
) -> None:
    url = "memory://" if engine == "memory" else request.getfixturevalue("sqlite_url")
    assert use_in_handlers(url, every) > 300 / every


@pytest.mark.parametrize("engine", ["memory", "sqlite"])
def test_a_handler_may_close_the_client_in_the_middle_of_an_acquire(
    engine: str, request: pytest.FixtureRequest
) -> None:
    url = "memory://closing" if engine == "memory" else request.getfixturevalue("sqlite_url")
    number = 0
    while True:
        hf = holdfast.connect(url, patience_s=3600)
        hf.lock("held").acquire()
        with contextlib.suppress(Misuse, LeaseLost), HandlerAtLine(number, hf.close) as line, hf.lock("x"):
            pass
        hf.close()
        with holdfast.connect(url) as other:
            assert [bool(other.lock(name).try_acquire()) for name in ("held", "x")] == [True, True], line.where
        if not line.where:
            break
        number += 19
    assert number > 100


@pytest.mark.parametrize(
    "step",
    [
        ClaimState._step,
        ClaimState._end,
        ClaimState.sent_first,
        ClaimState.acquired_at_once,
        ClaimState.released_in_time,
        ClaimState.left_as_asked,
    ],
)
def test_python_has_no_place_to_run_a_handler_within_a_step_of_a_claim(step: Callable[..., object]) -> None:
    """Which is why `HandlerAtLine` passes over these lines."""
    tree = ast.parse(textwrap.dedent(inspect.getsource(step)))
    (block,) = (node for node in ast.walk(tree) if isinstance(node, ast.With))
    assert not [node for node in ast.walk(block) if isinstance(node, ast.Call | ast.For | ast.While)]
    assert Phase.__hash__ is str.__hash__  # that of other enums is written in Python
    assert Phase.__eq__ is str.__eq__


def test_a_lock_has_one_holder_even_if_a_handler_takes_it_in_the_middle_of_an_acquire() -> None:
    number = 0
    while True:
        with (
            holdfast.connect(f"memory://middle{number}") as ours,
            holdfast.connect(f"memory://middle{number}") as other,
        ):
            taken: list[Any] = []
            with HandlerAtLine(number, lambda: taken.append(other.lock("x").try_acquire())) as line:  # noqa: B023
                outer = ours.lock("x").try_acquire()
            if not line.where:
                break
            assert (outer is None) is (taken[0] is not None), line.where
        number += 3
    assert number > 200


def test_hooks_get_the_events_of_a_handler_after_the_one_that_it_interrupted() -> None:
    """So a hook may hold a lock of its own, as those of metrics libraries do."""
    mutex, kinds = threading.Lock(), []
    handle: list[Callable[[], object]] = []

    def hook(event: Event) -> None:
        with mutex:
            if handle:
                handle.pop()()
            kinds.append((event.turnstile.name, event.kind))

    with holdfast.connect("memory://", hooks=[hook]) as hf:
        handle.append(lambda: hf.lock("inner").acquire())
        hf.lock("outer").acquire()
        assert kinds == [("outer", "held"), ("inner", "held")]


def test_a_cell_that_is_being_written_is_refused_to_a_handler() -> None:
    with holdfast.connect("memory://") as hf, hf.lock("x") as lease:
        cell = hf.cell("x").open(lease)
        errors: list[Misuse] = []

        def handle() -> None:
            if cell._lock._is_in_call:
                with pytest.raises(Misuse, match="interrupted another call") as caught:
                    cell.put(b"inner")
                errors.append(caught.value)

        number = 0
        while not errors:
            with HandlerAtLine(number, handle):
                cell.put(b"outer")
            number += 6
        assert cell.value == b"outer"
