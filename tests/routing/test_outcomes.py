"""Whether a call is sent again, and what its end says about the node, are two questions."""

import asyncio
import math
import sys
import threading
from typing import Any

import pytest
import redis

import holdfast
from holdfast import HashRing, Misuse, RouteOutcome, aio, current_try
from holdfast.lab.servers import eventually
from tests.routing.fleet import FIVE, Fleet


class Reply:
    def __init__(self, status: int = 200) -> None:
        self.status, self.closes = status, 0

    def close(self) -> None:
        self.closes += 1


def by_status(found: object) -> RouteOutcome | None:
    outcomes = {503: RouteOutcome("failing", "if_repeatable"), 429: RouteOutcome("unknown", "unsent")}
    return outcomes.get(getattr(found, "status", 0))


def caused(error: Exception, **links: Any) -> Exception:
    for name, value in links.items():
        setattr(error, f"__{name}__", value)
    return error


# -- sending again


@pytest.mark.parametrize(
    ("options", "of_call"),
    [
        ({"repeatable": False}, {}),
        ({"repeatable": False, "hedge_s": 0}, {}),
        ({"repeatable": False, "retry_on": OSError}, {}),
        ({"tries": 1, "hedge_s": 0}, {}),
        ({"hedge_s": 0}, {"repeatable": False}),
    ],
    ids=str,
)
@pytest.mark.parametrize("error", [TimeoutError, ConnectionResetError, ConnectionRefusedError])
def test_a_call_that_must_not_be_repeated_is_sent_once_and_still_counts_against_its_node(
    fleet: Fleet, options: dict[str, Any], of_call: dict[str, Any], error: type[Exception]
) -> None:
    fleet.open(**options)
    fleet.errors["a"] = error()
    for _ in range(100):
        fleet.answer(fleet.key_of("a"), **of_call)
        fleet.now += 0.5
    assert len(fleet.sent) == 100
    assert 3 < fleet.sent.count("a") < 20, "it is avoided, and tested now and then"
    assert list(fleet.router.avoided()) == ["a"]


def test_a_call_can_be_repeatable_although_its_router_says_no(fleet: Fleet) -> None:
    fleet.open(repeatable=False)
    fleet.hang("a")
    assert fleet.answer(fleet.key_of("a"), repeatable=True)
    with pytest.raises(Misuse, match="repeatable must be"):
        fleet.call(1, repeatable="no")


@pytest.mark.parametrize("options", [{}, {"hedge_s": 0}, {"unsent_on": ConnectionRefusedError}], ids=str)
@pytest.mark.parametrize("of_call", [{}, {"timeout_s": 0}], ids=str)
def test_a_call_is_refused_unless_it_or_its_router_says_whether_it_is_repeatable(
    fleet: Fleet, options: dict[str, Any], of_call: dict[str, Any]
) -> None:
    fleet.router = fleet.kind(fleet.ring, **options)
    with pytest.raises(Misuse, match=r"repeatable=True .* reads .* repeatable=False .* payments"):
        fleet.call(1, **of_call)
    assert (fleet.sent, fleet.router._routes._load) == ([], 0)


@pytest.mark.parametrize(("repeatable", "sends"), [(True, 2), (False, 1)])
def test_it_is_enough_that_the_call_says_whether_it_is_repeatable(fleet: Fleet, repeatable: bool, sends: int) -> None:
    fleet.router = fleet.kind(fleet.ring)
    fleet.hang("a")
    fleet.answer(fleet.key_of("a"), repeatable=repeatable)
    assert len(fleet.sent) == sends


REFUSED = ConnectionRefusedError()


@pytest.mark.parametrize(
    ("error", "is_unsent"),
    [
        (ConnectionRefusedError(), True),
        (caused(OSError(), cause=REFUSED), True),
        (OSError(REFUSED), True),
        (caused(OSError(), cause=ExceptionGroup("", [REFUSED, ConnectionRefusedError()])), True),
        (caused(OSError(), cause=ExceptionGroup("", [REFUSED, TimeoutError()])), False),
        (caused(TimeoutError(), context=REFUSED), False),
        (caused(OSError(REFUSED), suppress_context=True), False),
        (TimeoutError(), False),
    ],
    ids=repr,
)
def test_only_a_stated_cause_proves_that_a_call_was_unsent(fleet: Fleet, error: Exception, is_unsent: bool) -> None:
    fleet.open(repeatable=False, unsent_on=ConnectionRefusedError)
    fleet.errors["a"] = error
    fleet.answer(fleet.key_of("a"))
    assert len(fleet.sent) == 1 + is_unsent


def test_errors_that_cause_each_other_end_a_call(fleet: Fleet) -> None:
    fleet.errors["a"] = error = OSError()
    error.__cause__ = caused(OSError(), cause=error)
    assert fleet.answer(fleet.key_of("a")) is None


