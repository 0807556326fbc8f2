"""Copies the keys of a Redis server into a store, while applications use both."""

from collections import Counter
from collections.abc import Callable, Collection, Iterator
from typing import NamedTuple

from ..._runtime.threads import drive
from ..data.record import WriteStamp
from ..data.sources import UNRECORDED, tag_of
from ..protocol.copies import CopyRules
from .blocking import ShardedStore
from .bulk import Restored, added, delete_copies, restore
from .import_sources import ImportSources, Origin
from .redis_source import OWN, RedisSource
from .scan import KeyScan
from .state import StoreClientState

MOST_ROUNDS = 4
"""The limit of passes over the keys, since applications may keep changing them."""

NAMED = 3
"""How many keys the report names for each reason to skip keys."""

LARGE_BATCH = 50
"""So many keys of one batch are not all deleted by chance."""


class ImportProgress(NamedTuple):
    """How many keys an import has copied so far."""

    round: int
    keys: int
    of: int


class ImportReport(NamedTuple):
    """The result of an import, which takes several passes.

    - ``first``, ``last``: the counts of the first and final pass. If ``last.written`` is not 0,
      values were still changing.
    - ``left_out``: for each reason why keys were not copied, their number and a few examples.
    - ``deleted``: how many copies were deleted because Redis no longer has the original. A dry run only counts them.
    - ``of_others``: for each other source, how many of its keys were kept although this one lacks them.
    - ``of_unknown``: how many such keys were kept because their source is not known.
    - ``clashes``, ``first_clash``: how many values of other sources were replaced by different ones, and one such key.
    """

    first: Restored
    last: Restored
    left_out: dict[str, tuple[int, list[bytes]]]
    deleted: int = 0
    of_others: tuple[tuple[str, int], ...] = ()
    of_unknown: int = 0
    clashes: int = 0
    first_clash: bytes = b""

    @property
    def complete(self) -> bool:
        """Whether all keys of the source are now in the store."""
        return not self.last.written and self.left_out.keys() <= {OWN}


def import_redis(
    store: ShardedStore,
    source: RedisSource,
    *,
    replace: bool = False,
    delete: bool = False,
    also_from: Collection[Origin] = (),
    dry_run: bool = False,
    told: Callable[[ImportProgress], object] = lambda progress: None,
    confirm: Callable[[int, int], bool] | None = None,
) -> ImportReport:
    """Copy all string keys of the Redis server ``source`` into ``store``, with their expiry times.

    The import makes repeated passes over all keys, until a pass finds no more changes or the limit on passes is
    reached. If it is interrupted, you can start it again, and it copies only what is missing.

    - ``replace``: also overwrite values that the store's own clients have written.
    - ``delete``: delete the keys that came from this source, if it no longer has them.
    - ``also_from``: the further origins whose keys ``delete`` removes if this source lacks them.
    - ``dry_run``: make only one pass, and write nothing.
    - ``told``: a callback for progress reports.
    - ``confirm``: called before anything is written if ``delete`` would remove most imported keys, with their number
      and that of all imported keys. It raises to stop the import. Unless it returns True, it is called again before
      the deletion if it would remove most of them then.
    """
    running = store._open()  # pyright: ignore[reportPrivateUsage]
    sources = ImportSources(running, source.identity(), {"own", *also_from})
    rules = CopyRules(replace=replace, dry=dry_run, source=sources)
    deletion = _Deletion(running, source, sources)
    if dry_run or not delete:
        confirm = None  # nothing is deleted
    if delete:
        census = deletion.census()
        sources.owns_unrecorded = not census.shows_other_source(sources)
        if confirm is not None and census.ask(sources, confirm):
            confirm = None  # the user has agreed
    report = _copy(running, source, rules, told)
    report = report._replace(clashes=sources.clashes, first_clash=sources.first_clash)
    if confirm is not None:
        deletion.census().ask(sources, confirm)
    return deletion.carry_out(report, rules) if delete else report


