"""Partitions with many members: the cost of a change, and how all members learn of it. In virtual time."""

from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.core.partitions import intervals, stored_shares
from holdfast.core.partitions.assignment import Assignment
from holdfast.core.partitions.observer import QUIET_MOST_S, QUIET_S
from holdfast.core.partitions.worker import Worker
from holdfast.model import CellSnapshot, Change
from holdfast.testing.threads import FakeClient
from simulator.protocols import plan_of
from simulator.simulation import run
from tests.support.ledger import is_even, owners_of

COUNT = 60


class Members:
    """Members that join one after another, each with a client of its own."""

    def __init__(self, hf: FakeClient) -> None:
        self.hf = hf
        self.shares: list[Any] = []

    def join(self) -> None:
        self.shares.append(self.hf.other().partitions("p", COUNT, ttl_s=1000).join())
        self.hf.clock.advance(1)

    def share_evenly(self) -> bool:
        return is_even(owners_of(self.shares), self.shares, COUNT)


@pytest.fixture
def members(hf: FakeClient) -> Members:
    return Members(hf)


@pytest.fixture
def juniors(monkeypatch: pytest.MonkeyPatch) -> None:
    """All but one member do as those do that have many before them."""
    monkeypatch.setattr(intervals, "SENIORS", 1)
    monkeypatch.setattr(intervals, "WATCHERS", 1)


def test_the_next_member_costs_in_proportion_to_their_number_and_not_to_its_square(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine, told = members.hf.engine, [0]  # how many members and cells are told of in all answers
    look, read = engine._look, engine._read

    def count_look(turnstile: Any) -> Any:
        snapshot = look(turnstile)
        told[0] += 1 + len(snapshot.claims)
        return snapshot

    def count_read(cell: str, keys: Any, with_value: bool) -> Any:
        snapshot = read(cell, keys, with_value)
        told[0] += 1 + (len(Assignment.load(snapshot.value).workers) if snapshot.value else 0)
        return snapshot

    monkeypatch.setattr(engine, "_look", count_look)
    monkeypatch.setattr(engine, "_read", count_read)

    while len(members.shares) < 20:
        members.join()
    told[0] = 0
    members.join()
    assert told[0] < 50 * len(members.shares), "as if each of them had listed all"
    assert members.share_evenly()


@pytest.mark.usefixtures("juniors")
def test_a_junior_follows_an_assignment_that_was_stored_without_shares(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Earlier releases stored no shares beside the assignment, and left those that stood there."""
    written, head = stored_shares.written, stored_shares.head
    for number in range(9):
        is_earlier = number % 3 == 1
        monkeypatch.setattr(stored_shares, "written", (lambda *_: []) if is_earlier else written)
        monkeypatch.setattr(stored_shares, "head", (lambda *_: Change("else", b"")) if is_earlier else head)
        members.join()
        assert members.share_evenly()


@pytest.mark.usefixtures("juniors")
def test_when_the_senior_members_die_together_a_junior_takes_over(hf: FakeClient) -> None:
    clients = [hf.other() for _ in range(6)]
    members = [client.partitions("p", COUNT).join() for client in clients]
    hf.clock.advance(5)
    for client in clients[:4]:
        client.session.abandon("it died")
    hf.clock.advance(30)
    assert is_even(owners_of(members[4:]), members[4:], COUNT)


@pytest.mark.usefixtures("juniors")
def test_juniors_keep_what_is_promised_whatever_breaks() -> None:
    for seed in range(1, 16):
        outcome = run(plan_of("partitions", seed))
        assert outcome.violations == [], seed


def test_shares_hold_for_the_version_that_they_were_written_at_and_until_the_value_changes() -> None:
    workers = tuple(Worker(f"m{number}", f"id{number}") for number in range(5))
    assignment = Assignment.new(12).renewed([*workers, Worker("away", "")])
    entries = {change.key: change.value or b"" for change in stored_shares.written(assignment, 7)}

    def share(id: str, version: int) -> stored_shares.StoredShare | None:
        return stored_shares.share_in(CellSnapshot(None, version, 1, "c", entries), id)

    for rank, worker in enumerate(workers):
        assert share(worker.id, 7) == stored_shares.StoredShare(1, 5, rank, frozenset(assignment.of(worker.id)))
    assert share("id3", 8) == share("id3", 7), "the cell was opened, and nothing written yet"
    assert share("id3", 9) is None
    assert share("somebody else", 7) == stored_shares.StoredShare(1, 5, 5, frozenset())
    assert stored_shares.share_in(CellSnapshot(b"an earlier release's", 7, 1, "c", {}), "id3") is None


def assignments(hf: FakeClient) -> int:
    return hf.partitions("p", COUNT).assignment().epoch


@pytest.mark.parametrize(("joins", "due_s"), [(1, QUIET_S), (3, 0.12 + QUIET_S), (12, QUIET_MOST_S)])
def test_a_burst_of_joins_gets_one_assignment_when_it_ends_or_has_lasted_too_long(
    members: Members, joins: int, due_s: float
) -> None:
    members.join()
    hf, began = members.hf, members.hf.clock.now()
    while assignments(hf) == 1:
        if len(members.shares) <= joins and hf.clock.now() - began >= 0.06 * (len(members.shares) - 1):
            members.shares.append(hf.other().partitions("p", COUNT).join())
        hf.clock.advance(0.01)
    assert hf.clock.now() - began == pytest.approx(due_s, abs=0.04)


@pytest.mark.parametrize("rank", [0, 1, 2, 3])
def test_a_member_steps_in_for_older_ones_by_the_time_since_the_signal(hf: FakeClient, rank: int) -> None:
    clients = [hf.other() for _ in range(rank + 2)]
    shares = [client.partitions("p", COUNT, ttl_s=1000).join() for client in clients]
    hf.clock.advance(3)
    for client in clients[:rank]:
        client.session.abandon("it died")
    before, began = assignments(hf), hf.clock.now()
    shares[-1].leave()
    while assignments(hf) == before:
        hf.clock.advance(0.05)
    assert hf.clock.now() - began == pytest.approx(rank * intervals.RANK_S, abs=0.1)


def test_a_member_does_not_ask_the_engine_whether_its_own_partitions_have_arrived(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = members.hf.engine
    monkeypatch.setattr(engine, "_look", look := Mock(wraps=engine._look))
    members.join()
    assert {call.args[0].kind for call in look.call_args_list} == {"partitions"}
    (change,) = members.hf.partitions("p", COUNT).assignment().history
    assert change.steps[-1].what == "every partition is with its owner"


def test_members_learn_of_a_new_assignment_without_listing_each_other(
    members: Members, monkeypatch: pytest.MonkeyPatch
) -> None:
    for _ in range(3):
        members.join()
    engine = members.hf.engine
    monkeypatch.setattr(engine, "_look", look := Mock(wraps=engine._look))
    members.shares[0].change_weight(2)
    members.hf.clock.advance(1)
    assert [len(share.owned) for share in members.shares] == [30, 15, 15]
    assert [call.args[0].kind for call in look.call_args_list].count("partitions") == 1, "by the one that assigned"