@pytest.mark.parametrize("retry_on", [None, TimeoutError])
@pytest.mark.parametrize(("is_hidden", "sends"), [(False, 2), (True, 1)])
def test_from_none_hides_a_cause(fleet: Fleet, retry_on: Any, is_hidden: bool, sends: int) -> None:
    fleet.open(retry_on=retry_on)
    fleet.errors["a"] = caused(OSError("unknown"), context=TimeoutError(), suppress_context=is_hidden)
    fleet.answer(fleet.key_of("a"))
    assert (len(fleet.sent), "failed" in fleet.kinds()) == (sends, not is_hidden)


def test_an_explicit_tries_counts_refusals_and_the_default_does_not(fleet: Fleet) -> None:
    for options, trouble, sends in ({}, fleet.refuse, 5), ({}, fleet.hang, 3), ({"tries": 4}, fleet.refuse, 4):
        fleet.open(**options)
        trouble(*FIVE)
        fleet.answer(1)
        assert len(fleet.sent) == sends


def test_a_grpc_error_without_a_status_reaches_the_caller_and_blames_no_node(fleet: Fleet) -> None:
    """An interceptor may raise a bare ``grpc.RpcError``, which has no ``code``."""
    bare = type("RpcError", (Exception,), {"__module__": "grpc"})
    fleet.open(failures=1)
    fleet.errors["a"] = bare()
    with pytest.raises(bare):
        fleet.call(fleet.key_of("a"))
    assert (fleet.sent, fleet.router.avoided()) == (["a"], {})


# -- a full pool

FULL_POOL = "No connection available."


@pytest.mark.parametrize("options", [{}, {"retry_on": redis.ConnectionError}], ids=str)
def test_a_full_pool_is_raised_and_moves_no_key(fleet: Fleet, options: dict[str, Any]) -> None:
    fleet.open(**options)
    fleet.errors["a"] = redis.ConnectionError(FULL_POOL)
    for _ in range(30):
        with pytest.raises(redis.ConnectionError, match=FULL_POOL):
            fleet.call(fleet.key_of("a"))
    assert (fleet.sent, fleet.events, fleet.router._routes._load) == (["a"] * 30, [], 0)


def test_a_trial_that_meets_a_full_pool_goes_where_its_key_is_now(fleet: Fleet) -> None:
    fleet.put_down("a")
    stand_in = fleet.call(fleet.key_of("a"))
    fleet.now += 60
    fleet.errors["a"] = redis.ConnectionError(FULL_POOL)
    assert fleet.call(fleet.key_of("a")) == stand_in
    assert (fleet.sent[-2:], list(fleet.router.avoided())) == (["a", stand_in], ["a"])


def test_a_full_pool_ends_a_call_before_its_hedge() -> None:
    sent: list[str] = []

    def send(node: str) -> None:
        sent.append(node)
        raise redis.ConnectionError(FULL_POOL)

    with pytest.raises(redis.ConnectionError):
        holdfast.Router(HashRing(FIVE), repeatable=True, hedge_s=60).call(1, send)
    assert len(sent) == 1


def test_a_judge_can_fail_over_from_a_full_pool(fleet: Fleet) -> None:
    fleet.open(judge=lambda found: RouteOutcome("unknown", "unsent") if isinstance(found, Exception) else None)
    fleet.errors["a"] = redis.ConnectionError(FULL_POOL)
    assert fleet.call(fleet.key_of("a")) in FIVE[1:]


# -- the judge


def test_a_result_can_be_a_failure_and_is_closed_unless_the_caller_gets_it(fleet: Fleet) -> None:
    fleet.open(judge=by_status)
    fleet.results = {node: Reply(503) for node in FIVE}
    last = fleet.call(1)
    assert [fleet.results[node].closes for node in fleet.sent] == [1, 1, 0]
    assert last is fleet.results[fleet.sent[-1]]
    assert fleet.events[0].why == "Reply: judged to be a failure"


def test_a_judge_can_send_even_an_unrepeatable_call_to_the_next_node_without_blaming_the_first(fleet: Fleet) -> None:
    fleet.open(judge=by_status, repeatable=False)
    fleet.results = {"a": Reply(429), "b": Reply(503)}
    for _ in range(10):
        assert fleet.call(fleet.key_of("a")) is not fleet.results["a"]
    assert "a" not in fleet.router.avoided()
    fleet.open(judge=by_status, repeatable=False)
    fleet.results["b"] = reply = Reply(503)
    assert [fleet.call(fleet.key_of("b")) is reply for _ in range(4)] == [True, True, True, False]