def _copy(
    store: StoreClientState, source: RedisSource, rules: CopyRules, told: Callable[[ImportProgress], object]
) -> ImportReport:
    first = None
    done = Restored()
    left_out: dict[str, tuple[int, list[bytes]]] = {}
    for number in range(1, MOST_ROUNDS + 1):
        done = Restored()
        seen = 0
        size = source.size()
        left_out.clear()
        for page in source.pages():
            of_page = drive(restore(store, page.items, rules))
            done = added(done, of_page)
            for key, why in page.left_out:
                count, names = left_out.get(why, (0, []))
                left_out[why] = count + 1, [*names, key][:NAMED]
            seen += len(page.items) + len(page.left_out)
            told(ImportProgress(number, seen, size))
        if first is None:
            first = done
        if rules.dry or (number > 1 and not done.written):
            break
    return ImportReport(first or done, done, left_out)


class _Census(NamedTuple):
    """How many imported keys a store has with each stamp, and how many of them the source lacks."""

    imported: Counter[WriteStamp]
    gone: Counter[WriteStamp]

    def shows_other_source(self, sources: ImportSources) -> bool:
        """Return whether there is a sign that the store was filled from more than this source."""
        if any(sources.origin(stamp) == "other" for stamp in self.imported):
            return True
        # The keys of one batch share a stamp, and are a random sample of one source. So even where no source is
        # recorded, another shard shows as a batch that is gone entirely, while others are mostly there.
        batches = {stamp: count for stamp, count in self.imported.items() if count >= LARGE_BATCH}
        lacked = [stamp for stamp, count in batches.items() if self.gone[stamp] == count]
        has_a_batch = any(2 * self.gone[stamp] < count for stamp, count in batches.items())
        return has_a_batch and any(tag_of(stamp).digits == UNRECORDED for stamp in lacked)

    def ask(self, sources: ImportSources, confirm: Callable[[int, int], bool]) -> bool:
        """Call ``confirm`` if the source lacks most of its keys, and return the answer."""
        stamps = [stamp for stamp in self.imported if sources.may_delete(stamp)]
        if not stamps and self.gone == self.imported:
            # The source has nothing to do with the store so far, so its URL may be mistyped.
            stamps = list(self.imported)
        gone = sum(self.gone[stamp] for stamp in stamps)
        imported = sum(self.imported[stamp] for stamp in stamps)
        return 2 * gone > imported and confirm(gone, imported)


class _Deletion:
    """The deletion of the imported keys that a source lacks."""

    def __init__(self, store: StoreClientState, source: RedisSource, sources: ImportSources) -> None:
        self._store = store
        self._source = source
        self._sources = sources

    def census(self) -> _Census:
        census = _Census(Counter(), Counter())
        for stamps, gone in self._pages():
            census.imported.update(stamps.values())
            census.gone.update(stamps[key] for key in gone)
        return census

    def carry_out(self, report: ImportReport, rules: CopyRules) -> ImportReport:
        """Delete the keys, and return ``report`` with their numbers."""
        deleted = 0
        of_others: Counter[str] = Counter()
        of_unknown = 0
        for stamps, gone in self._pages():
            due: list[bytes] = []
            for key in gone:
                if self._sources.may_delete(stamps[key]):
                    due.append(key)
                elif self._sources.origin(stamps[key]) == "other":
                    of_others[self._sources.name(stamps[key])] += 1
                else:
                    of_unknown += 1
            # Even with `replace`, a deletion must lose against an application's concurrent write.
            deleted += drive(delete_copies(self._store, due, rules._replace(replace=False)))
        return report._replace(deleted=deleted, of_others=tuple(of_others.most_common()), of_unknown=of_unknown)

    def _pages(self) -> Iterator[tuple[dict[bytes, WriteStamp], list[bytes]]]:
        """Yield the store's imported keys with their stamps, and those of them that the source lacks."""
        scan = KeyScan(self._store, self._source.prefix, copied=True)
        while not scan.done:
            page = drive(self._store.execute(scan.next_page()))
            drive(self._store.execute(self._sources.look_up(page.stamps)))
            stamps = {key: stamp for (_, key), stamp in zip(page.keys, page.stamps, strict=True)}
            yield stamps, self._source.missing(list(stamps))
