"""A want note stays while a holder that it is for does, and no longer."""

import itertools

import pytest

from holdfast import OutcomeUnknown
from holdfast.engines.zookeeper.errors import exceptions
from holdfast.model import State, Turnstile
from tests.support.zookeeper_rig import BROKEN, Keeper


def fail_a_try(me: Keeper) -> None:
    assert me.enter("try", nowait=True).state is State.BUSY


def assert_no_note_is_left(me: Keeper) -> None:
    assert me.stored == []
    assert not me.watcher.want_notes._notes
    assert not me.state.ephemerals.pick_spare(1)
    assert not any(me.server.watches.values())


@pytest.mark.parametrize("is_evicted", [False, True])
def test_the_note_and_a_new_queue_go_with_the_holder(me: Keeper, other: Keeper, is_evicted: bool) -> None:
    me.server.counter = -1  # a new queue's first claim gets 0
    other.enter("holder")
    fail_a_try(me)
    assert me.stored == ["holder", ""]
    assert other.renew("holder").wanted
    (Keeper(me.server) if is_evicted else other).leave("holder")
    assert_no_note_is_left(me)
    assert me.parent not in me.server.nodes


def test_a_queue_that_is_used_again_and_again_stays(me: Keeper, other: Keeper) -> None:
    me.server.counter = 7
    other.enter("holder")
    other.own("holder").deletes_parent = False
    fail_a_try(me)
    other.leave("holder")
    assert_no_note_is_left(me)
    assert me.parent in me.server.nodes


@pytest.mark.parametrize("order", list(itertools.permutations("abc")), ids="".join)
def test_the_note_stays_until_the_last_of_its_holders_has_left(me: Keeper, other: Keeper, order: list[str]) -> None:
    me.turnstile = other.turnstile = Turnstile("semaphore", "x", 3)
    for id in "abc":
        other.enter(id)
    fail_a_try(me)
    for id in order:
        assert "" in me.stored
        other.leave(id)
    assert_no_note_is_left(me)


def test_the_note_goes_at_a_handover_and_the_next_holder_gets_its_own(me: Keeper, other: Keeper) -> None:
    other.enter("first")
    other.own("first").waited = True  # so its release writes to its znode
    other.enter("second")
    fail_a_try(me)
    assert me.stored == ["first", "second", ""]
    other.leave("first")
    assert me.stored == ["second"]
    fail_a_try(me)
    assert me.stored == ["second", ""]


def test_a_note_that_comes_after_the_release_goes_too(me: Keeper, other: Keeper) -> None:
    other.enter("holder")
    other.own("holder").deletes_parent = False
    me.before("Create2", lambda: other.leave("holder"))
    fail_a_try(me)
    assert_no_note_is_left(me)


def test_a_note_whose_reply_was_lost_goes_too(me: Keeper, other: Keeper) -> None:
    other.enter("holder")
    me.lose_reply("Create2")
    with pytest.raises(OutcomeUnknown):
        me.enter("try", nowait=True)
    assert me.stored == ["holder", ""]
    other.leave("holder")
    assert_no_note_is_left(me)


@pytest.mark.parametrize("kind", ["GetData", "GetChildren", "Delete"])
@pytest.mark.parametrize("error", [BROKEN, exceptions.ThrottledOpError()], ids=["broken", "throttled"])
def test_a_request_that_failed_is_made_up_for(me: Keeper, other: Keeper, kind: str, error: Exception) -> None:
    other.enter("holder")
    fail_a_try(me)
    me.on(kind, error)
    other.leave("holder")
    assert me.stored == [""]
    first_queue = me.parent
    if error is BROKEN:
        me.session.on_ready()
    else:
        me.turnstile = other.turnstile = Turnstile("lock", "y", 1)
        other.enter("holder")
        fail_a_try(me)
        other.leave("holder")
    assert_no_note_is_left(me)
    assert me.server.children(first_queue) == []


def test_a_late_event_spares_a_note_of_the_same_name_for_another_holder(me: Keeper, other: Keeper) -> None:
    other.enter("first")
    fail_a_try(me)
    assert me.stored == ["first", ""]
    other.leave("first")
    # Before the event arrives, the queue is made anew, and numbers its claims as before.
    me.server.nodes = {path: node for path, node in me.server.nodes.items() if not path.startswith(f"{me.parent}/")}
    me.server.counter = 0
    other.enter("second")
    fail_a_try(Keeper(me.server))
    assert me.stored == ["second", ""]
    assert other.renew("second").wanted
