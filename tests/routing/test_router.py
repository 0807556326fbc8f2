"""The router with both APIs, on a clock that the test turns."""

import asyncio
import contextlib
import contextvars
import errno
import gc
import logging
import os
import pickle
import signal
import threading
import urllib.error
import urllib.request
from collections import Counter
from typing import Any

import pytest
import trio
from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from prometheus_client import CollectorRegistry

import holdfast
from holdfast import HashRing, Misuse, Unsupported, aio, hooks
from holdfast.routing.health import MOST_REST_S
from holdfast.routing.routes import FIRST_RETRIES
from tests.routing.fleet import FIVE, Fleet


@pytest.fixture
def fleet(fleet: Fleet) -> Fleet:
    """Here one failure is evidence enough, and a node gets all its keys at once."""
    fleet.options = {"failures": 1, "warm_s": 0}
    fleet.open()
    return fleet


def test_only_the_keys_of_a_failing_node_move_and_each_to_its_next_node(fleet: Fleet) -> None:
    assert [fleet.call(key) for key in range(200)] == fleet.ring.locate(range(200))
    fleet.refuse("a")
    fleet.sent.clear()
    assert [fleet.call(key) for key in range(200)] == [fleet.ring.get_node(key, exclude=["a"]) for key in range(200)]
    assert fleet.sent.count("a") == 1
    assert fleet.router.avoided() == {"a": "ConnectionRefusedError: refused"}


@pytest.mark.parametrize("idle_s", [0, 10 * MOST_REST_S])
def test_a_node_is_tested_by_one_call_at_a_time_and_taken_back(fleet: Fleet, idle_s: float) -> None:
    key = fleet.key_of("a")
    fleet.refuse("a")
    other = fleet.call(key)
    fleet.refuse()
    fleet.now += 0.09
    assert fleet.call(key) == other
    fleet.now += 0.02 + idle_s
    beside: list[str] = []

    def meanwhile(_: str) -> None:
        fleet.now += MOST_REST_S - 1
        beside.append(fleet.call(key))

    assert (fleet.call(key, meanwhile), beside) == ("a", [other])
    assert (fleet.call(key), fleet.router.avoided()) == ("a", {})
    assert fleet.kinds() == ["failed", "avoided", "retried", "restored"]


@pytest.mark.parametrize(("timeout_s", "longest_s"), [(0, 1), (1, 10), (5, 30)])
def test_rests_double_up_to_a_bound_and_are_longer_after_timeouts(fleet: Fleet, timeout_s: int, longest_s: int) -> None:
    key, tested = fleet.key_of("a"), list[float]()
    fleet.errors["a"] = TimeoutError()

    def wait(node: str) -> None:
        if node == "a":
            tested.append(fleet.now)
            fleet.now += timeout_s

    while len(tested) < 8:
        fleet.call(key, wait)
        fleet.now += longest_s / 100
    rests = [after - before - timeout_s for before, after in zip(tested, tested[1:], strict=False)]  # noqa: RUF007
    expected = [min(longest_s, max(0.1, timeout_s) * 2**number) for number in range(7)]
    assert rests == pytest.approx(expected, abs=longest_s / 90)


def test_a_trial_that_is_cancelled_or_hangs_lets_another_begin(fleet: Fleet) -> None:
    key = fleet.key_of("a")
    fleet.refuse("a")
    fleet.call(key)
    fleet.now += 1
    fleet.errors["a"] = asyncio.CancelledError()
    with pytest.raises(asyncio.CancelledError):
        fleet.call(key)
    assert list(fleet.router.avoided()) == ["a"]
    fleet.refuse("a")

    def hang(node: str) -> None:
        if node == "a":
            fleet.refuse()
            fleet.now += MOST_REST_S
            assert fleet.call(key) == "a"

    assert fleet.call(key, hang) != "a"
    assert not fleet.router.avoided(), "the late failure of the first trial is outdated"


def test_an_answer_to_a_call_from_before_the_failure_does_not_bring_a_node_back(fleet: Fleet) -> None:
    key = fleet.key_of("a")
    assert fleet.call(key, lambda _: (fleet.refuse("a"), fleet.call(key))) == "a"
    assert list(fleet.router.avoided()) == ["a"]