def test_a_judge_overrules_what_is_known_of_an_error(fleet: Fleet) -> None:
    fleet.open(judge=lambda found: RouteOutcome("healthy") if isinstance(found, TimeoutError) else None)
    fleet.hang("a")
    assert [fleet.answer(fleet.key_of("a")) for _ in range(5)] == [None] * 5
    assert not fleet.events


@pytest.mark.parametrize(("judge", "error"), [(lambda _: 1 / 0, ZeroDivisionError), (lambda _: True, Misuse)])
def test_a_broken_judge_fails_the_call_and_leaks_nothing(fleet: Fleet, judge: Any, error: type[Exception]) -> None:
    fleet.open(judge=judge)
    fleet.results["a"] = reply = Reply()
    with pytest.raises(error):
        fleet.call(fleet.key_of("a"))
    assert (reply.closes, fleet.router._routes._load) == (1, 0)


@pytest.mark.parametrize("wrong", [("ill",), ("failing", True), (True,)])
def test_the_error_for_a_wrong_outcome_names_it(wrong: Any) -> None:
    with pytest.raises(Misuse, match="must be"):
        RouteOutcome(*wrong)


def test_any_other_error_is_the_answer_of_a_healthy_node(fleet: Fleet) -> None:
    fleet.put_down("a")
    fleet.now += 1
    fleet.errors["a"] = OSError("no such page")
    assert (fleet.answer(fleet.key_of("a")), fleet.router.avoided()) == (None, {})


@pytest.mark.parametrize(
    ("error", "sends"),
    [(OSError(REFUSED), 10), (caused(ConnectionError(), context=REFUSED), 10), (caused(OSError(), context=REFUSED), 3)],
    ids=repr,
)
def test_a_call_that_meets_a_refusal_everywhere_reaches_ten_nodes_at_most(
    fleet: Fleet, error: Exception, sends: int
) -> None:
    fleet.open(list(map(str, range(40))), failures=1)
    fleet.errors = dict.fromkeys(fleet.ring.nodes, error)
    fleet.answer(1)
    assert (len(fleet.sent), list(fleet.router.avoided())) == (sends, fleet.sent[:1])


# -- streams


@pytest.mark.parametrize("judge", [None, lambda found: RouteOutcome("healthy") if found == "a" else None])
def test_streams_that_open_and_then_break_condemn_a_node_and_one_that_works_restores_it(
    fleet: Fleet, judge: Any
) -> None:
    fleet.open(judge=judge)
    key, reports = fleet.key_of("a"), list[Any]()

    def open_stream() -> Any:
        return fleet.call(key, lambda _: reports.append(current_try().report_later()))

    for _ in range(3):
        assert (open_stream(), fleet.router.avoided()) == ("a", {})
        fleet.now += 3600
        reports[-1](ConnectionResetError("reset"))
        reports[-1](ConnectionResetError("only one failure counts"))
    fleet.now += 0.1
    assert (open_stream(), fleet.router.avoided()) == ("a", {"a": "ConnectionResetError: reset"})
    assert open_stream() != "a", "the trial lasts until its report"
    reports[-2]("the first message")
    assert not fleet.router.avoided()
    reports[-1](RouteOutcome("failing"))
    assert (fleet.kinds()[-1], fleet.router._routes._load) == ("failed", 0)


def test_there_is_no_current_try_outside_send(fleet: Fleet) -> None:
    fleet.call(1)
    with pytest.raises(Misuse, match="inside the send"):
        current_try()


# -- the deadline


def test_all_tries_share_one_deadline(fleet: Fleet) -> None:
    fleet.open(timeout_s=5, tries=5)
    fleet.errors = {node: ConnectionResetError() for node in FIVE}  # so many timeouts would suggest an overload
    left: list[float] = []

    def wait(_: str) -> None:
        left.append(current_try().remaining_s)
        fleet.now += min(2, left[-1])

    async def main() -> None:
        fleet.answer(1, wait)
        fleet.answer(1, wait, timeout_s=3)
        fleet.answer(1, wait, timeout_s=math.inf)

    asyncio.run(main())
    assert left == [5, 3, 1, 3, 1, *[math.inf] * 5]


def test_a_call_without_time_is_not_sent(fleet: Fleet) -> None:
    for timeout_s in 0, -1:
        with pytest.raises(TimeoutError, match="nothing was sent"):
            fleet.call(1, timeout_s=timeout_s)
    with pytest.raises(Misuse, match="timeout_s must be"):
        fleet.call(1, timeout_s=math.nan)
    assert not fleet.sent


@pytest.mark.parametrize("hedge_s", [None, 0, 60])
def test_the_deadline_cancels_a_task_and_counts_against_its_node(hedge_s: float | None) -> None:
    ring = HashRing(["a", "b"])
    router = aio.Router(ring, repeatable=True, timeout_s=0.01, hedge_s=hedge_s, failures=1)
    with pytest.raises(TimeoutError):
        asyncio.run(router.call(1, lambda _: asyncio.Event().wait()))
    assert (list(router.avoided()), router._routes._load) == ([ring.get_node(1)], 0)


