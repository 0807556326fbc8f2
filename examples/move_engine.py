"""Copies cells and the checkpoints of partitions to another engine. Stop all other processes first.

    python move_engine.py redis://old etcd://new --cell offset offset-lock --partitions payments 8

It overwrites nothing, so you can run it again after a failure. See docs/upgrading.md.
"""

import argparse
import sys

import holdfast

TIMEOUT_S = 60.0
"""Longer than the leases of processes that were killed, and than the recovery delay of an engine that is new."""


class CannotMove(Exception):
    """The move would lose data, or its arguments name nothing."""


def move_cell(old: holdfast.Client, new: holdfast.Client, name: str, lock: str) -> None:
    """Copy a cell's value and entries. ``lock`` is the lock under which your program opens the cell."""
    if not old.cell(name).read(keys=(), with_value=False).version:
        raise CannotMove(f"the old engine has no cell {name!r}")
    # A cell belongs to the lock under which it is first opened. The old engine refuses any other, so this finds a
    # wrong name before the copy belongs to it.
    with old.lock(lock, timeout_s=TIMEOUT_S) as lease:
        source = old.cell(name).open(lease)
        value = source.value
        entries = source.entries()

    with new.lock(lock, timeout_s=TIMEOUT_S) as lease:
        target = new.cell(name).open(lease)
        copied = target.entries()
        if target.value not in (None, value) or not copied.items() <= entries.items():
            raise CannotMove(f"the cell {name!r} has other data on the new engine")
        for key in entries.keys() - copied.keys():  # one at a time, since engines limit the size of a write
            target.set(key, entries[key])
        target.put(value)
    print(f"cell {name}: copied, with {len(entries)} entries")


def move_checkpoints(old: holdfast.Client, new: holdfast.Client, name: str, count: int) -> None:
    """Copy the checkpoints of a set of partitions."""
    for client, which in ((old, "old"), (new, "new")):
        if client.partitions(name, count).members():
            raise CannotMove(f"{name!r} has members on the {which} engine; stop them, and let their leases expire")
    if not old.partitions(name, count).assignment().epoch:  # too low a count would leave checkpoints behind
        raise CannotMove(f"the old engine has no set {name!r} of {count} partitions; check the name and the count")
    checkpoints = {number: old.cell(f"partition:{name}/{number}").read().value for number in range(count)}
    remaining = set(checkpoints)
    conflicts: list[int] = []

    def copy(lease: holdfast.PartitionLease) -> bool:
        checkpoint = checkpoints[lease.partition]
        if lease.load() not in (None, checkpoint):
            conflicts.append(lease.partition)  # run() would log an error with its traceback
        elif checkpoint is not None and lease.partition in remaining:
            lease.save(checkpoint)
        remaining.discard(lease.partition)
        if conflicts or not remaining:
            share.stop()
        return False

    # A checkpoint belongs to its partition's own lock, which only a member can hold. The only member gets them all.
    with new.partitions(name, count).join() as share:
        share.run(copy)
    if conflicts:
        raise CannotMove(f"partition {conflicts[0]} of {name!r} has another checkpoint on the new engine")
    print(f"partitions {name}: copied {sum(value is not None for value in checkpoints.values())} checkpoints")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("old_url")
    parser.add_argument("new_url")
    parser.add_argument("--cell", nargs=2, action="append", default=[], metavar=("NAME", "LOCK"))
    parser.add_argument("--partitions", nargs=2, action="append", default=[], metavar=("NAME", "COUNT"))
    arguments = parser.parse_args()
    if not arguments.cell and not arguments.partitions:
        parser.error("name what to copy, with --cell or --partitions")
    if not all(count.isdecimal() for _, count in arguments.partitions):
        parser.error("--partitions takes the name of a set, and then its number of partitions")

    try:
        with holdfast.connect(arguments.old_url) as old, holdfast.connect(arguments.new_url) as new:
            for name, lock in arguments.cell:
                move_cell(old, new, name, lock)
            for name, count in arguments.partitions:
                move_checkpoints(old, new, name, int(count))
    except (CannotMove, holdfast.HoldfastError) as error:
        sys.exit(f"the move is not complete: {error}")


if __name__ == "__main__":
    main()
