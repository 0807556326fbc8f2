"""The verbs of ``holdfast store`` that list, count, export and import the data of a store."""

import functools
import json
import sys
from collections.abc import Callable
from contextlib import closing
from io import BufferedIOBase
from typing import Any, cast

import click

from ..._transport.urls import scheme_of
from ..._util.clock import monotonic
from ..._util.secret_url import SecretUrl
from ..._util.text_input import text_lines
from ...engines import read_url
from ...errors import Misuse, needing, shown
from ...store.client import dump
from ...store.client.admin import StoreAdmin
from ...store.client.blocking import ShardedStore
from ...store.client.bulk import Restored
from ...store.client.import_sources import Origin
from ...store.data.map import StoreMap
from ...store.data.marker import BEHIND, EMPTY, OF_ANOTHER_STORE, SERVING
from ...store.maintenance.status import WITHOUT_MARKER
from ...sync import Client
from .engine_options import editing_options, looking_options
from .output import printable, say
from .parameters import FILE, flag_option
from .progress import PROGRESS_S, progress_lines
from .questions import at_a_terminal
from .store_options import static_nodes
from .streams import is_terminal
from .verbs import Verb

WITHIN_S = 30.0
"""The timeout, in seconds, for each store operation during an export, an import or a listing of keys."""

REDIS = ("redis", "rediss", "unix")
"""The schemes of URLs from which data can be imported."""

ALSO_FROM: dict[str | None, tuple[Origin, ...]] = {None: (), "unknown": ("unknown",), "any": ("unknown", "other")}

FEW = 10
"""Of so few keys, the share that is gone says nothing about the source."""


def _with_store(command: Callable[..., Any], *, creates: bool = False) -> Callable[..., Any]:
    """Decorate a click command so that it receives an open key-value store as its argument ``store``. Also add the
    options that say where the store's servers are.

    If the user lists servers that hold no store yet, the command fails. Pass ``creates=True`` to this decorator to set
    up a new store on them instead.
    """

    @functools.wraps(command)
    def open_store(client: Client | None, name: str, map: StoreMap | None, **options: Any) -> Any:
        if map is not None and not creates:
            map = _existing(map)
        with _opened(client, name, map) as store:
            return command(store=store, **options)

    add_options = editing_options if creates else looking_options
    return static_nodes(add_options(open_store))


def _existing(map: StoreMap) -> StoreMap:
    """Return ``map`` as its servers know it. Raise `Misuse` if none of them has a store named ``map.name``, since a
    mistyped name would look like an empty store.
    """
    status = StoreAdmin(None, map.name, map=map).status(passive=True)
    has_history = status.map.as_cache
    if not has_history and all(node.state == WITHOUT_MARKER for node in status.nodes):
        raise Misuse(
            f"these nodes do not know a store named {map.name!r}: check the store's name. If all nodes were "
            f"restarted, they may have lost their data; check their state with {map.command('status')}"
        )
    is_known = any(node.state in (SERVING, BEHIND, EMPTY) for node in status.nodes)
    if map.is_editable and not is_known and any(node.state.startswith(OF_ANOTHER_STORE) for node in status.nodes):
        # Opening the cache would count as an edit of its list.
        raise Misuse(
            f"no program has used a cache named {map.name!r} with these nodes and settings: give those in your code"
        )
    return status.map


def _opened(client: Client | None, name: str, map: StoreMap | None) -> ShardedStore:
    """Open the store ``name`` for a ``with`` block. Without a ``map``, ``client`` loads it from its engine."""
    if map is None:
        assert client is not None
        return ShardedStore(client, name=name, within_s=WITHIN_S, keep=False)
    if map.as_cache and len(map.nodes) == 1:
        return ShardedStore.cache(map.nodes, name=name, within_s=WITHIN_S, keep=False)
    return ShardedStore(
        map.nodes, name=name, replicas=map.replicas, write=map.write, read=map.read, within_s=WITHIN_S, keep=False
    )