@pytest.mark.parametrize("nodes", ["a", "ab", "abcde"])
def test_when_all_fail_none_is_avoided_and_retries_stay_in_the_budget(fleet: Fleet, nodes: str) -> None:
    fleet.open(list(nodes))
    fleet.refuse(*nodes)
    for key in range(400):
        with pytest.raises(ConnectionRefusedError, match="the router tried"):
            fleet.call(key)
    assert not fleet.router.avoided()
    free = len(nodes) - 1  # until each node has refused once
    assert len(fleet.sent) - 400 - free == pytest.approx(FIRST_RETRIES + 0.2 * 400 if len(nodes) > 1 else 0, abs=1)
    assert ("throttled" in fleet.kinds()) == (len(nodes) > 1)


@pytest.mark.parametrize(("share", "most"), [(0, 0), (0.5, 2), (1, 4)])
def test_no_more_than_max_avoided_is_avoided(fleet: Fleet, share: float, most: int) -> None:
    fleet.open(max_avoided=share)
    fleet.refuse(*"abcd")
    assert {fleet.call(key) for key in range(50)} == {"e"}
    assert len(fleet.router.avoided()) == most


@pytest.mark.parametrize("back", "abc")
def test_after_all_have_failed_calls_reach_those_that_came_back(fleet: Fleet, back: str) -> None:
    fleet.open(["a", "b", "c"])
    fleet.refuse("a", "b", "c")
    with pytest.raises(ConnectionRefusedError):
        fleet.call(0)
    del fleet.errors[back]
    assert {fleet.call(key) for key in range(20)} == {back}


def test_trials_cost_a_call_neither_budget_nor_one_of_its_tries(fleet: Fleet) -> None:
    fleet.open(tries=2, retry_share=0)
    key = fleet.key_of("a")
    fleet.refuse("a")
    for _ in range(150):
        fleet.now += 4
        assert fleet.call(key) != "a"
    assert fleet.sent.count("a") == 150
    _, second, third = fleet.ring.get_nodes(key, 3)
    fleet.refuse("a", second)
    fleet.now += 4
    assert fleet.call(key) == third


def test_hooks_are_notified_of_a_change_before_the_call_is_sent(fleet: Fleet) -> None:
    fleet.put_down("a")
    fleet.ring.remove_node("a")
    heard: list[str] = []
    fleet.call(1, lambda _: heard.append(fleet.events[-1].why))
    assert heard == ["it is gone"]


def test_other_errors_are_raised_at_once_also_while_the_caller_handles_a_connection_error(fleet: Fleet) -> None:
    fleet.errors["a"] = urllib.error.URLError("404")
    try:
        raise ConnectionResetError
    except ConnectionResetError:
        with pytest.raises(urllib.error.URLError):
            fleet.call(fleet.key_of("a"))
    assert (fleet.sent, fleet.events) == (["a"], [])
    fleet.errors["a"] = OSError(errno.EHOSTUNREACH, "no route")
    assert fleet.call(fleet.key_of("a")) != "a"


def test_retry_on_replaces_the_default(fleet: Fleet) -> None:
    fleet.open(retry_on=(KeyError, ConnectionRefusedError))
    fleet.errors = {"a": KeyError(), "b": TimeoutError()}
    with pytest.raises(TimeoutError):
        fleet.call(fleet.key_of("b"))
    assert list(fleet.router.avoided()) == ["b"], "it does not decide what counts against a node"
    del fleet.errors["b"]
    assert fleet.call(fleet.key_of("a")) != "a"
    assert list(fleet.router.avoided()) == ["a", "b"]


@pytest.mark.skipif(not hasattr(signal, "SIGUSR1"), reason="this system has no such signal")
def test_a_time_limit_from_a_signal_handler_is_not_retried(fleet: Fleet) -> None:
    def limit(*_: object) -> None:
        raise TimeoutError

    before = signal.signal(signal.SIGUSR1, limit)
    try:
        with pytest.raises(TimeoutError):
            fleet.call(1, lambda _: signal.raise_signal(signal.SIGUSR1))
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert (len(fleet.sent), fleet.events) == (1, [])


def test_the_router_follows_its_placement_and_forgets_removed_nodes(fleet: Fleet) -> None:
    key = fleet.key_of("a")
    fleet.refuse("a")
    fleet.call(key)
    fleet.ring.remove_node("a")
    assert not fleet.router.avoided()
    assert fleet.events[-1] == ("restored", "", "a", "it is gone")
    fleet.ring.add_node("f")
    assert fleet.call(fleet.key_of("f")) == "f"
    fleet.refuse("f")
    with pytest.raises(ConnectionRefusedError):
        fleet.call(fleet.key_of("f"), lambda _: [fleet.ring.remove_node(node) for node in fleet.ring.nodes])
    with pytest.raises(Misuse, match="no nodes"):
        fleet.call(key)


