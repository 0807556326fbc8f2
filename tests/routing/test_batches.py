"""`call_many` of the blocking router, and of the async one under asyncio and trio."""

import asyncio
import contextlib
import io
import itertools
import pickle
import random
from collections import Counter
from collections.abc import Callable
from typing import Any

import anyio
import anyio.lowlevel
import pytest

import holdfast
from holdfast import BatchFailed, HashRing, Maglev, Misuse, Node, RouteOutcome, aio
from holdfast.routing.batch import EARLY_ROUNDS
from holdfast.routing.health import MOST_REST_S
from holdfast.routing.router_base import RouterBase
from holdfast.routing.routes import _FULL_SEARCH, FIRST_RETRIES, TRIES, Routes
from tests.routing.fleet import FIVE, Fleet

KEYS = list(range(60))
ZONED = {name: Node(zone="east" if name in "abc" else "west") for name in FIVE}

on_both_loops = pytest.mark.parametrize("backend", ["asyncio", "trio"])


class BatchFleet(Fleet):
    def __init__(self, backend: str) -> None:
        super().__init__(holdfast.Router if backend == "threads" else aio.Router)
        self.backend = backend

    def call_many(self, keys: Any = KEYS, meanwhile: Callable[[str, Any], object] | None = None, **options: Any) -> Any:
        def send(node: str, group: list[int]) -> object:
            self.sent.append(node)
            if meanwhile is not None:
                meanwhile(node, group)
            if node in self.errors:
                raise self.errors[node]
            return self.results.get(node, node)

        async def send_async(node: str, group: list[int]) -> object:
            return send(node, group)

        if self.backend == "threads":
            return self.router.call_many(keys, send, **options)
        return anyio.run(lambda: self.router.call_many(keys, send_async, **options), backend=self.backend)

    def failure(self, *args: Any, **options: Any) -> BatchFailed:
        with pytest.raises(BatchFailed) as failed:
            self.call_many(*args, **options)
        return failed.value

    def keys_of(self, *nodes: str) -> list[int]:
        return [key for key in KEYS if self.ring.get_node(key) in nodes]


