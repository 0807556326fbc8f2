"""How ``with`` statements are recognised, what that costs, and what happens where they cannot be read."""

import asyncio
import contextlib
import sys

import pytest

import holdfast
from holdfast._insides import statements
from tests.programs.holding import PassingOn, blocking_stack, blocking_with, helper


@pytest.fixture
def client():
    with holdfast.connect("memory://") as connected:
        yield connected


@pytest.fixture
def unknown_python(monkeypatch):
    monkeypatch.setattr(statements, "_is_understood", False)
    statements.warn_of_unreadable_code.cache_clear()


def test_this_python_is_understood():
    assert statements.is_readable(sys._getframe())


@pytest.mark.parametrize("instructions", ["_SEND", "_GET_AWAITABLE", "_BEFORE_SEND", "_LOAD_SPECIAL"])
def test_the_check_notices_other_bytecode(monkeypatch, instructions):
    monkeypatch.setattr(statements, instructions, ())
    assert not statements._reads_own_statements()


def test_async_with_is_recognised_in_a_function_with_many_constants():
    constants = "; ".join(f"x = 'c{number}'" for number in range(300))
    names = {}
    exec(f"async def use(probe):\n 'None comes last.'\n {constants}\n async with probe: pass", names)
    probe = statements._TrialManager()
    asyncio.run(names["use"](probe))
    assert probe.answers == [True, True, False]


@pytest.mark.usefixtures("unknown_python")
@pytest.mark.parametrize("wrap", [lambda lock: lock, PassingOn, helper])
def test_unread_statements_keep_another_generator_out_and_warn_once(client, caplog, wrap):
    lock = client.lock("x", reentrant=True, timeout_s=0)
    with wrap(lock), wrap(lock):
        pass
    for _ in blocking_with(wrap(lock)):
        with pytest.raises(holdfast.AcquireTimeout):
            next(blocking_with(wrap(lock)))
    assert caplog.text.count("cannot recognise `with` statements") == 1


@pytest.mark.usefixtures("unknown_python")
def test_the_late_exit_of_an_unread_statement_leaves_the_next_holder_alone(client):
    shared = PassingOn(client.lock("x", max_hold_s=0.2))
    late = blocking_with(shared)
    next(late)
    shared.lock = client.lock("x")
    with shared as earlier:
        pass
    assert not earlier.is_held
    with shared as lease:
        with pytest.raises(holdfast.LeaseLost):
            next(late, None)
        assert lease.is_held
    assert not shared.lock.holders()


def steps_of(function, depth=0):
    """Count the lines and calls that ``function`` runs to find out who holds a lock."""
    if depth:
        return steps_of(function, depth - 1)
    steps = []

    def trace(frame, event, _):
        if frame.f_globals["__name__"].endswith(("call_stack", ".statements", "releasing", "held_leases")):
            steps.append(event)
            return trace
        return None

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        function()
    finally:
        sys.settrace(before)
    return len(steps)


@pytest.mark.parametrize("way", [blocking_with, blocking_stack])
def test_a_wrapper_costs_the_same_at_any_depth(client, way):
    permits = PassingOn(client.semaphore("x", 2))
    with permits:
        shallow, deep = (steps_of(lambda: list(way(permits)), depth) for depth in (10, 200))
    assert shallow == deep > 0


@pytest.mark.parametrize("way", [blocking_with, blocking_stack])
def test_the_exit_of_a_wrapper_costs_the_same_among_any_number_of_holders(client, way):
    def steps_among(count):
        with contextlib.ExitStack() as stack:
            holders = [stack.enter_context(contextlib.closing(way(permits))) for _ in range(count)]
            leases = [*map(next, holders)]
            steps = steps_of(holders[0].close)
            assert [lease for lease in leases if not lease.is_held] == leases[:1]
        return steps

    permits = PassingOn(client.semaphore("x", 30))
    assert steps_among(3) == steps_among(30) > 0
    assert not client.session.held_leases.by_route


@pytest.mark.parametrize("is_read", [True, False])
def test_an_exit_that_is_interrupted_before_its_first_line_releases(client, monkeypatch, is_read):
    def interrupt(*_):
        raise KeyboardInterrupt

    monkeypatch.setattr(statements, "_is_understood", is_read)
    if is_read:
        monkeypatch.delattr("gc.get_referrers")
    before = sys.gettrace()
    with pytest.raises(KeyboardInterrupt), client.lock("x") as lease:
        sys.settrace(interrupt)
    sys.settrace(before)
    assert not lease.is_held


def test_a_stack_at_the_address_of_a_dropped_one_ends_its_own_acquisition(client):
    permits = PassingOn(client.semaphore("x", 2))
    first, second = contextlib.ExitStack(), contextlib.ExitStack()
    earlier = first.enter_context(permits)
    later = second.enter_context(permits)
    with first.pop_all():
        address = id(first)
        stacks = [second]
        del first
        while id(stacks[-1]) != address:
            if len(stacks) > 100_000:
                stacks[-1].close()
                pytest.skip("Python has given the address to another object")
            stacks.append(stacks[-1].pop_all())
        stacks[-1].close()
        assert (earlier.is_held, later.is_held) == (True, False)
