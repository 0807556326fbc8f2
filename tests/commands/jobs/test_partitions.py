"""The order in which a member's worker threads get the items of its partitions."""

from types import SimpleNamespace

from holdfast._commands.jobs.items import JobItem
from holdfast._commands.jobs.partition import OwnedPartition
from holdfast._commands.jobs.partitions import OwnedPartitions

ROOM = 10_000


def loaded(sizes):
    """Return partitions that have loaded so many items each. An item's id is ``partition/number``."""
    partitions = OwnedPartitions(SimpleNamespace(job="job"), "me")
    for number, size in enumerate(sizes):
        partitions.add(number, SimpleNamespace(state="HELD"), has_work=True)
        load(partitions, number, size)
    return partitions


def load(partitions, number, size):
    part = partitions.owned[number]
    part.load_at = float("inf")
    partitions.loaded(part, [JobItem(f"{number}/{i}", b"line", 1) for i in range(size)])


def run_next(partitions):
    task = partitions.next_task(1, ROOM)
    partitions.task_done(task.partition)
    return task


def test_finished_partitions_are_not_searched_again_for_each_item(monkeypatch):
    partitions, searched, take = loaded([1] * 99 + [200]), [], OwnedPartition.take
    monkeypatch.setattr(OwnedPartition, "take", lambda part, *args: searched.append(part) or take(part, *args))
    ids = [run_next(partitions).items[0].id for _ in range(299)]
    assert ids == [f"{number}/0" for number in range(99)] + [f"99/{i}" for i in range(200)]
    assert len(searched) == 299 + 99
    assert partitions.idle


def test_a_finished_partition_is_loaded_again_when_it_gets_new_items():
    partitions = loaded([1, 2])
    assert [run_next(partitions).items[0].id for _ in range(2)] == ["0/0", "1/0"]
    partitions.reload(0)
    assert run_next(partitions).items[0].id == "1/1"
    task = run_next(partitions)
    assert (task.partition, task.items) == (partitions.owned[0], ())


def test_a_worker_sleeps_while_only_a_lost_partition_has_work(monkeypatch):
    partitions, waits = OwnedPartitions(SimpleNamespace(job="job"), "me"), []
    partitions.add(0, SimpleNamespace(state="LOST"), has_work=True)
    monkeypatch.setattr(partitions._changed, "wait", lambda timeout_s: waits.append(timeout_s) or partitions.stop())
    assert partitions.next_task(1, ROOM) is None
    assert waits == [None]