def test_a_hot_key_spills_over_by_the_nodes_weights_and_comes_back(fleet: Fleet) -> None:
    fleet.open({"a": 2, "b": 1, "c": 1}, max_load=1.25)
    key = fleet.key_of("a")
    fleet.call(key, deeper := lambda _: len(fleet.sent) < 40 and fleet.call(key, deeper))
    assert [Counter(fleet.sent)[node] for node in fleet.ring.get_nodes(key, 3)] == [25, 13, 2]
    assert Counter(fleet.kinds()) == {"spilled": 15}
    assert {event.node for event in fleet.events} == {"a"}
    assert fleet.call(key) == "a"


def test_a_call_that_has_ended_is_no_load(fleet: Fleet) -> None:
    fleet.open(max_load=1.25)
    assert [fleet.call(fleet.key_of("a")) for _ in range(10)] == ["a"] * 10


def test_the_shipped_hooks_show_a_failure_and_a_broken_hook_harms_no_call(
    fleet: Fleet, caplog: pytest.LogCaptureFixture
) -> None:
    registry, reader = CollectorRegistry(), InMemoryMetricReader()
    provider = MeterProvider([reader], shutdown_on_exit=False)
    shipped = [hooks.log_events, hooks.prometheus(registry), hooks.opentelemetry(meter_provider=provider)]
    fleet.open(name="web", hooks=[lambda _: 1 / 0, *shipped])

    def avoided() -> tuple[object, object]:
        data: Any = reader.get_metrics_data()
        metrics = {metric.name: metric for metric in data.resource_metrics[0].scope_metrics[0].metrics}
        in_telemetry = metrics["holdfast.route.avoided"].data.data_points[0].value
        return registry.get_sample_value("holdfast_nodes_avoided", {"name": "web"}), in_telemetry

    fleet.refuse("a")
    fleet.call(fleet.key_of("a"))
    assert avoided() == (1, 1)
    assert ("holdfast.route", logging.WARNING, "web: avoided a ConnectionRefusedError: refused") in caplog.record_tuples
    fleet.refuse()
    fleet.now += 1
    fleet.call(fleet.key_of("a"))
    assert avoided() == (0, 0)
    counts = [
        registry.get_sample_value("holdfast_route_events_total", {"name": "web", "event": kind})
        for kind in ("retried", "throttled")
    ]
    assert counts == [1, 0]


@pytest.mark.parametrize(
    "options",
    [
        *({option: wrong} for option in ("tries", "failures", "min_calls") for wrong in (0, 1.5, True)),
        *({"retry_on": wrong} for wrong in ([OSError], OSError(), KeyboardInterrupt, [], 0)),
        *({option: wrong} for option in ("retry_share", "max_avoided", "hedge_s", "max_load") for wrong in (-1, "1")),
        *({option: wrong} for option in ("timeout_s", "warm_s", "failure_rate") for wrong in (-1, "1")),
        *({option: wrong} for option in ("repeatable", "judge", "zone", "unsent_on") for wrong in (1, "")),
        {"timeout_s": 0},
        *({"hooks": wrong} for wrong in (print, [1], None)),
        {"max_avoided": float("nan")},
        {"placement": ["a", "b"]},
    ],
    ids=str,
)
def test_a_wrong_option_is_named(options: dict[str, Any]) -> None:
    with pytest.raises(Misuse, match=f"^{next(iter(options))} must be"):
        holdfast.Router(**{"placement": HashRing(FIVE), **options})


@pytest.mark.parametrize("hedge_s", [None, 60])
def test_a_function_of_the_other_api_is_refused(hedge_s: float | None) -> None:
    wrong: Any = str
    with pytest.raises(Misuse, match=r"use holdfast\.aio\.Router"):
        _ = holdfast.Router(HashRing(FIVE), repeatable=True, hedge_s=hedge_s).call(1, lambda _: asyncio.sleep(0))
    with pytest.raises(Misuse, match=r"use holdfast\.Router"):
        asyncio.run(aio.Router(HashRing(FIVE), repeatable=True, hedge_s=hedge_s).call(1, wrong))