@pytest.fixture(params=["threads", "asyncio", "trio"])
def fleet(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Any:
    made = BatchFleet(request.param)
    monkeypatch.setattr(RouterBase, "_now", staticmethod(lambda: made.now))
    monkeypatch.setattr(RouterBase, "_random", staticmethod(lambda: 1.0))
    made.open()
    yield made
    assert made.router._routes._load == 0, "a try was never ended"


def replies(pairs: Any) -> dict[int, Any]:
    found = {key: reply for keys, reply in pairs for key in keys}
    assert len(found) == sum(len(keys) for keys, _ in pairs), "a key was served twice"
    return found


def test_each_node_gets_its_keys_in_one_request(fleet: BatchFleet) -> None:
    assert sorted(fleet.call_many(iter(KEYS))) == sorted((fleet.keys_of(node), node) for node in FIVE)
    assert fleet.call_many([7, 7]) == [([7, 7], fleet.ring.get_node(7))]
    assert fleet.call_many([]) == []


@pytest.mark.parametrize("is_known", [False, True])
@pytest.mark.parametrize(
    ("nodes", "kind", "zone"),
    [(FIVE, HashRing, None), (FIVE, Maglev, None), (ZONED, HashRing, None), (ZONED, HashRing, "east")],
)
def test_keys_fail_over_to_the_nodes_of_single_calls(
    fleet: BatchFleet, nodes: Any, kind: Any, zone: str | None, is_known: bool
) -> None:
    def set_up(dead: str) -> None:
        fleet.open(nodes, kind, zone=zone, failures=3 if is_known else 1000, min_calls=1000)
        fleet.refuse(*dead)
        if is_known:
            fleet.put_down(*dead)
        elif zone is not None:
            # A third try leaves the zone, so a key's node depends on which failures the router has seen before.
            for key in KEYS:
                fleet.call(key)

    for dead in ("a", "ab", "abc"):
        set_up(dead)
        expected = {key: fleet.call(key) for key in KEYS}
        set_up(dead)
        assert replies(fleet.call_many()) == expected
        if is_known:
            assert max(Counter(fleet.sent).values()) == 1


def test_batches_teach_the_router_to_avoid_a_node_and_to_take_it_back(fleet: BatchFleet) -> None:
    fleet.hang("a")
    for _ in range(10):
        fleet.call_many()
    assert fleet.sent.count("a") == 3
    assert list(fleet.router.avoided()) == ["a"]
    fleet.errors.clear()
    fleet.now += MOST_REST_S
    assert (fleet.keys_of("a"), "a") in fleet.call_many()
    assert not fleet.router.avoided()


@pytest.mark.parametrize("has_time_to_retry", [False, True])
def test_a_failing_stand_in_is_avoided_too(fleet: BatchFleet, has_time_to_retry: bool) -> None:
    fleet.put_down("a")
    fleet.hang("a", "b")
    keys = [key for key in KEYS if fleet.ring.get_node(key, exclude=["a"]) == "b"]
    assert set(keys) & set(fleet.keys_of("a"))
    for _ in range(3):
        fleet.call_many(keys) if has_time_to_retry else fleet.failure(keys, timeout_s=0.001)
    assert list(fleet.router.avoided()) == ["a", "b"]


def test_a_key_that_breaks_every_node_condemns_only_its_own(fleet: BatchFleet) -> None:
    poison = fleet.key_of("a")

    def crash(_: str, keys: list[int]) -> None:
        if poison in keys:
            raise ConnectionResetError

    for _ in range(25):
        assert poison in fleet.failure(KEYS, crash).unserved
    assert list(fleet.router.avoided()) == ["a"]


def test_one_error_carries_the_served_pairs_and_the_unserved_keys(fleet: BatchFleet) -> None:
    fleet.hang("a", "b")
    error = fleet.failure(repeatable=False)
    assert sorted(fleet.sent) == list(FIVE)
    assert sorted(error.unserved) == fleet.keys_of("a", "b")
    assert sorted(replies(error.served)) == fleet.keys_of("c", "d", "e")
    assert error.__cause__ in fleet.errors.values()
    assert str(error) == f"{len(error.unserved)} of 60 keys were not served: TimeoutError: timed out"
    assert vars(pickle.loads(pickle.dumps(error))) == vars(error)


def test_only_an_unsent_group_fails_over_if_the_call_is_not_repeatable(fleet: BatchFleet) -> None:
    fleet.open(repeatable=False, unsent_on=ConnectionRefusedError)
    fleet.errors = {"a": ConnectionRefusedError()}
    assert sorted(replies(fleet.call_many())) == KEYS
    fleet.errors = {"a": ValueError("an answer")}
    assert fleet.failure(repeatable=True).unserved == fleet.keys_of("a")


def test_a_key_gets_no_more_than_its_tries(fleet: BatchFleet) -> None:
    nodes = [f"node{number}" for number in range(30)]  # so many that some have not failed when the tries are used up
    fleet.open(nodes, tries=2)
    fleet.errors = {node: ConnectionResetError() for node in nodes}
    keys = [key for key in range(200) if fleet.ring.get_node(key) == "node0"]
    tries = Counter[int]()
    error = fleet.failure(keys, lambda _, group: tries.update(group))
    assert tries == dict.fromkeys(keys, 2)
    assert (error.served, sorted(error.unserved)) == ([], keys)


@pytest.mark.parametrize("failing", [1, 15, 29, 30])
@pytest.mark.parametrize("error", [ConnectionRefusedError, ConnectionResetError])
def test_a_failed_node_is_asked_once_and_any_other_twice(fleet: BatchFleet, failing: int, error: Any) -> None:
    nodes = [f"node{number}" for number in range(30)]
    keys = list(range(1000))
    fleet.open(nodes)
    fleet.errors = {node: error() for node in nodes[:failing]}
    if failing == len(nodes):
        assert sorted(fleet.failure(keys).unserved) == keys
    else:
        assert replies(fleet.call_many(keys)) == {key: fleet.ring.get_node(key, exclude=fleet.errors) for key in keys}
    for node, requests in Counter(fleet.sent).items():
        assert requests <= (1 if node in fleet.errors else 2)


def test_keys_that_share_a_retry_keep_their_own_tries(fleet: BatchFleet) -> None:
    fleet.open(judge=lambda _: RouteOutcome("healthy", "if_repeatable"))  # as for a miss
    asked: dict[int, list[str]] = {key: [] for key in KEYS}
    fleet.call_many(KEYS, lambda node, keys: [asked[key].append(node) for key in keys])
    assert asked == {key: list(fleet.ring.get_nodes(key, TRIES)) for key in KEYS}


def test_keys_keep_their_order_of_nodes_while_all_nodes_are_down(fleet: BatchFleet) -> None:
    fleet.refuse(*FIVE)
    for _ in range(3):
        fleet.failure()
    assert fleet.router._routes._health.is_outage
    fleet.refuse("a")
    expected = {key: fleet.ring.get_node(key, exclude=["a"]) for key in KEYS}
    assert replies(fleet.call_many()) == expected


@on_both_loops
@pytest.mark.parametrize("steps_apart", [1, 2, 3, 10])
def test_nodes_that_fail_one_after_another_cause_a_bounded_number_of_requests(backend: str, steps_apart: int) -> None:
    nodes = [f"node{number}" for number in range(40)]
    keys = list(range(2000))
    requests = Counter[str]()
    failed = set[str]()

    async def send(node: str, group: list[int]) -> str:
        assert node not in failed
        requests[node] += 1
        if (number := nodes.index(node)) >= 30:
            return node
        for _ in range(number * steps_apart):
            await anyio.lowlevel.checkpoint()
        failed.add(node)
        raise ConnectionRefusedError

    ring = HashRing(nodes)
    served = replies(anyio.run(aio.Router(ring, repeatable=True).call_many, keys, send, backend=backend))
    assert served == {key: ring.get_node(key, exclude=failed) for key in keys}
    assert max(requests.values()) <= EARLY_ROUNDS + 2


def test_a_failed_group_takes_one_retry_from_the_budget(fleet: BatchFleet) -> None:
    fleet.open(retry_share=0, max_avoided=0)
    fleet.errors = {"a": ConnectionResetError()}
    for _ in range(int(FIRST_RETRIES)):
        fleet.call_many()
    assert fleet.failure().unserved == fleet.keys_of("a")


def test_a_refused_reply_is_closed_unless_it_is_the_last(fleet: BatchFleet) -> None:
    fleet.open(judge=lambda found: RouteOutcome("failing", "if_repeatable") if isinstance(found, io.StringIO) else None)
    reply = fleet.results["a"] = io.StringIO()
    assert (fleet.keys_of("a"), reply) in fleet.call_many(repeatable=False)
    assert not reply.closed
    assert replies(fleet.call_many()) == {key: fleet.ring.get_node(key, exclude=["a"]) for key in KEYS}
    assert reply.closed


def test_an_error_of_the_judge_is_raised_as_it_is_and_the_replies_are_closed(fleet: BatchFleet) -> None:
    judged = itertools.count()
    fleet.open(judge=lambda _: None if next(judged) < 2 else 1 / 0)
    fleet.results = {node: io.StringIO() for node in FIVE}
    with pytest.raises(ZeroDivisionError):
        fleet.call_many()
    assert all(fleet.results[node].closed for node in fleet.sent)


def test_an_interrupt_ends_the_call_and_blames_no_node(fleet: BatchFleet) -> None:
    class Interrupt(BaseException):
        pass

    fleet.open(failures=1)
    fleet.errors = {"c": Interrupt()}
    with pytest.raises(Interrupt):
        fleet.call_many()
    assert not fleet.events


def test_send_may_empty_its_list_and_is_not_hedged(fleet: BatchFleet) -> None:
    fleet.open(hedge_s=0)
    fleet.refuse("a")
    assert sorted(replies(fleet.call_many(KEYS, lambda _, keys: keys.clear()))) == KEYS
    assert "hedged" not in fleet.kinds()


def test_no_group_begins_after_the_deadline(fleet: BatchFleet) -> None:
    remaining = []

    def take_long(_: str, __: object) -> None:
        remaining.append(holdfast.current_try().remaining_s)
        fleet.now += 100

    error = fleet.failure(KEYS, take_long, timeout_s=200)
    assert remaining == [200, 100]
    assert sorted([*replies(error.served), *error.unserved]) == KEYS
    assert isinstance(error.__cause__, TimeoutError)
    assert not fleet.events


@pytest.mark.parametrize("keys", ["user:7", b"user:7", 7, None, [None]])
def test_wrong_keys_are_refused_before_anything_is_sent(fleet: BatchFleet, keys: object) -> None:
    with pytest.raises(Misuse):
        fleet.call_many(keys)
    assert not fleet.sent


def test_a_send_of_the_other_api_is_misuse() -> None:
    async def send(node: str, keys: object) -> None: ...

    with pytest.raises(Misuse, match="send is async"):
        holdfast.Router(HashRing(FIVE), repeatable=True).call_many(KEYS, send)
    with pytest.raises(Misuse, match="send is not async"):
        asyncio.run(aio.Router(HashRing(FIVE), repeatable=True).call_many(KEYS, lambda *_: 1))


@on_both_loops
def test_a_slow_group_delays_neither_the_others_nor_their_failover(backend: str) -> None:
    ring = HashRing(FIVE)

    async def main() -> Any:
        others_served = anyio.Event()
        pending = {key for key in KEYS if ring.get_node(key, exclude=["a"]) != "b"}

        async def send(node: str, keys: list[int]) -> str:
            if node == "a":
                raise ConnectionRefusedError
            if node == "b":
                await others_served.wait()
            pending.difference_update(keys)
            if not pending:
                others_served.set()
            return node

        with anyio.fail_after(30):
            return await aio.Router(ring, repeatable=True).call_many(KEYS, send)

    assert sorted(replies(anyio.run(main, backend=backend))) == KEYS


@on_both_loops
def test_the_timeout_cancels_hung_groups_and_counts_against_their_nodes(backend: str) -> None:
    router = aio.Router(HashRing(["a", "b", "c"]), repeatable=True, failures=1, timeout_s=0.05)

    async def send(node: str, keys: list[int]) -> None:
        await anyio.sleep_forever()

    keys = [key for key in KEYS if router._routes._placement.get_node(key) != "c"]
    with pytest.raises(BatchFailed) as failed:
        anyio.run(router.call_many, keys, send, backend=backend)
    assert isinstance(failed.value.__cause__, TimeoutError)
    assert sorted(failed.value.unserved) == keys
    assert list(router.avoided()) == ["a", "b"]


@on_both_loops
def test_a_cancellation_ends_all_tries_and_closes_the_replies(backend: str) -> None:
    router = aio.Router(HashRing(FIVE), repeatable=True, failures=1)
    reply = io.StringIO()
    sent = []

    async def main() -> None:
        async def send(node: str, keys: list[int]) -> object:
            sent.append(node)
            if len(sent) == 1:
                return reply
            scope.cancel()
            return await anyio.sleep_forever()

        with anyio.CancelScope() as scope:
            await router.call_many(KEYS, send)
        assert scope.cancelled_caught

    anyio.run(main, backend=backend)
    assert reply.closed
    assert not router.avoided()
    assert router._routes._load == 0


def test_a_send_that_is_cancelled_by_itself_drops_no_keys_silently() -> None:
    async def send(node: str, keys: list[int]) -> None:
        if node == "a":
            raise asyncio.CancelledError

    with pytest.raises(asyncio.CancelledError):
        asyncio.run(aio.Router(HashRing(FIVE), repeatable=True).call_many(KEYS, send))


@pytest.mark.parametrize("options", [{}, {"zone": "east"}, {"max_load": 1.25}, {"max_avoided": 0.4}], ids=str)
def test_a_shortened_search_chooses_the_node_of_a_full_one(
    fleet: BatchFleet, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any]
) -> None:
    choose = Routes._choose
    shortened = []

    def compare(routes: Routes, call: Any, now: float, search: Any) -> Any:
        # A retry must skip the nodes that have failed. All else is only meant to save time.
        full = _FULL_SEARCH._replace(skipped=search.skipped) if call.nodes else _FULL_SEARCH
        shortened.append(search != full)
        choice = choose(routes, call, now, search)
        assert choice == choose(routes, call, now, full)
        return choice

    monkeypatch.setattr(Routes, "_choose", compare)
    fleet.open(ZONED, failures=1, **options)
    chance = random.Random(1)
    for _ in range(30):
        chance.choice([fleet.refuse, fleet.hang])(*chance.sample(FIVE, chance.choice([0, 2, 4, 5, 5])))
        fleet.now += chance.choice([0, 0.1, 2])
        with contextlib.suppress(BatchFailed):
            fleet.call_many()
        fleet.answer(chance.choice(KEYS))
    assert any(shortened)
