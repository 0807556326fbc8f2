"""The ring of a group: in virtual time with both APIs, and once on each engine."""

import gc
from dataclasses import replace
from typing import Any
from unittest import mock

import pytest

import holdfast
from holdfast import HashRing, Jump, Maglev, Misuse, MultiProbe, Node, Unavailable, Unsupported
from holdfast.core.groups.roster import NODE, split_payload
from holdfast.hooks import RouteEvent
from holdfast.lab.servers import eventually
from holdfast.placement import ALGORITHMS
from simulator.simulation import run
from tests.core.groups.test_group import cut_off
from tests.support.apis import Api, go, held
from tests.support.engines import DOCUMENT_STORES, EXCLUSIVE, SAME_ENGINE_ELSEWHERE, SHARED
from tests.support.saved_plans import saved_plan

TTL_S, GRACE_S = 15, 20


async def join(hf: Any, name: str, **options: Any) -> tuple[Any, Any]:
    """Return the client of another process, and its membership."""
    other = hf.other()
    return other, await go(other.group("web").join(name.encode(), **options))


async def after(hf: Any, seconds: float, ring: Any) -> str:
    await go(hf.clock.advance(seconds))
    return "".join(ring.nodes)


@pytest.mark.parametrize("kind", [kind for kind in ALGORITHMS.values() if not kind.ordered])
def test_a_ring_places_keys_as_a_new_placement_over_the_members_does(api: Api, kind: Any) -> None:
    nodes = {"c": Node(2, "x y"), "a": Node(1, "x y"), "d": Node(), "b": Node(3)}
    if not kind.weighted:
        nodes = {name: node._replace(weight=1) for name, node in nodes.items()}
    options: dict[str, Any] = {"table_size": 251} if kind is Maglev else {}

    async def scenario(hf: Any) -> None:
        async with held(await go(hf.group("web").ring(kind(**options)))) as ring:
            with pytest.raises(Unavailable, match="web has no member"):
                ring.get_node(1)
            members = {name: (await join(hf, name, **node._asdict()))[1] for name, node in nodes.items()}
            assert await after(hf, 0.1, ring) == "abcd"
            await go(members["d"].release())
            assert await after(hf, 0.1, ring) == "abc"
            fixed = kind({name: nodes[name] for name in "cba"}, **options)
            assert (
                holdfast.Router(ring, repeatable=True).call(7, str)
                == holdfast.Router(ring, repeatable=True, max_load=2).call(7, str)
                == fixed.get_node(7)
            )
            assert ring.algorithm == kind.algorithm
            assert ring.locate(range(99)) == fixed.locate(range(99))
            assert [ring.get_nodes(key, 3) for key in range(30)] == [fixed.get_nodes(key, 3) for key in range(30)]
            assert (ring.fingerprint(), ring.to_dict()) == (fixed.fingerprint(), ring.copy().to_dict())
            assert [member.payload for member in await go(hf.group("web").members())] == [b"c", b"a", b"b"]

    api.run(scenario)


