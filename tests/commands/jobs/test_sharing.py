"""Members of different sizes and speeds share a job so that they finish together."""

import os
import random
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast._commands.jobs.items import InputFingerprint
from holdfast._commands.jobs.sharing import WorkSharing
from holdfast._commands.jobs.state import JobCounters, PartitionCounters, PublishedInput
from holdfast.core.partitions.assignment import Assignment
from holdfast.core.partitions.worker import Worker
from tests.support.job_members import Fleet, lines, until

PARTITIONS = 64


def seconds(items: int, members: list[tuple[int, int]], seed: int) -> int:
    """Play a job through, second by second. Each member has so many workers, and takes so many seconds for an item."""
    sizes = Counter(random.Random(seed).choices(range(PARTITIONS), k=items))
    published = tuple(PublishedInput(InputFingerprint(sizes[one])) for one in range(PARTITIONS))
    workers = [Worker(str(n), str(n), "host", weight) for n, (weight, _) in enumerate(members)]
    assignment = Assignment.new(PARTITIONS).renewed(workers)
    sharings = [WorkSharing(1) for _ in members]
    running: list[tuple[int, int, int]] = []  # (end, member, partition)
    waiting, done, now = Counter(sizes), Counter[int](), 0
    while True:
        done.update(partition for end, _, partition in running if end == now)
        running = [one for one in running if one[0] > now]
        if done.total() == items:
            return now
        counters = JobCounters(published, tuple(PartitionCounters(done[one]) for one in range(PARTITIONS)), 0)
        for n, (weight, item_s) in enumerate(members):
            owned = sorted(assignment.of(str(n)) - {partition for _, by, partition in running if by != n})
            own = Counter(partition for _, by, partition in running if by == n)
            for partition in owned:
                while waiting[partition] and own.total() < weight:
                    waiting[partition] -= 1
                    own[partition] += 1
                    running.append((now + item_s, n, partition))
            sharings[n].observe(assignment, counters, now)
            swapped = sharings[n].shared(assignment, str(n), {one: own[one] for one in owned}, own.total())
            if swapped != assignment:
                assignment = swapped.renewed(workers)
                assert assignment.places == swapped.places
        now += 1


@pytest.mark.parametrize(
    ("items", "members"),
    [
        (128, [(32, 2), (2, 2)]),
        (300, [(2, 2), (32, 2)]),
        (400, [(8, 1), (8, 6)]),
        (2000, [(32, 1), (32, 10)]),
        (1200, [(32, 1), (1, 1), (2, 4), (8, 1)]),
        (500, [(4, 1)] * 5),
    ],
)
def test_any_mix_of_members_is_near_the_ideal_time(items: int, members: list[tuple[int, int]]) -> None:
    ideal = next(now for now in range(1000) if sum(now // item_s * weight for weight, item_s in members) >= items)
    assert max(seconds(items, members, seed) for seed in range(3)) <= 1.2 * ideal


@pytest.fixture
def fleet(tmp_path: Path) -> Iterator[Fleet]:
    fleet = Fleet(tmp_path)
    yield fleet
    fleet.close()


@pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")
def test_idle_workers_take_over_from_a_member_that_is_stuck(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast._commands.jobs.member.LOOK_MAX_S", 0.05)
    gate = fleet.gate()
    stuck = fleet.start(fleet.member(lines(16), fleet.logging(gate.line), name="stuck", workers=1, partitions=None))
    try:
        until(lambda: len(fleet.ran) == 1)
        helper = fleet.start(fleet.member(name="helper", workers=1, partitions=None))
        # Only the partition of the running command stays, and none has more than three of these items.
        until(lambda: len(fleet.ran) >= 14)
    finally:
        gate.open()
    assert stuck.result().done + helper.result().done == 16
    assert fleet.ran == sorted(lines(16))