def test_the_deadline_ends_the_wait_for_a_hedge_in_threads() -> None:
    over, reply = threading.Event(), Reply()
    with pytest.raises(TimeoutError, match="no answer within timeout_s from a"):
        holdfast.Router(HashRing(["a"]), repeatable=True, hedge_s=0, timeout_s=0.01).call(
            1, lambda _: over.wait(60) and reply
        )
    over.set()
    eventually(lambda: reply.closes == 1)


# -- the loser of a hedge


def test_the_reply_that_loses_a_hedge_in_a_thread_is_closed() -> None:
    ring, over, replies = HashRing(["a", "b"]), threading.Event(), {"a": Reply(), "b": Reply()}
    first, second = ring.get_nodes(1, 2)

    def send(node: str) -> Reply:
        assert node == second or over.wait(60)
        return replies[node]

    assert holdfast.Router(ring, repeatable=True, hedge_s=0).call(1, send) is replies[second]
    over.set()
    eventually(lambda: replies[first].closes == 1)
    assert not replies[second].closes


def test_a_task_that_has_its_reply_when_it_loses_a_hedge_has_it_closed() -> None:
    async def main() -> None:
        both, closed = asyncio.Barrier(2), asyncio.Queue[object]()

        class Stream:
            async def aclose(self) -> None:
                closed.put_nowait(self)

        async def send(node: str) -> Stream:
            try:
                await both.wait()
            except asyncio.CancelledError:
                return Stream()
            return Stream()

        won = await aio.Router(HashRing(["a", "b"]), repeatable=True, hedge_s=0).call(1, send)
        assert await asyncio.wait_for(closed.get(), 60) is not won
        assert closed.empty()

    asyncio.run(main())


@pytest.mark.parametrize("error", [TimeoutError, ValueError])
def test_the_first_try_can_still_succeed_after_its_hedge_has_failed(error: type[Exception]) -> None:
    ring = HashRing(["a", "b"])
    first = ring.get_node(1)

    async def main() -> str:
        failed = asyncio.Event()

        async def send(node: str) -> str:
            if node != first:
                raise error
            await failed.wait()
            return node

        router = aio.Router(ring, repeatable=True, hedge_s=0, retry_on=KeyError, judge=lambda _: failed.set())
        return await router.call(1, send)

    assert asyncio.run(main()) == first


def test_a_result_that_both_tries_of_a_hedge_return_stays_open() -> None:
    async def main() -> None:
        both, reply = asyncio.Barrier(2), Reply()

        async def send(node: str) -> Reply:
            await both.wait()
            return reply

        await aio.Router(HashRing(["a", "b"]), repeatable=True, hedge_s=0).call(1, send)
        await asyncio.sleep(0.01)
        assert not reply.closes

    asyncio.run(main())


def test_a_hedged_call_inside_a_handler_knows_the_context_of_an_error() -> None:
    ring = HashRing(["a", "b"])
    first, second = ring.get_nodes(1, 2)

    def send(node: str) -> str:
        if node == first:
            try:
                raise ConnectionResetError
            except OSError:
                raise ValueError  # noqa: B904
        return node

    try:
        raise KeyError
    except KeyError:
        assert holdfast.Router(ring, repeatable=True, hedge_s=60).call(1, send) == second


def test_a_judge_is_asked_about_the_deadline_of_a_hedged_call() -> None:
    router = aio.Router(
        HashRing(FIVE), repeatable=True, timeout_s=0.01, hedge_s=0, failures=1, judge=lambda _: RouteOutcome("unknown")
    )
    with pytest.raises(TimeoutError):
        asyncio.run(router.call(1, lambda _: asyncio.Event().wait()))
    assert not router.avoided()


def test_a_cancellation_while_a_reply_is_closed_ends_the_call() -> None:
    class Stream(Reply):
        async def aclose(self) -> None:
            raise asyncio.CancelledError

    router = aio.Router(HashRing(FIVE), repeatable=True, judge=by_status)
    with pytest.raises(asyncio.CancelledError):
        asyncio.run(router.call(1, lambda _: asyncio.sleep(0, Stream(503))))
    assert not router._routes._load


def test_a_refusal_is_found_behind_more_causes_than_the_recursion_limit(fleet: Fleet) -> None:
    error: Exception = ConnectionRefusedError()
    for _ in range(sys.getrecursionlimit()):
        error = caused(OSError(), cause=error)
    fleet.open(repeatable=False, unsent_on=ConnectionRefusedError)
    fleet.errors["a"] = error
    assert fleet.call(fleet.key_of("a")) in FIVE[1:]
