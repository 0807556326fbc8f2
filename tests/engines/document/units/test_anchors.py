"""When an anchored claim ends, and when a read may renew it."""

import dataclasses
from typing import Any

import pytest

from holdfast.contract import TOMBSTONE_S
from holdfast.engines.common.queue_change import QueueChange, QueueTime
from holdfast.engines.common.queue_entry import Renewal
from holdfast.engines.document import anchors
from holdfast.engines.document.anchors import (
    MEMBERS,
    PARTITION,
    READS_FOR,
    LastWrites,
    anchor_end,
    note_expired,
    resolved,
)
from holdfast.engines.document.names import key_of
from holdfast.engines.document.stamps import QueueState
from holdfast.engines.document.steps import LEAST_CALL_S
from holdfast.engines.document.timing import EXACT, Reading
from holdfast.model import NEVER_S, Claim, State, Turnstile
from tests.support.document_rig import LOCK, START, Rig, RigClient, entry, has_rung, queue_of

GROUP = Turnstile(MEMBERS, "g", 99, announces=True)
PART = Turnstile(PARTITION, "g/0", 1)


@pytest.mark.parametrize(
    ("own_end", "ends", "ends_at", "anchor"),
    [
        (101, {}, 101, 3),
        (90, {3: 105}, 105, 3),
        (90, {3: 99}, 100 + LEAST_CALL_S, 3),
        (90, {3: -NEVER_S}, 90, 3),
        (100, {3: None}, 110, 0),
    ],
)
def test_a_claim_stands_until_its_anchor_is_proven_to_have_expired(
    own_end: float, ends: Any, ends_at: float, anchor: int
) -> None:
    state = QueueState(queue_of(entry("A", anchor=3, renewal=Renewal(own_end))))
    after: Any = resolved(state, ends, Reading(EXACT, 0, 0, 0), 100)
    claim = after.queue.claims["A"]
    assert (claim.ends_at, claim.anchor, claim.renewals) == (ends_at, anchor, 0 if anchor else 1)


def test_the_anchor_is_asked_for_only_until_the_stored_ttl_is_over() -> None:
    state = QueueState(queue_of(entry("A", anchor=3, renewal=Renewal(10), ends_at=200)))
    assert resolved(state, {}, Reading(EXACT, 0, 0, 0), 199) == 3
    assert resolved(state, {}, Reading(EXACT, 0, 0, 0), 200) is state


@pytest.mark.parametrize(("turnstile", "expired"), [(GROUP, -NEVER_S), (LOCK, None)])
def test_only_an_expired_member_leaves_a_note(turnstile: Turnstile, expired: float | None) -> None:
    before = queue_of(entry("A", token=1, ends_at=5), entry("B", token=3, ends_at=20), turnstile=turnstile)
    change = QueueChange(before, turnstile, QueueTime(10, 0))
    note_expired(before, change, 10)
    assert [anchor_end(token, change.after, change.tombstones) for token in range(1, 5)] == [expired, None, 20, None]
    assert all(note.until == 10 + TOMBSTONE_S for note in change.tombstones.values())


@pytest.mark.parametrize(
    ("id", "had", "given", "ttl_s", "may_read", "has", "writes"),
    [
        ("A", 3, 3, 10, True, 3, False),
        ("A", 3, 3, 10, False, 3, True),
        ("A", 3, 4, 10, True, 4, True),
        ("A", 0, 0, 10, True, 0, True),
        ("A", 3, None, 10, True, 3, True),
        ("A", 3, None, 20, True, 0, True),
        ("a", 0, 3, 10, True, 0, True),
    ],
)
def test_a_renewal_writes_unless_the_holder_has_its_anchor_already(
    id: str, had: int, given: int | None, ttl_s: float, may_read: bool, has: int, writes: bool
) -> None:
    change = QueueChange(queue_of(entry(id, anchor=had)), PART, QueueTime(START, 0))
    anchors.renew(change, Claim(id, 1, ttl_s, "other"), given, may_read)
    assert (change.claims[id].anchor, change.changed) == (has, writes)
    assert anchors.renew(change, Claim("gone", 1, ttl_s), given, may_read).state is State.GONE