def test_a_restarted_member_counts_once_and_a_dead_one_goes_with_its_lease(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        crashed, dead = (await join(hf, "a"))[0], (await join(hf, "b"))[0]
        events: list[RouteEvent] = []
        ring = await go(hf.group("web").ring(hooks=[events.append]))
        cut_off(crashed)
        cut_off(dead)
        await join(hf, "a", weight=2)
        assert await after(hf, TTL_S - 1, ring) == "ab"
        assert await after(hf, 1.1, ring) == "a"
        assert ring.nodes["a"].weight == 2
        assert [event[:3] for event in events] == [
            ("added", "web", "a"),
            ("added", "web", "b"),
            ("removed", "web", "b"),
        ]

    api.run(scenario)


def test_a_dead_member_goes_when_its_lease_ends_between_two_regular_looks(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await join(hf, "a", ttl_s=12)  # a look every 2 s
        cut_off((await join(hf, "b", ttl_s=15))[0])
        ring = await go(hf.group("web").ring())
        assert await after(hf, 14.9, ring) == "ab"
        assert await after(hf, 0.2, ring) == "a"

    api.run(scenario)


def test_a_member_that_is_first_seen_at_the_end_of_its_lease_causes_no_burst_of_looks(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        hf.engine.capabilities = replace(hf.engine.capabilities, min_ttl_s=2)
        await join(hf, "a")
        cut_off((await join(hf, "b"))[0])
        await go(hf.clock.advance(TTL_S - 0.3))
        with mock.patch.object(hf.engine, "look", wraps=hf.engine.look) as look:
            ring = await go(hf.group("web").ring())
            assert await after(hf, 0.4, ring) == "a"
        assert look.call_count <= 3

    api.run(scenario)


@pytest.mark.parametrize("trouble", ["outage", "loss of data"])
def test_a_ring_keeps_its_nodes_until_they_have_had_time_to_join_again(api: Api, trouble: str) -> None:
    async def scenario(hf: Any) -> None:
        dead, *_ = [(await join(hf, name))[0] for name in "abc"]
        events: list[RouteEvent] = []
        ring = await go(hf.group("web").ring(hooks=[events.append]))
        cut_off(dead)
        if trouble == "outage":
            with hf.engine.unavailable():
                assert await after(hf, 3 * TTL_S, ring) == "abc"
                assert ring.age_s >= 3 * TTL_S
        else:
            hf.engine.queues.clear()
        assert await after(hf, GRACE_S - 1, ring) == "abc"
        assert len(await go(hf.group("web").members())) == 2
        assert await after(hf, 8, ring) == "bc"
        assert [event.node for event in events if event.kind == "removed"] == ["a"]
        assert RouteEvent("kept", "web", "a") in events

    api.run(scenario)


def test_the_nodes_that_a_ring_keeps_are_bounded(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        ring = await go(hf.group("web").ring(grace_s=60))
        for name in "abcdef":
            member = await go(hf.group("web").join(name.encode()))
            await after(hf, 0.1, ring)
            await go(member.release())
            await after(hf, 0.1, ring)
        assert "".join(ring.nodes) == "ef"
        assert await after(hf, 65, ring) == ""

    api.run(scenario)


def test_a_draining_member_is_listed_but_in_no_ring_and_leaves_nothing_behind(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        group = hf.group("web")
        member, ring = await go(group.join(b"a")), await go(group.ring())
        began = hf.clock.now()
        await go(member.drain())
        assert hf.clock.now() - began == pytest.approx(5, abs=0.1)
        await go(member.drain(0))
        assert (len(ring), len(await go(group.ring()))) == (0, 0)
        assert [one.token for one in await go(group.members())] == [member.token]
        _, successor = await join(hf, "a")
        assert await after(hf, 0.1, ring) == "a", "another process serves at that address"
        await go(successor.drain(0))
        for one in (member, successor):
            await go(one.release())
            await go(one.drain(0))
        assert await after(hf, 0.1, ring) == ""
        assert not hf.engine.queues

    api.run(scenario)


def test_a_draining_member_does_not_come_back_after_a_loss(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        member, ring = await go(hf.group("web").join(b"a")), await go(hf.group("web").ring())
        await go(member.drain())
        hf.engine.queues.clear()
        assert await after(hf, TTL_S, ring) == ""
        assert not hf.engine.queues

    api.run(scenario)


def test_a_member_that_cannot_be_a_node_is_left_out(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(hf: Any) -> None:
        group, payloads = hf.group("web"), [b"", b"\xff", b"x" * 600, b"a" + NODE + b"[2,null]"]
        for payload in payloads:
            await go(group.join(payload))
        await go(group.join(b"heavy", weight=2))
        assert list((await go(group.ring(MultiProbe()))).nodes) == [payloads[-1].decode()]
        assert [member.payload for member in await go(group.members())] == [*payloads, b"heavy"]
        assert caplog.text.count("leaves a member out") == 3

    api.run(scenario)


@pytest.mark.parametrize("rest", [b'"ab"', b'{"a":1,"b":2}', b'["a","b"]', b"[1,2]", b"[2]", b"[2,", b"\xff"])
def test_an_older_members_payload_stays_whole_if_it_only_resembles_a_weight(rest: bytes) -> None:
    assert split_payload(b"a" + NODE + rest) == (b"a" + NODE + rest, (1.0, None))


def test_wrong_arguments_are_refused(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        group = hf.group("web")
        with pytest.raises(Unsupported, match="order of joins"):
            await go(group.ring(Jump()))
        for like in ("maglev", Maglev, HashRing(["a"])):
            with pytest.raises(Misuse, match="a placement without nodes"):
                await go(group.ring(like))
        member = await go(group.join(b"a"))
        for method, option in (group.ring, "grace_s"), (group.join, "weight"), (member.drain, "wait_s"):
            for wrong in (-1, "1", float("nan"), float("inf")):
                with pytest.raises(Misuse, match=f"{option} must be"):
                    await go(method(**{option: wrong}))
        with pytest.raises(Misuse, match="zone"):
            await go(group.join(b"a", zone=""))
        with hf.engine.unavailable(), pytest.raises(Unavailable):
            await go(group.ring())

    api.run(scenario)


def test_a_ring_that_is_closed_or_dropped_stops_following(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await join(hf, "a")
        await go(hf.group("web").ring())
        async with held(await go(hf.group("web").ring())) as ring:
            gc.collect()
        await join(hf, "b")
        assert await after(hf, 6, ring) == "a"
        assert not hf.session.turnstile_watchers

    api.run(scenario)


@pytest.mark.live
@pytest.mark.parametrize(
    "engine",
    [
        *(engine for engine in SHARED if engine not in EXCLUSIVE + SAME_ENGINE_ELSEWHERE),
        *(pytest.param(store, marks=pytest.mark.slow) for store in DOCUMENT_STORES),
    ],
)
def test_a_ring_follows_joins_and_drains_on_each_engine(request: pytest.FixtureRequest, engine: str) -> None:
    url = request.getfixturevalue(f"{engine}_url")
    with holdfast.connect(url) as hf, holdfast.connect(url) as other, hf.group("ring").ring(grace_s=0) as ring:
        group = other.group("ring")
        with group.join(b"a", weight=2, zone="x") as member, group.join(b"b"):
            eventually(lambda: ring.nodes == {"a": Node(2, "x"), "b": Node()})
            member.drain(0)
            eventually(lambda: list(ring.nodes) == ["b"])
            assert [one.payload for one in group.members()] == [b"a", b"b"]
        eventually(lambda: not ring.nodes)


def test_a_member_that_is_first_seen_after_an_outage_is_kept_too() -> None:
    assert run(saved_plan("ring@documents", 30)).violations == []