@click.command("keys", cls=Verb, short_help="List the keys of a store.")
@click.argument("name")
@click.argument("prefix", default="")
@flag_option(
    "--json",
    "as_json",
    help="Print each key as a JSON object. A key that is not valid text is base64-encoded, in the field key64.",
)
@_with_store
def keys(store: ShardedStore, prefix: str, as_json: bool) -> None:
    """List the keys of a store that begin with PREFIX, one on each line. Other programs can keep
    using the store meanwhile.

    A pipe or file gets the bytes of each key, unless the key has a line end. Use --json for such keys.
    """
    for key in store.scan(prefix):
        if as_json:
            click.echo(json.dumps(dump.as_text("key", key)))
        elif is_terminal(sys.stdout) or b"\n" in key or b"\r" in key:  # A line end would make two keys of one.
            click.echo(printable(key.decode(errors="backslashreplace")))
        else:
            click.echo(key)


@click.command("count", cls=Verb, short_help="Count the keys of a store.")
@click.argument("name")
@click.argument("prefix", default="")
@_with_store
def count(store: ShardedStore, prefix: str) -> None:
    """Count the keys of a store. With PREFIX, count only the keys that begin with it."""
    click.echo(store.count(prefix))


@click.command("export", cls=Verb, short_help="Write the data of a store to stdout.")
@click.argument("name")
@click.argument("prefix", default="")
@_with_store
def export(store: ShardedStore, prefix: str) -> None:
    """Write all keys that begin with PREFIX to stdout as lines of JSON, with their values and TTLs.

    The store can stay in use during the export, so the output is not a consistent snapshot. To load the output into a
    store, use `holdfast store import`.
    """
    for line in dump.to_lines(store.export(prefix)):
        click.echo(line)


@click.command("import", cls=Verb, short_help="Write data from an export or a Redis server into a store.")
@click.argument("name")
@click.argument("source", type=FILE)
@flag_option("--replace", help="Replace values that the store has for the same keys.")
@flag_option("--dry-run", help="Say what would be written, and write nothing.")
@click.option(
    "--prefix", default="", help="When importing from a Redis server, copy only the keys that begin with this prefix."
)
@flag_option(
    "--delete",
    help="When importing from a Redis server, also delete the keys that came from it and that it no longer has.",
)
@click.option(
    "--also-from",
    type=click.Choice(["unknown", "any"]),
    help="With --delete, also delete keys that the server lacks if they came from an unknown source, or from any.",
)
@flag_option("--yes", help="With --delete, do not ask before most or all imported keys are deleted.")
@functools.partial(_with_store, creates=True)
def import_(
    store: ShardedStore,
    source: str,
    replace: bool,
    dry_run: bool,
    prefix: str,
    delete: bool,
    also_from: str | None,
    yes: bool,
) -> None:
    """Import keys, with their values and TTLs, into a store.

    SOURCE is a file written by `holdfast store export`, - for stdin, or a Redis URL such as redis://host. To read that
    URL from a file or an environment variable, write file:PATH or env:NAME.

    Values that programs have already written to the store are kept. An import from Redis also skips the keys that
    programs have deleted from the store within the last hour. An interrupted import can be run again.

    A Redis server can stay in use during the import. Its keys of type string are copied, and then compared with the
    copies. Keys of other types are listed but not copied. The exit code is 1 if there are such keys, or if values were
    still changing at the end.

    To leave a Redis server without downtime, import it, switch your programs one at a time, and import it again with
    --delete. For several shards, or the primaries of a Redis Cluster, run both imports for each. If two sources have
    the same key, the later import wins, with a warning.

    --delete keeps the keys that came from other servers, databases or files. It recognizes a server by its address or
    by the IDs in INFO, so a server for which both have changed counts as another source. The nodes remember a source
    for a year, unless they are all replaced or evict the record. --delete also keeps the keys whose source is unknown,
    and then exits with 1.

    If the source lacks most of its imported keys, as an empty or mistyped one does, --delete asks first. Without a
    terminal it changes nothing and exits with 2 if that is all of them, or more than 10 and over three quarters.
    """
    if also_from and not delete:
        raise Misuse("--also-from says which keys --delete removes: give --delete too, or leave it out")
    if "://" in source or source.startswith(("file:", "env:")):
        url = read_url(source)
        if scheme_of(url) not in REDIS:
            raise Misuse(
                f"cannot import from {url!r}: the source must be a file, or a Redis server given as redis://host"
            )
        if not _import_redis(
            store, url, prefix, replace=replace, dry_run=dry_run, delete=delete, also_from=also_from, yes=yes
        ):
            sys.exit(1)
        return
    if prefix or delete:
        raise Misuse(
            "--prefix and --delete are for Redis servers, but you are importing from a file; to import a "
            "part of a store, export only that part"
        )
    with click.open_file(source, "rb") as stream:
        name = "stdin" if source == "-" else source
        items = dump.from_lines(text_lines(cast(BufferedIOBase, stream), name, dump.MOST_LINE_BYTES))
        done = store.restore(items, replace=replace, dry_run=dry_run)
    say(_as_text(done, dry_run))


