"""Each attachment of a replica needs an acknowledgement, until the arbiter has been asked."""

import math

from holdfast.engines.redis.headcount import Census, Headcount, comparable_addresses


def settled_at(census: Census, known: int) -> Headcount:
    headcount = Headcount()
    headcount.see(census)
    headcount.settle(census, known)
    return headcount


def test_a_new_client_need_not_ask_unless_a_replica_has_ever_left() -> None:
    headcount = Headcount()
    headcount.see(Census(b"a", replicas=2, attachments=2))
    assert headcount.expected(known=2, attachments=2) == 2
    headcount.see(Census(b"a", replicas=2, attachments=3))
    assert headcount.expected(known=2, attachments=3) == 3


def test_only_attachments_since_the_arbiter_was_asked_are_added() -> None:
    headcount = settled_at(Census(b"a", replicas=2, attachments=9), known=2)
    assert headcount.expected(known=2, attachments=9) == 2
    assert headcount.expected(known=2, attachments=10) == 3


def test_a_new_replica_does_not_stand_in_for_a_listed_one_that_is_away() -> None:
    headcount = settled_at(Census(b"a", replicas=1, attachments=2), known=2)
    assert headcount.expected(known=2, attachments=3) == 3


def test_all_attachments_of_another_process_count() -> None:
    headcount = settled_at(Census(b"a", replicas=2, attachments=3), known=2)
    headcount.see(Census(b"b", replicas=2, attachments=3))
    assert headcount.expected(known=2, attachments=3) == 3


def test_after_a_reset_of_the_count_the_arbiter_is_asked_once() -> None:
    headcount = settled_at(Census(b"a", replicas=2, attachments=2), known=2)
    assert headcount.expected(known=2, attachments=0) == math.inf
    headcount.see(Census(b"a", replicas=2, attachments=0))
    assert headcount.expected(known=2, attachments=0) == math.inf
    headcount.settle(headcount.latest, known=2)
    assert headcount.expected(known=2, attachments=0) == 2


def test_only_numeric_addresses_are_compared_and_in_one_spelling() -> None:
    connected = b"10.0.0.2:6379 redis-1.shop:6379 2001:DB8:0:0:0:0:0:1:6380 fe80::1%eth0:6381"
    assert comparable_addresses(connected) == {"10.0.0.2:6379", "2001:db8::1:6380", "fe80::1:6381"}
    assert comparable_addresses(b"") == frozenset()
