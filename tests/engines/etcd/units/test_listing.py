"""Listings and looks on etcd."""

import pytest

from holdfast.engines.etcd import listing
from holdfast.engines.etcd.listing import list_page, look
from holdfast.model import MARK, Listed, Turnstile
from tests.support.etcd_rig import LOCK, PAIR, PARTY, TTL_S, Etcd, EtcdClient


@pytest.mark.parametrize("size", [1, 2, 3, 4, 99])
@pytest.mark.parametrize("skips_marks", [False, True])
def test_each_queue_is_listed_once_and_whole_wherever_the_pages_end(
    etcd: Etcd, me: EtcdClient, size: int, skips_marks: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listing, "PAGE", size)
    queues = [
        Listed(LOCK, 1, 0),
        Listed(Turnstile("lock", "y", 1), 1, 0),
        Listed(Turnstile(MARK, "x", 1), 1, 0),
        Listed(PARTY, 0, 0),
        Listed(PAIR, 2, 1),
    ]
    for me.turnstile, admitted, waiting in queues:
        me.leave("buried")
        for number in range(admitted + waiting):
            me.enter(str(number))
    found, start = etcd.run(list_page(me.state, "x", "", skips_marks=skips_marks))
    while start:
        more, start = etcd.run(list_page(me.state, "x", start, skips_marks=skips_marks))
        found += more
    assert found == (queues[0], *[queues[2]] * (not skips_marks), queues[4])


@pytest.mark.parametrize(("passed_s", "left_s", "shown"), [(3, 7, (3, 7)), (-3, 10, (0, TTL_S))])
def test_a_look_shows_no_negative_age_and_no_more_than_the_ttl(
    etcd: Etcd, me: EtcdClient, passed_s: float, left_s: int, shown: tuple[float, float]
) -> None:
    me.enter("a")
    etcd.wait(passed_s)
    etcd.leases[1] = left_s
    (view,) = etcd.run(look(me.state, LOCK)).claims
    assert (view.age_s, view.remaining_s) == shown