def test_a_hedge_in_a_thread_answers_for_a_silent_node_which_is_avoided_after_three() -> None:
    ring, over, threads = HashRing(["a", "b"]), threading.Event(), list[threading.Thread]()
    router, (first, second) = holdfast.Router(ring, repeatable=True, hedge_s=0.001), ring.get_nodes("key", 2)
    request = contextvars.ContextVar[str]("request")
    request.set("mine")

    def send(node: str) -> tuple[str, str]:
        threads.append(threading.current_thread())
        if node == first:
            over.wait(60)
        return node, request.get()

    try:
        for _ in range(3):
            assert not router.avoided()
            assert router.call("key", send) == (second, "mine")
        assert router.avoided() == {first: "TimeoutError: a hedge answered first"}
    finally:
        over.set()
        del router
        gc.collect()
        for thread in threads:
            thread.join()


def test_the_slower_task_of_a_hedge_is_cancelled_and_so_are_both_with_their_caller() -> None:
    ring = HashRing(FIVE)
    first, second, third = ring.get_nodes("key", 3)

    async def main() -> None:
        router, tasks, both = aio.Router(ring, repeatable=True, hedge_s=0.001), list[Any](), asyncio.Event()
        silent, broken = {first}, set[str]()

        async def send(node: str) -> str:
            tasks.append(asyncio.current_task())
            if node in broken:
                raise ConnectionResetError
            if node in silent:
                if node == second:
                    both.set()
                await asyncio.Event().wait()
            return node

        assert await router.call("key", send) == second
        silent.add(second)
        call = asyncio.create_task(router.call("key", send))
        await both.wait()
        call.cancel()
        await asyncio.wait([call, *tasks])
        assert [task.cancelled() for task in tasks] == [True, False, True, True]
        broken.add(second)
        assert await router.call("key", send) == third, "a hedge that fails is retried"
        broken.update(FIVE)
        with pytest.raises(ConnectionResetError):
            await router.call("key", send)
        assert not router._routes._load

    asyncio.run(main())


def test_under_trio_calls_work_and_hedges_are_refused() -> None:
    async def send(node: str) -> str:
        await trio.lowlevel.checkpoint()
        return node

    assert trio.run(aio.Router(HashRing(["a"]), repeatable=True).call, 1, send) == "a"
    with pytest.raises(Unsupported, match="needs asyncio"):
        trio.run(aio.Router(HashRing(["a"]), repeatable=True, hedge_s=1).call, 1, send)

    async def hang(_: str) -> None:
        await trio.sleep_forever()

    with pytest.raises(TimeoutError):
        trio.run(aio.Router(HashRing(["a"]), repeatable=True, timeout_s=0.01).call, 1, hang)


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_has_none_of_its_parents_load_and_is_told_that_a_ring_is_not_its_own() -> None:
    with holdfast.connect("memory://") as hf, hf.group("forked").join(b"a"), hf.group("forked").ring() as ring:
        router = holdfast.Router(HashRing(FIVE), repeatable=True, max_load=1)

        def fork(node: str) -> int:
            if child := os.fork():
                return os.waitpid(child, 0)[1]
            code = 1
            with contextlib.suppress(BaseException):
                with pytest.raises(Misuse, match="after the fork"):
                    ring.get_node(1)
                code = router.call(1, str) != node
            os._exit(code)

        assert router.call(1, fork) == 0
        assert ring.get_node(1) == "a"


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
@pytest.mark.filterwarnings("ignore:.*fork.*:DeprecationWarning")
def test_a_forked_child_does_not_wait_for_its_parents_trial(fleet: Fleet) -> None:
    key, codes = fleet.key_of("a"), list[int]()
    fleet.refuse("a")
    fleet.call(key)
    fleet.refuse()
    fleet.now += 1

    def fork(_: str) -> None:
        if not (child := os.fork()):
            code = 1
            with contextlib.suppress(BaseException):
                code = fleet.call(key) != "a"
            os._exit(code)
        codes.append(os.waitpid(child, 0)[1])

    assert (fleet.call(key, fork), codes) == ("a", [0])


def test_a_router_says_that_it_cannot_be_pickled(fleet: Fleet) -> None:
    with pytest.raises(Misuse, match="cannot be pickled"):
        pickle.dumps(fleet.router)