@pytest.mark.parametrize(("other", "written_at"), [("a", -NEVER_S), ("b", 5)])
def test_after_overlapping_renewals_of_a_claim_the_next_has_to_write(other: str, written_at: float) -> None:
    writes = LastWrites()
    with writes.renewing({"a"}) as first, writes.renewing({other}) as second:
        first.is_anchored = second.is_anchored = True
        first.written_at = second.written_at = 5
    with writes.renewing({"a"}) as third:
        assert third.written_at == written_at
    with writes.renewing({"a", "b"}) as after_a_failure:
        assert after_a_failure.written_at == -NEVER_S


class Owner(RigClient):
    def __init__(self, part: Turnstile = PART) -> None:
        super().__init__(Rig())
        self.part = part
        self.token = self.enter("member", GROUP).token
        self.enter("part", part)

    def batch(self, *claims: Claim) -> list[Any]:
        parts = [(self.part, claim) for claim in claims or [self.claim("part")]]
        return list(self.rig.engine.renew([*parts, (GROUP, self.claim("member"))]))

    def writes(self, *claims: Claim) -> bool:
        """Renew both, and return whether the partition was written."""
        for request in self.batch(*claims):
            self.call(request)
        assert "Wait" not in self.rig.labels
        return "write queue" in self.rig.labels

    def is_anchored(self) -> bool:
        return f'"anchor":[{self.token},' in self.rig.document(key_of("queue", "", self.part.address)).text


def test_a_partition_is_written_once_in_so_many_ttls() -> None:
    owner = Owner()
    written = []
    for passed_s in range(0, 200, 5):
        owner.rig.now = START + 1 + passed_s
        written += [passed_s] * owner.writes()
    assert written == [0, 10 * READS_FOR]
    owner.leave("part", PART)
    assert not owner.client.last_writes._written_at


@pytest.mark.parametrize(
    ("part", "claims"),
    [
        (PART, [Claim("part", 1, 5.0, "me")]),
        (PART, [Claim("part", 1, 20.0, "me")]),
        (PART, [Claim("part", 1, 10.0, "")]),
        (PART, [Claim("part", 1, 10.0, "me"), Claim("next", 1, 10.0, "me")]),
        (dataclasses.replace(PART, capacity=2), []),
        (dataclasses.replace(PART, kind="lock"), []),
        (dataclasses.replace(PART, name="h/0"), []),
    ],
)
def test_only_the_single_claim_of_a_partition_with_its_members_ttl_is_anchored(
    part: Turnstile, claims: list[Claim]
) -> None:
    owner = Owner(part)
    assert owner.writes(*claims)
    assert not owner.is_anchored()


def test_a_renewal_without_the_member_keeps_the_anchor_and_makes_the_next_one_write() -> None:
    owner = Owner()
    owner.writes()
    owner.renew("part", PART)
    assert owner.is_anchored()
    assert owner.writes()


def test_a_member_that_is_gone_anchors_nothing() -> None:
    owner = Owner()
    owner.writes()
    owner.leave("member", GROUP)
    assert owner.writes()
    assert not owner.is_anchored()


@pytest.mark.parametrize("is_confirmed", [False, True])
def test_a_partition_waits_for_its_member_and_then_has_its_whole_timeout(is_confirmed: bool) -> None:
    owner = Owner()
    member, part = owner.batch()
    renewal = owner.link.call(part, 8)
    wait: Any = next(renewal)
    assert wait.timeout_s == 4
    owner.rig.now += 4
    if is_confirmed:
        owner.call(member)
    assert has_rung(wait.alarm) == is_confirmed
    owner.rig.run(renewal, True)
    assert owner.rig.steps[0].timeout_s == 8
    assert owner.is_anchored() == is_confirmed


def test_the_group_is_read_only_when_its_cached_copy_proves_nothing() -> None:
    owner = Owner()
    rig = owner.rig
    other = RigClient(rig, "other")
    owner.writes()
    rig.now += 8
    owner.writes()
    for passed_s, reads, claims in [(4, True, 1), (1, False, 1), (9, True, 0)]:
        rig.now += passed_s
        assert len(other.call(rig.engine.look(PART)).claims) == claims
        assert any(key_of("queue", "", GROUP.address) in step.args for step in rig.steps) == reads
