"""What a waiter concludes from a queue agrees with the rule of admission, and slots stay few."""

import itertools
from unittest.mock import Mock

import pytest

from holdfast.core import turnstile as rule
from holdfast.engines.etcd import queue
from holdfast.engines.etcd.queue import (
    MIN_SLOTS,
    SMALL_CAPACITY,
    SPARE_SLOTS,
    ClaimQueue,
    QueuedClaim,
    TurnstileKeys,
    parse_key,
)
from holdfast.engines.etcd.replies import KeyValue
from holdfast.model import Claim, Turnstile
from tests.support.etcd_rig import LOCK, PAIR, PARTY


def test_the_shortcuts_of_a_waiter_agree_with_the_rule_in_all_small_queues() -> None:
    keys = TurnstileKeys(b"", PAIR)
    for sizes in itertools.product([(1, 1), (1, 2), (2, 2), (1, 4)], repeat=4):
        stored = [
            KeyValue(b"%b%d/%d!%d!8.0!-!1" % (keys.claims.key, capacity, at, weight), at + 1)
            for at, (weight, capacity) in enumerate(sizes)
        ]
        found = ClaimQueue(stored, (), keys, 9)
        *ahead, last = found.claims
        assert (found.capacity_of(LOCK), found.capacity_of(PAIR)) == (sizes[0][1], sizes[-1][1])
        assert found.at(last.key, last.token + 1) is None
        assert found.predecessor(ahead[0]) is None
        if found.is_admitted(last):
            continue
        assert not found.fits(1, 99)
        assert not is_admitted(last, sorted(found.blockers(last)))
        for leaving in ahead:
            assert found.fits_without(last, leaving) == is_admitted(
                last, [claim for claim in ahead if claim != leaving]
            )
        takes_its_place = last.weight <= ahead[-1].weight and last.capacity >= ahead[-1].capacity
        assert found.predecessor(last) == (ahead[-1] if takes_its_place else None)


def is_admitted(claim: QueuedClaim, ahead: list[QueuedClaim]) -> bool:
    return rule.admitted((each.weight, each.capacity) for each in [*ahead, claim]) > len(ahead)


@pytest.mark.parametrize(
    ("kind", "is_whole"),
    [
        (Turnstile("lock", "x", SMALL_CAPACITY), False),
        (Turnstile("lock", "x", SMALL_CAPACITY + 1), True),
        (PARTY, True),
    ],
)
def test_a_new_claim_reads_the_whole_queue_only_if_that_is_large_or_announces(kind: Turnstile, is_whole: bool) -> None:
    keys = TurnstileKeys(b"", kind)
    assert (keys.newest == keys.listing[0]) == is_whole
    assert parse_key(keys.claim_key(3, Claim("a", 1, 8.0)), len(keys.claims.key)) == (
        3,
        1,
        kind.capacity,
        8,
        kind.announces,
    )


def test_a_slot_is_reused_unless_another_client_has_it_and_a_collision_widens_the_choice(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    draw = Mock(side_effect=[0, 0, 1, 1, 2, 3, 4])
    monkeypatch.setattr(queue, "chance", Mock(randrange=draw))
    monkeypatch.setattr(queue, "MAX_FREE_SLOTS", 1)
    keys = TurnstileKeys(b"", LOCK)
    keys.free_slot(keys.take_slot())
    assert [keys.take_slot(), keys.take_slot()] == [0, 1]
    keys.free_slot(1)
    assert keys.take_slot({1}) == 2
    draw.assert_called_with(MIN_SLOTS + 4)
    keys.free_slot(2, reusable=False)
    assert keys.take_slot() == 3
    draw.assert_called_with(MIN_SLOTS + 2 + SPARE_SLOTS)
    keys.free_slot(0)
    keys.free_slot(3)
    assert [keys.take_slot(), keys.take_slot()] == [0, 4]