def _import_redis(
    store: ShardedStore,
    url: SecretUrl,
    prefix: str,
    *,
    replace: bool,
    dry_run: bool,
    delete: bool,
    also_from: str | None,
    yes: bool,
) -> bool:
    """Copy all keys of type string from a Redis server into a store. Return whether every key was copied."""
    with needing("redis", "an import from Redis"):
        from ...store.client.importing import ImportProgress, import_redis
        from ...store.client.redis_source import OWN, RedisSource
    say_progress = progress_lines(first_at=monotonic() + PROGRESS_S)

    def tell(progress: ImportProgress) -> None:
        what = "read" if progress.round == 1 else "checked"
        say_progress(f"import from Redis: {progress.keys:,} of {progress.of:,} keys have been {what} so far")

    with closing(RedisSource(url, prefix.encode())) as source:
        confirm = None if yes else functools.partial(_confirm_deletion, url)
        report = import_redis(
            store,
            source,
            replace=replace,
            delete=delete,
            also_from=ALSO_FROM[also_from],
            dry_run=dry_run,
            told=tell,
            confirm=confirm,
        )
        unread = source.unread()
    say(_as_text(report.first, dry_run))
    for kind, (count, names) in report.left_out.items():
        say(
            f"left out of the import: {count:,} keys ({kind}), namely "
            f"{', '.join(map(shown, names))}{', …' if count > len(names) else ''}"
        )
    if report.clashes:
        say(
            f"warning: {report.clashes:,} keys had a different value from another source, which "
            f"{'would be' if dry_run else 'was'} replaced: {shown(report.first_clash)}"
            f"{', …' if report.clashes > 1 else ''}. To keep both, import each source into a store of its own"
        )
    for place in unread:
        say(f"not read: {place}")
    if delete:
        deleted = "would be deleted" if dry_run else "deleted"
        say(
            f"previously imported keys that the source Redis server no longer has: {report.deleted:,} "
            f"{deleted} from the store"
        )
    for name, count in report.of_others:
        say(f"not deleted: {count:,} keys that came from another source, {name}")
    if len(report.of_others) == 1:
        say("only if this server has replaced that source entirely, delete them with --also-from any")
    if report.of_unknown:
        say(
            f"not deleted: {report.of_unknown:,} keys that this server lacks, since their source is unknown. First "
            "import every other server with --delete. If such keys are left after that, and none came from a file, "
            "delete them with --delete --also-from unknown"
        )
        return False
    if dry_run:
        return report.left_out.keys() <= {OWN}
    if report.last.written:
        say(
            f"{report.last.written:,} values were imported but may be out of date, because they were still "
            "changing on the source Redis server: import again when that server gets fewer writes"
        )
    else:
        say(
            f"checked: all {'' if report.complete else 'other '}keys that were read from the source Redis "
            "server are in the store; keys reported as left out are not"
        )
    return report.complete


def _confirm_deletion(url: SecretUrl, gone: int, imported: int) -> bool:
    """Ask whether to delete most imported keys, and return whether the user was asked. Raise to stop the import."""
    lacks = f"the source {url} lacks {gone:,} of the {imported:,} keys that were imported into the store"
    if at_a_terminal():
        return click.confirm(printable(f"{lacks}. Go on with --delete?"), abort=True, err=True)
    if gone == imported or gone > max(FEW, imported * 3 // 4):
        raise Misuse(
            f"nothing was deleted, since {lacks}: check the URL and the number of its database, or give --yes to "
            "go on with the deletion"
        )
    return False


def _as_text(done: Restored, dry_run: bool) -> str:
    parts = [f"{done.written:,} values {'would be written' if dry_run else 'written'}"]
    parts += [f"{done.same:,} were there already"] if done.same else []
    parts += [f"{done.kept:,} keys left out, since the store already has other values for them"] if done.kept else []
    parts += [f"{done.expired:,} had expired"] if done.expired else []
    return ", ".join(parts)


VERBS = (keys, count, export, import_)
