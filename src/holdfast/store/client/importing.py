"""Copies the keys of a Redis server into a store while programs use both, and checks the result."""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from ...runtimes.threads import drive
from .blocking import ShardedStore
from .bulk import Restored, added, delete_copies
from .redis_source import OWN, RedisSource

MOST_ROUNDS = 4
"""How often all keys are read at most, if programs go on changing them."""

NAMED = 3
"""How many of the keys that were left out for one reason are named."""


class ImportProgress(NamedTuple):
    """How many keys an import has copied so far."""

    round: int
    keys: int
    of: int


class ImportReport(NamedTuple):
    """The result of an import from a Redis server into a store.

    ``first`` counts what happened when all keys were read for the first time, and ``last`` when they were read for the
    last time, to check the copies: ``last.written`` are values that have changed meanwhile and were copied again.
    ``left_out`` contains, by the kind of key, how many were not copied, and the names of some. ``deleted`` counts the
    copies that were deleted, or would be in a dry run, because the server does not have them any more.
    """

    first: Restored
    last: Restored
    left_out: dict[str, tuple[int, list[bytes]]]
    deleted: int = 0

    @property
    def complete(self) -> bool:
        """Whether the import is complete: all keys of the server are in the store."""
        return not self.last.written and self.left_out.keys() <= {OWN}


def import_redis(
    store: ShardedStore,
    source: RedisSource,
    *,
    replace: bool = False,
    delete: bool = False,
    dry_run: bool = False,
    told: Callable[[ImportProgress], object] = lambda progress: None,
) -> ImportReport:
    """Copy all strings of a Redis server into a store, with their lifetimes. Existing values of the store are kept.

    Then read all keys again, and copy what has changed meanwhile, until nothing has. An import that was interrupted can
    be started again: then it copies only what is missing. With ``delete``, also delete what an earlier import has
    written and the server does not have any more. With ``dry_run`` nothing is written, and all keys are read once.
    ``told`` is called with the progress.
    """
    first, done = None, Restored()
    left_out: dict[str, tuple[int, list[bytes]]] = {}
    for number in range(1, MOST_ROUNDS + 1):
        done, seen, size = Restored(), 0, source.size()
        left_out.clear()
        for page in source.pages():
            some = store.restore(page.items, replace=replace, revive=False, dry_run=dry_run)
            done = added(done, some)
            for key, why in page.left_out:
                count, names = left_out.get(why, (0, []))
                left_out[why] = count + 1, [*names, key][:NAMED]
            seen += len(page.items) + len(page.left_out)
            told(ImportProgress(number, seen, size))
        first = first or done
        if dry_run or (number > 1 and not done.written):
            break
    deleted = 0
    if delete:
        running = store._open()  # pyright: ignore[reportPrivateUsage]
        deleted = drive(delete_copies(running, source.prefix, source.missing, dry=dry_run))
    return ImportReport(first or done, done, left_out, deleted)
