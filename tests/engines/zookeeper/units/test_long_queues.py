"""What holders and members on ZooKeeper still notice when they do not list their queue."""

import pytest

from holdfast.engines.zookeeper.queue import SHORT_QUEUE
from holdfast.errors import Unavailable
from holdfast.model import UNBOUNDED, State, Turnstile
from tests.support.zookeeper_rig import Keeper

HELD = SHORT_QUEUE + 2
POOL = Turnstile("semaphore", "x", HELD + 3)
GROUP = Turnstile("group", "x", UNBOUNDED, announces=True)


@pytest.fixture(autouse=True)
def _streak(me: Keeper, other: Keeper) -> None:
    me.turnstile = other.turnstile = POOL
    for number in range(HELD):
        me.enter(f"h{number}")


@pytest.mark.parametrize("nowait", [False, True])
def test_a_streak_admits_without_a_listing_until_the_permits_are_gone(me: Keeper, nowait: bool) -> None:
    for id, weight in [("a", 2), ("b", 1)]:
        assert me.enter(id, weight, nowait=nowait).state is State.ADMITTED
        assert "GetChildren" not in me.sent
    assert me.enter("c", nowait=nowait).state is (State.BUSY if nowait else State.WAITING)


@pytest.mark.parametrize("nowait", [False, True])
def test_a_claim_that_comes_between_is_counted(me: Keeper, other: Keeper, nowait: bool) -> None:
    me.before("Create2", lambda: other.enter("o", 3))
    assert me.enter("a", nowait=nowait).state is (State.BUSY if nowait else State.WAITING)
    assert ("a" in me.stored) != nowait


def test_two_claims_under_way_cannot_both_take_the_last_permits(me: Keeper) -> None:
    me.before("Create2", lambda: me.enter("first", 2))
    assert me.enter("second", 2).state is State.WAITING


def test_clients_that_take_turns_need_one_round_trip(me: Keeper, other: Keeper) -> None:
    for id in "ab":
        other.enter(f"o{id}", 0)
        me.enter(id)
    assert me.sent == ["Create2", "GetChildren"]


def test_a_streak_does_not_outlast_its_queue(me: Keeper, other: Keeper) -> None:
    for number in range(HELD):
        other.leave(f"h{number}")
    me.server.counter = HELD - 1  # as in a new znode, whose counter has come as far
    other.enter("o", POOL.capacity)
    assert me.enter("a").state is State.WAITING


@pytest.mark.parametrize("turnstile", [POOL, GROUP])
def test_a_tombstone_is_found_without_a_listing(me: Keeper, other: Keeper, turnstile: Turnstile) -> None:
    me.turnstile = other.turnstile = turnstile
    other.leave("late", tombstone=True)
    for id in "ab":
        me.enter(id, 0)
    assert me.enter("late", 0).state is State.TOMBSTONED
    assert "late" not in me.stored


def test_a_member_joins_once_if_a_reply_is_lost(me: Keeper) -> None:
    me.turnstile = GROUP
    me.lose_reply("Create2")
    with pytest.raises(Exception, match="broke"):
        me.enter("a", 0)
    assert me.enter("a", 0).state is State.ADMITTED
    assert me.stored == ["a"]


def test_a_member_finds_its_znode_of_an_earlier_session(me: Keeper) -> None:
    me.turnstile = GROUP
    me.enter("a", 0)
    assert "GetChildren" not in me.sent
    me.state.end_session()
    me.state.session_id = next(me.server.ids)
    with pytest.raises(Unavailable, match="earlier session"):
        me.enter("a", 0)


@pytest.mark.parametrize("listens", [False, True])
@pytest.mark.parametrize("nowait", [False, True])
def test_a_holder_lists_only_to_learn_that_it_is_wanted(me: Keeper, other: Keeper, listens: bool, nowait: bool) -> None:
    if not listens:
        me.state.deliver = None
    holder = f"h{HELD - 1}"
    for read in ("GetChildren", "Exists"):
        assert not me.renew(holder).wanted
        assert me.sent == ["Confirm", read]
    other.enter("o", 4, nowait=nowait)
    me.server.settle()
    assert me.renew(holder).wanted
    assert me.renew(holder).wanted
    assert me.sent == ["Confirm", "Exists"]
    other.leave(holder)
    assert me.renew(holder).state is State.GONE


def test_a_holder_lists_again_after_a_reconnect(me: Keeper, other: Keeper) -> None:
    holder = f"h{HELD - 1}"
    me.renew(holder)
    me.server.watches.clear()
    other.enter("o", 4)
    me.session.on_ready()
    assert me.renew(holder).wanted
