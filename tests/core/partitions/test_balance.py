"""Dividing partitions by their loads: how even the result is, and how little moves."""

import json
import random
from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple

from holdfast.core.partitions.assignment import BYTES_PER_PARTITION, Assignment
from holdfast.core.partitions.balance import UNEVEN, balance, counted
from holdfast.core.partitions.worker import NOBODY, Worker
from tests.support.seeds import each_seed


def workers(*weights: int) -> list[Worker]:
    return [Worker(f"w{n}", f"id{n}", "host:1", weight) for n, weight in enumerate(weights)]


class Case(NamedTuple):
    places: list[int]
    team: list[Worker]
    refusals: dict[int, set[int]]
    loads: Sequence[float | None]

    def divided(self) -> Case:
        return self._replace(places=balance(self.places, [""] * len(self.places), self.team, self.refusals, self.loads))

    def levels(self) -> list[float]:
        owned = list(zip(self.places, counted(self.loads), strict=True))
        return [sum(size for place, size in owned if place == n) / one.weight for n, one in enumerate(self.team)]

    def moves(self) -> int:
        return sum(old != new for old, new in zip(self.places, self.divided().places, strict=True))


def any_case(seed: int, *, refuses: bool = False, ownerless: bool = True) -> Case:
    chance = random.Random(seed)
    team = workers(*(chance.choice([1, 1, 1, 2, 5]) for _ in range(chance.randint(1, 7))))
    kinds = [lambda: chance.uniform(1, 2), lambda: chance.paretovariate(1), lambda: chance.choice([None, 0, 1, 50])]
    load = chance.choice(kinds)
    loads = [1.0, *(load() for _ in range(chance.randint(0, 100)))]
    owners = [*range(chance.randint(1, len(team))), *([NOBODY] if ownerless else [])]
    refusals = {at: {n for n in range(len(team)) if chance.random() < 0.3} for at in range(len(loads)) if refuses}
    return Case([chance.choice(owners) for _ in loads], team, refusals, loads)


@each_seed(200)
def test_no_member_has_much_more_than_its_share_and_one_partition(seed: int) -> None:
    case = any_case(seed).divided()
    weights = [one.weight for one in case.team]
    assert NOBODY not in case.places
    assert max(case.levels()) <= UNEVEN * (min(case.levels()) + max(counted(case.loads)) / min(weights))


@each_seed(200)
def test_dividing_again_moves_nothing(seed: int) -> None:
    assert any_case(seed, refuses=seed % 2 == 0).divided().moves() == 0


@each_seed(200)
def test_the_highest_load_never_rises(seed: int) -> None:
    case = any_case(seed, ownerless=False)
    assert max(case.divided().levels()) <= max(case.levels())


@each_seed(200)
def test_refusals_hold_and_absent_members_keep_just_what_they_have(seed: int) -> None:
    case = any_case(seed, refuses=True)
    absent = seed % 7
    team = [one._replace(id="") if n == absent else one for n, one in enumerate(case.team)]
    case = case._replace(team=team, refusals={at: refused - {absent} for at, refused in case.refusals.items()})
    for at, place in enumerate(case.divided().places):
        able = set(range(len(team))) - {absent} - case.refusals[at]
        assert place in ({absent} if case.places[at] == absent else able or {NOBODY})


@each_seed(200)
def test_jitter_moves_nothing_once_the_load_was_evened_out(seed: int) -> None:
    chance = random.Random(seed)
    loads = [chance.paretovariate(1) for _ in range(chance.randint(8, 100))]
    case = Case([0] * len(loads), workers(*[1] * chance.randint(2, 7)), {}, loads).divided()
    for _ in range(10):
        assert case._replace(loads=[load * chance.uniform(0.92, 1.08) for load in loads]).moves() == 0


@each_seed(200)
def test_hardly_more_partitions_move_than_the_excess_requires(seed: int) -> None:
    chance = random.Random(seed)
    members = chance.randint(2, 8)
    places = [at % members for at in range(members * 20)]
    loads = [chance.uniform(1, 3) * (4 if place == 0 else 1) for place in places]
    case = Case(places, workers(*[1] * members), {}, loads)
    excess, fewest = case.levels()[0] - sum(loads) / members, 0
    for load in sorted(loads, reverse=True):  # the heaviest partitions remove the excess in the fewest moves
        fewest += excess > 0
        excess -= load
    assert case.moves() <= 1.5 * fewest
    assert max(case.divided().levels()) <= 1.2 * sum(loads) / members


def test_a_partition_above_a_fair_share_stays_and_the_others_are_spread() -> None:
    case = Case([0, 0, 0, 1, 1, 1, 2, 2, 2], workers(1, 1, 1), {}, [100] + [10] * 8).divided()
    assert (case.places[0], Counter(case.places)) == (0, {0: 1, 1: 4, 2: 4})


def test_idle_partitions_do_not_move_away_from_a_hot_one() -> None:
    assert Case([0] * 500 + [1] * 500, workers(1, 1), {}, [100] + [0] * 999).moves() == 0


def test_a_hot_partition_goes_to_the_strong_member() -> None:
    assert Case([0, 1, 1], workers(1, 10), {}, [100, 1, 1]).divided().places[0] == 1


def test_a_new_member_among_many_gets_its_share() -> None:
    case = Case([at % 50 for at in range(1020)], workers(*[1] * 51), {}, [1] * 1020)
    assert case.moves() == case.divided().places.count(50) >= 19


def test_the_partitions_of_a_member_that_is_gone_stay_in_its_zone_while_there_is_room() -> None:
    team = [one._replace(zone=zone) for one, zone in zip(workers(1, 1, 1, 1), "abab", strict=True)]
    before = Assignment.new(80).renewed(team).with_loads(dict.fromkeys(range(80), 1.0))
    after = before.renewed(team[2:])
    assert set(after.moved(before)) == before.of("id0") | before.of("id1")
    assert len(after.of("id2") & before.of("id0")) >= 18


def test_loads_are_stored_in_a_field_of_their_own_and_only_while_there_are_any() -> None:
    plain = Assignment.new(3000).renewed(workers(1, 2))
    loaded = plain.with_loads({0: 0.1, 1: 0, 2: 123_456})
    assert Assignment.load(loaded.dump()) == loaded
    assert len(loaded.dump()) < 3000 * BYTES_PER_PARTITION + 300
    fields = json.loads(loaded.dump())
    del fields["loads"]
    assert fields == json.loads(plain.dump())
    assert loaded.with_loads(dict.fromkeys(range(3))) == plain


def test_partitions_that_are_all_idle_are_divided_by_their_number() -> None:
    plain = Assignment.new(30).renewed(workers(1))
    assert plain.with_loads({0: 0, 1: 0}).renewed(workers(1, 2)).places == plain.renewed(workers(1, 2)).places
