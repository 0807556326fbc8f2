"""Listings and looks on ZooKeeper."""

import pytest

from holdfast.engines.zookeeper import listing
from holdfast.engines.zookeeper.listing import list_page, look
from holdfast.errors import Unavailable
from holdfast.model import Listed, Page, Turnstile
from tests.support.zookeeper_rig import BROKEN, LOCK, PAIR, PARTY, Keeper


def test_a_look_reads_each_claim_once_and_skips_one_that_has_just_left(
    me: Keeper, other: Keeper, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "MAX_NODES", 3)
    for id in "abc":
        other.enter(id)
    me.before("GetData", lambda: other.leave("c"))
    for me.server.now, age_s, reads in [(97, 0, 3), (103, 3, 0)]:
        views = me.run(look(me.state, LOCK)).claims
        assert [(view.id, view.admitted, view.age_s) for view in views] == [("a", True, age_s), ("b", False, age_s)]
        assert me.sent.count("GetData") == reads
    for id, cached in [("d", 3), ("e", 1)]:
        other.enter(id)
        me.run(look(me.state, LOCK))
        assert len(me.state.contents) == cached


def test_the_names_are_read_once_for_each_listing(me: Keeper, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "PAGE", 2)
    larger = Turnstile("semaphore", "x", 3)
    for id, me.turnstile in zip("abcde", [LOCK, LOCK, PARTY, PAIR, larger], strict=True):
        me.enter(id)
    me.turnstile = PARTY
    me.leave("c")
    assert me.run(list_page(me.state, "y", ""))[0] == ()
    found, start = me.run(list_page(me.state, "x", ""))
    assert (found, me.sent[0]) == ((Listed(LOCK, 1, 1),), "Sync")
    for syncs in (0, 1):
        assert me.run(list_page(me.state, "x", start)) == Page((Listed(larger, 2, 0),), "")
        assert me.sent.count("Sync") == syncs


def test_nothing_is_shown_from_a_server_that_has_not_caught_up(me: Keeper) -> None:
    for operation in (look(me.state, LOCK), list_page(me.state, "", "")):
        me.on("Sync", BROKEN)
        with pytest.raises(Unavailable):
            me.run(operation)
