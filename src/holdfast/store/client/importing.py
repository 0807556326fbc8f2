"""Copies the keys of a Redis server into holdfast's replicated key-value store, and checks the result. Applications can
keep using both during the copy.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import NamedTuple

from ...runtimes.threads import drive
from .blocking import ShardedStore
from .bulk import Restored, added, delete_copies
from .redis_source import OWN, RedisSource

MOST_ROUNDS = 4
"""The maximum number of passes that an import makes over a Redis server's keys. Without a limit, it would never finish
while applications keep changing them.
"""

NAMED = 3
"""How many example keys an import's report shows for each reason why keys were skipped."""


class ImportProgress(NamedTuple):
    """How many keys an import has copied so far."""

    round: int
    keys: int
    of: int


class ImportReport(NamedTuple):
    """The result of importing a Redis server's keys into a store.

    An import makes several passes over all keys, because they may change while it runs. ``first`` has the
    counts of the first pass, and ``last`` those of the final pass. If ``last.written`` is not 0, values were
    still changing at the end.

    ``left_out`` describes the keys that were not copied. It maps each reason to the number of
    such keys and a few examples.

    ``deleted`` counts the imported keys that were deleted because the Redis server no longer has them. In a dry run, it
    counts those that would be.
    """

    first: Restored
    last: Restored
    left_out: dict[str, tuple[int, list[bytes]]]
    deleted: int = 0

    @property
    def complete(self) -> bool:
        """Whether the import is complete, meaning that all keys of the source Redis server are now in the store."""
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
    """Copy all string keys of the Redis server ``source`` into the key-value store ``store``, with their expiry times.

    The import makes repeated passes over all keys, until a pass finds no more changes or the limit on passes is
    reached. If it is interrupted, you can start it again, and it copies only what is missing.

    The keyword arguments are:

    - ``replace``: also overwrite values that the store's own clients have written.
    - ``delete``: delete keys from an earlier import if the Redis server no longer has them.
    - ``dry_run``: make only one pass, and write nothing.
    - ``told``: a callback for progress reports.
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
