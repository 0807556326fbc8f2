"""Which signals and reads follow from ZooKeeper's events."""

from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.engines.zookeeper.requests import Delete, NoAuthError
from holdfast.errors import Misuse
from holdfast.model import ADMITTED, CHANGED, GONE, WANTED, Turnstile
from tests.support.zookeeper_rig import BROKEN, LOCK, PAIR, PARTY, Keeper


def disconnect(me: Keeper) -> None:
    for kind, path in list(me.server.watches):
        me.server.fire(kind, path, "NONE")


@pytest.mark.parametrize(
    ("queue", "ids", "leaving", "expected"),
    [
        (LOCK, "am", "a", ([ADMITTED], 1)),
        (LOCK, "amb", "a", ([WANTED, ADMITTED], 1)),
        (LOCK, "am", "ma", ([GONE], 0)),
        (LOCK, "am", "am", ([GONE], 1)),
        (LOCK, "abm", "a", ([], 0)),
        (LOCK, "abm", "b", ([], 1)),
        (LOCK, "abm", "ab", ([ADMITTED], 0)),
        (LOCK, "abm", "amb", ([GONE], 0)),
        (PAIR, "abm", "ab", ([ADMITTED], 1)),
        (PAIR, "abcdm", "ac", ([], 1)),
        (PAIR, "abcm", "acb", ([ADMITTED], 0)),
        (PAIR, "abcm", "abc", ([ADMITTED], 1)),
    ],
)
def test_a_waiter_learns_its_status_once_and_with_the_fewest_reads(
    me: Keeper, other: Keeper, queue: Turnstile, ids: str, leaving: str, expected: Any
) -> None:
    def leave() -> None:
        for id in leaving:
            other.renew(id)
            other.leave(id)

    other.state.deliver = other.signals.append
    me.turnstile = other.turnstile = queue
    for id in ids:
        (me if id == "m" else other).enter(id)
    assert me.sees(leave) == expected
    assert (me.own("m") is None) == (GONE in expected[0])
    assert set(me.watcher._node_watches) <= set(me.server.nodes)


def test_a_blocker_that_leaves_before_it_is_watched_is_noticed(me: Keeper, other: Keeper) -> None:
    other.enter("a")
    assert me.sees(lambda: (me.enter("m"), other.leave("a"))) == ([ADMITTED], 1)
    assert list(me.watcher._node_watches) == [me.own("m").path]
    assert list(me.own("m").watched) == [me.own("m").name]
    me.own("m").leaving = True
    assert me.sees(lambda: other.leave("m")) == ([], 0)


def test_waiters_share_their_watches_and_do_not_set_them_twice(me: Keeper) -> None:
    for id in "abc":
        me.enter(id)
    me.sees(lambda: me.renew("c"))
    assert me.sent == []
    assert list(map(len, me.server.watches.values())) == [1, 1, 1]


@pytest.mark.parametrize(("leaving", "kinds"), [("", []), ("a", [ADMITTED]), ("ma", [GONE])])
def test_a_reconnect_makes_up_for_missed_events(me: Keeper, other: Keeper, leaving: str, kinds: list[str]) -> None:
    me.watcher.resync = resync = Mock()
    other.enter("a")
    me.enter("m")
    assert me.sees(lambda: disconnect(me)) == ([], 0)
    for id in leaving:
        other.leave(id)
    me.on("GetChildren", BROKEN)
    assert me.sees(me.session.on_ready) == ([], 1)
    me.own("m").checking = True  # as if a read had been lost
    assert me.sees(me.session.on_ready) == (kinds, 1)
    assert resync.call_count == 2
    assert set(me.watcher._node_watches) <= set(me.server.nodes)
    if not leaving:
        assert me.sees(lambda: other.leave("a")) == ([ADMITTED], 1)


@pytest.mark.parametrize(
    ("queue", "events"),
    [
        (LOCK, {"bury": ([], 1), "enter": ([WANTED], 1), "evict": ([], 0)}),
        (LOCK, {"evict": ([GONE], 1)}),
        (LOCK, {"disconnect": ([], 0)}),
        (LOCK, {"break": ([], 0), "enter": ([], 1)}),
        (LOCK, {"release": ([], 0), "evict": ([], 1)}),
        (PAIR, {"enter": ([], 1), "bury": ([], 0)}),
    ],
)
def test_a_sole_holder_watches_its_queue_until_it_is_wanted(
    me: Keeper, other: Keeper, queue: Turnstile, events: dict[str, Any]
) -> None:
    me.turnstile = other.turnstile = queue
    me.enter("m")
    me.renew("m")
    me.renew("m")
    changes = {
        "bury": lambda: other.leave("buried"),
        "enter": lambda: other.enter("o"),
        "evict": lambda: other.leave("m"),
        "disconnect": lambda: disconnect(me),
        "break": lambda: me.on("GetChildren", BROKEN),
        "release": lambda: setattr(me.own("m"), "leaving", True),
    }
    for event, expected in events.items():
        assert me.sees(changes[event]) == expected


def test_neither_a_waiter_nor_a_wanted_holder_watches_the_whole_queue(me: Keeper) -> None:
    me.enter("a")
    me.enter("b")
    me.renew("a")
    assert me.sees(lambda: me.enter("c")) == ([], 0)
    me.renew("a")
    me.renew("b")
    assert not me.watcher._children_callbacks


def test_a_watch_outlasts_events_its_queue_and_its_connection(me: Keeper, other: Keeper) -> None:
    me.turnstile = other.turnstile = PARTY
    for _ in range(2):
        me.run(me.watcher.watch(PARTY))
    assert me.sees(lambda: other.do(Delete(me.parent, -1))) == ([CHANGED], 2)
    assert me.sees(lambda: me.enter("m")) == ([CHANGED], 1)
    assert me.sees(lambda: disconnect(me)) == ([], 0)
    me.session.on_ready()
    assert me.sees(lambda: other.enter("a")) == ([CHANGED], 1)
    me.watcher.unwatch(PARTY)
    assert me.sees(lambda: other.leave("a")) == ([], 0)


@pytest.mark.parametrize("kind", ["CreateContainer", "GetChildren"])
def test_a_watch_that_was_not_set_is_an_error(me: Keeper, kind: str) -> None:
    me.on(kind, NoAuthError())
    with pytest.raises(Misuse):
        me.run(me.watcher.watch(PARTY))


def test_a_forked_child_has_none_of_its_parents_watches(me: Keeper) -> None:
    me.run(me.watcher.watch(PARTY))
    me.enter("a")
    me.enter("b")
    me.watcher.reset()
    assert not any([me.watcher._turnstiles, me.watcher._children_callbacks, me.watcher._node_watches])
