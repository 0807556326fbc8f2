"""Assignments of partitions: equal shares, as few moves as possible, and their stored format."""

import itertools
import random
from collections import Counter

import pytest

from holdfast import HoldfastError
from holdfast.core.changes import KEPT, ChangeStep, FailoverChange
from holdfast.core.partitions.assignment import Assignment
from holdfast.core.partitions.division import share_out
from holdfast.core.partitions.worker import NOBODY, Worker
from tests.support.seeds import each_seed


def workers(*weights: int, zones: str = "") -> list[Worker]:
    zone_of = zones or " " * len(weights)
    return [Worker(f"w{n}", f"id{n}", "host:1", weight, zone_of[n].strip()) for n, weight in enumerate(weights)]


def fewest_moves(current: list[int], team: list[Worker]) -> int:
    """By trying every way to round the shares."""
    total, weight = len(current), sum(worker.weight for worker in team)
    counts = Counter(place for place in current if place != NOBODY)
    choices = [{total * w.weight // weight, -(-total * w.weight // weight)} for w in team]
    kept = [
        sum(min(counts[n], share) for n, share in enumerate(shares))
        for shares in itertools.product(*choices)
        if sum(shares) == total
    ]
    return total - max(kept)


@each_seed(300)
def test_shares_are_exact_and_moves_the_fewest_that_there_can_be(seed: int) -> None:
    chance = random.Random(seed)
    team = workers(*(chance.choice([1, 1, 1, 2, 5]) for _ in range(chance.randint(1, 6))))
    total = chance.randint(1, 60)
    current = [chance.choice([NOBODY, *range(len(team))]) for _ in range(total)]
    found = share_out(current, [""] * total, team)
    weight, counts = sum(worker.weight for worker in team), Counter(found)
    assert all(abs(counts[n] - total * worker.weight / weight) < 1 for n, worker in enumerate(team))
    assert sum(old != new for old, new in zip(current, found, strict=True)) == fewest_moves(current, team)


def test_a_new_member_takes_its_share_and_nothing_else_moves() -> None:
    ten = Assignment.new(1000).renewed(workers(*[1] * 10))
    eleven = ten.renewed([*ten.workers, Worker("new", "id-new")])
    moved = eleven.moved(ten)
    assert len(moved) in (90, 91)
    assert {eleven.workers[eleven.places[partition]].name for partition in moved} == {"new"}
    assert max(Counter(eleven.places).values()) == 91


def test_the_share_of_a_leaving_member_is_divided_evenly() -> None:
    ten = Assignment.new(1000).renewed(workers(*[1] * 10))
    nine = ten.renewed(ten.workers[1:])
    assert nine.moved(ten) == sorted(ten.of("id0"))
    assert max(Counter(nine.places).values()) - min(Counter(nine.places).values()) <= 1


def test_the_partitions_of_a_leaving_member_stay_in_their_zone_if_possible() -> None:
    before = Assignment.new(80).renewed(workers(1, 1, 1, 1, zones="abab"))
    after = before.renewed(before.workers[2:])
    heirs = {before.workers[before.places[p]].zone: after.workers[after.places[p]].zone for p in after.moved(before)}
    assert heirs == {"a": "a", "b": "b"}
    alone = before.renewed(before.workers[1:2])
    assert len(alone.moved(before)) == 60, "there is no other in the zone"


def test_a_member_in_its_grace_gets_its_partitions_back_under_a_new_id() -> None:
    team = workers(1, 1, 1)
    before = Assignment.new(30).renewed(team)
    its = before.of("id2")
    away = before.renewed(team[:2], ["w2"])
    assert away.moved(before) == []
    assert [worker.name for worker in away.away()] == ["w2"]
    assert away.fits(team[:2])
    back = away.renewed([*team[:2], team[2]._replace(id="id2-again")])
    assert back.moved(away) == []
    assert back.of("id2-again") == its
    gone = away.renewed(team[:2])
    assert set(gone.moved(away)) == its
    assert not gone.away()


def test_an_absent_member_gets_no_new_partitions() -> None:
    team = workers(1, 1, 1, 1)
    before = Assignment.new(16).renewed(team)
    its = before.of("id3")
    away = before.renewed(team[:3], ["w3"])
    after = away.renewed(team[:2], ["w3"])
    assert set(after.by_name()["w3"]) == its
    assert Counter(after.places[partition] for partition in after.moved(away)) == {0: 2, 1: 2}
    two_away = before.renewed(team[:2], ["w2", "w3"])
    assert Counter(two_away.renewed(team[:1], ["w2", "w3"]).places) == {0: 8, 1: 4, 2: 4}


def test_partitions_have_no_owner_until_the_first_member_gets_them_all() -> None:
    empty = Assignment.new(8)
    assert empty.renewed([]).places == (NOBODY,) * 8
    assert empty.renewed(workers(1)).of("id0") == set(range(8))
    assert empty.of("") == set()


def test_what_is_written_is_read_again() -> None:
    history = [
        FailoverChange(f"{n}", "why", "a:1", (ChangeStep("noticed", 1.5), ChangeStep("assigned", 2.0)))
        for n in range(KEPT + 5)
    ]
    before = Assignment.new(1000).renewed(workers(3, 1, 2, zones="abc")).with_history(history)
    after = Assignment.load(before.dump())
    assert after == before
    assert len(after.history) == KEPT
    assert after.history[-1].took_s == 0.5
    assert len(before.dump()) < 8000


def test_another_layout_is_refused_in_words() -> None:
    with pytest.raises(HoldfastError, match=r"written by a newer release .* layout 9"):
        Assignment.load(Assignment.new(1).dump().replace(b'"layout": 1', b'"layout": 9'))


# -- what members ask for


def declined(assignment: Assignment, member: str, *partitions: int) -> Assignment:
    for partition in partitions:
        assignment = assignment.preferring(assignment.preference(member).declining(partition))
    return assignment


@each_seed(300)
def test_no_member_gets_what_it_declined_and_the_shares_stay_even(seed: int) -> None:
    chance = random.Random(seed)
    team = workers(*[1] * chance.randint(2, 6))
    total = chance.randint(len(team) * 4, 60)
    before = Assignment.new(total).renewed(team)
    wanted = before
    refused = {
        (member.id, partition)
        for partition in range(total)
        for member in team
        if partition < 3 and chance.random() < 0.4
    }
    for member, partition in sorted(refused):
        wanted = declined(wanted, member, partition)
    after = wanted.renewed(team)
    assert not any((team[place].id, at) in refused for at, place in enumerate(after.places) if place != NOBODY)
    ownerless = [at for at in range(total) if all((member.id, at) in refused for member in team)]
    assert [at for at, place in enumerate(after.places) if place == NOBODY] == ownerless
    counts = Counter(place for place in after.places if place != NOBODY)
    assert max(counts.values()) - min(counts.values()) <= 1
    assert len(after.moved(before)) <= 2 * 3 + 1, "each declined partition moves, and one goes back for it"


def test_a_partition_that_all_decline_goes_to_a_new_or_willing_member() -> None:
    team = workers(1, 1)
    before = Assignment.new(8).renewed(team)
    nobody = declined(declined(before, "id0", 5), "id1", 5).renewed(team)
    assert nobody.places[5] == NOBODY
    assert nobody.declined() == {5: ["w0", "w1"]}
    assert nobody.renewed([*team, Worker("new", "id-new")]).of("id-new") >= {5}
    later = nobody.preferring(nobody.preference("id0").accepting([5])).renewed(team)
    assert 5 in later.of("id0")
    assert later.declined() == {5: ["w1"]}


@pytest.mark.parametrize("seed", range(20))
def test_any_mix_of_weights_refusals_and_absent_members_is_divided(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(100):
        first, *others = workers(*(chance.randint(1, 3) for _ in range(chance.randint(1, 4))))
        team = [first, *(one._replace(id="") if chance.random() < 0.3 else one for one in others)]
        present = [number for number, one in enumerate(team) if one.id]
        current = [chance.choice([NOBODY, *range(len(team))]) for _ in range(chance.randint(1, 8))]
        refusals = {at: {number for number in present if chance.random() < 0.4} for at in range(len(current))}
        refusals = {at: refused for at, refused in refusals.items() if refused}
        for at, place in enumerate(share_out(current, [""] * len(current), team, refusals)):
            able = set(present) - refusals.get(at, set())
            is_kept_for_absent = place == current[at] and place not in (NOBODY, *present)
            assert place in able or is_kept_for_absent or (place == NOBODY and not able)


@pytest.mark.parametrize("seed", range(10))
def test_dividing_again_with_the_same_refusals_moves_nothing(seed: int) -> None:
    chance = random.Random(seed)
    for _ in range(500):
        first, *others = workers(*(chance.randint(1, 3) for _ in range(chance.randint(1, 4))))
        team = [first, *(one._replace(id="") if chance.random() < 0.2 else one for one in others)]
        current = [chance.choice([NOBODY, *range(len(team))]) for _ in range(chance.randint(1, 8))]
        refusals = {
            at: {n for n, one in enumerate(team) if one.id and chance.random() < 0.3} for at in range(len(current))
        }
        refusals = {at: refused for at, refused in refusals.items() if refused}
        once = share_out(current, [""] * len(current), team, refusals)
        assert share_out(once, [""] * len(current), team, refusals) == once


def test_a_member_that_leaves_takes_along_what_it_asked_for() -> None:
    team = workers(1, 1)
    asked = declined(Assignment.new(8).renewed(team), "id1", 3)
    assert asked.renewed(team[:1]).preferences == ()


def test_a_changed_weight_moves_the_difference_and_nothing_else() -> None:
    team = workers(1, 1, 1)
    before = Assignment.new(40).renewed(team)
    after = before.preferring(before.preference("id0")._replace(weight=2)).renewed(team)
    assert Counter(after.places) == {0: 20, 1: 10, 2: 10}
    assert len(after.moved(before)) == 20 - len(before.of("id0"))
    assert after.fits(team), "releases that know of no preferences see no reason to assign anew"
    assert Assignment.load(declined(after, "id1", 7).dump()) == declined(after, "id1", 7)
