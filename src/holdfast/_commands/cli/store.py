"""The verb ``holdfast store``, which creates stores, changes their nodes, shows their status and repairs them."""

import json
import sys
from collections.abc import Mapping, Sequence
from typing import Any

import click

from ...engines import read_url
from ...errors import Misuse
from ...store.client.admin import NodeStatus, StoreAdmin, StoreStatus
from ...store.data.map import PARTITIONS, StoreMap
from ...store.data.marker import EMPTY
from ...store.maintenance.map_cell import ChangeProgress
from ...store.maintenance.status import AWAY_TOO_LONG, WITHOUT_MARKER
from ...sync import Client
from . import store_data
from .engine_options import engine_options, looking_options
from .formatting import span
from .keys import for_output
from .output import printable, say, show_table, show_text
from .parameters import flag_option, number_option, time_option
from .progress import progress_lines
from .share_table import show_moves
from .store_options import NODE_URL, Nodes, changes, static_nodes, store_options, unique_nodes
from .verbs import VerbGroup

HELP = """\
Manage stores: data that is copied to several of many independent Redis or Valkey servers, the nodes of the store.
Programs use a store as holdfast.ShardedStore. The list of its nodes is kept by the engine of --engine, so that it can
change while the store is in use.

\b
  holdfast store create sessions --node redis://r1 --node redis://r2 --node redis://r3
  holdfast store create sessions --nodes nodes.txt          # a file with one URL on each line
  holdfast store plan sessions --add redis://r4             # show what would move
  holdfast store apply sessions --add redis://r4            # move it
  holdfast store apply sessions --remove r2:6379            # also if the node is dead
  holdfast store apply sessions                             # continue a change that was interrupted
  holdfast store status sessions
  holdfast store repair sessions
  holdfast store keys sessions user:                        # also count, export
  holdfast store import sessions redis://old                # copy the strings of a Redis server
  holdfast store wait sessions                              # until the next node may be restarted
  holdfast store restored sessions r1:6379                  # a node was put back from a snapshot
  holdfast store set-url sessions r1:6379=redis://new-r1    # a node's server got another address or password
  holdfast store status store --node redis://r1 --node redis://r2 --node redis://r3    # a store without an engine
"""


IN_SERVICE = ("serving", "behind")
"""The states of the nodes whose data is in use."""


@click.group("store", cls=VerbGroup, help=HELP)
def command() -> None: ...


for _verb in store_data.VERBS:
    command.add_command(_verb)


@command.command("create", short_help="Create a store.")
@click.argument("name")
@store_options
@number_option(
    "--partitions",
    default=PARTITIONS,
    help=(
        "Divide the data into N parts. When nodes are added or removed, data moves between nodes one part at a "
        "time. N cannot be changed later."
    ),
)
@flag_option(
    "--adopt",
    help=(
        "Keep the data that is already on these servers, and only register the store again. Use this if the "
        "store's configuration was lost, or to move the configuration to another --engine. Node names, "
        "weights, zones, --replicas, --write, --read and --partitions must be the same as before."
    ),
)
@engine_options
def create(client: Client, name: str, nodes: Nodes, adopt: bool, **options: int) -> None:
    """Create a store on the given nodes. All nodes must be reachable, and must not have data of another store with the
    same name.

    The list of nodes is saved on the engine, with their passwords in plain text. Use an engine that keeps its data on
    disk, and protect its backups. To hide the passwords from the process list, use --node file:PATH or --nodes FILE.
    These files are read only once, so change passwords later with `holdfast store set-url`.

    To register a store that already exists on these nodes, and keep its data, use --adopt. That moves a hard-coded list
    of nodes to an engine without downtime: switch your programs to the engine one at a time, and change nodes only
    after all have switched.

    --adopt also restores a list that the engine has lost, so keep the output of `holdfast store status --json` with
    your backups. And it moves a list to another engine, while no nodes are being added or removed. After that, never
    change nodes through the old engine.
    """
    StoreAdmin.create(client, name, unique_nodes(nodes), adopt=adopt, **options)
    say(
        f"{'took over' if adopt else 'created'} the store {name} on {len(nodes)} nodes; the store's list of "
        "nodes is saved in the engine"
    )


@command.command("plan", short_help="Show what a change of nodes would move.")
@click.argument("name")
@changes
@flag_option("--json", "as_json", help="Print in full, as JSON, which data would move between nodes.")
@looking_options
def plan(client: Client, name: str, wanted: dict[str, Any] | None, as_json: bool) -> None:
    """Show how much data a change of the store's nodes would move, and between which nodes. Nothing is changed."""
    planned = StoreAdmin(client, name).plan(**wanted or {})
    if as_json:
        click.echo(json.dumps(planned.plan.to_dict()))
    else:
        show_moves(planned.plan)
        show_text(printable(str(planned)))


@command.command("apply", short_help="Add, remove or reweight a store's nodes, or resume an interrupted change.")
@click.argument("name")
@changes
@click.option(
    "--effort",
    type=click.FloatRange(0.01, 1),
    default=0.5,
    show_default=True,
    help=(
        "Spend this fraction of the time on copying data between nodes. A smaller value disturbs the store's "
        "clients less."
    ),
)
@engine_options
def apply(client: Client, name: str, wanted: dict[str, Any] | None, effort: float) -> None:
    """Add, remove, drain or reweight the nodes of a store while it is in use, and move its data accordingly.

    Without --add, --remove, --drain or --weight, resume a change that was interrupted.

    If the command is interrupted while it deletes the old copies, your programs finish the deletion, except on a
    removed node.
    """
    admin = StoreAdmin(client, name)
    planned = admin.plan(**wanted) if wanted else None
    if planned is None and not admin.map.moving:
        say(
            f"the store {name} has no interrupted change to resume; to start a new change, give an option such as "
            "--add URL"
        )
        return
    if planned is not None:
        say(str(planned))
    say_progress = progress_lines()
    map = admin.apply(planned, effort=effort, told=lambda progress: say_progress(_as_text(progress)))
    say(f"done: the store {name} has {len(map.nodes)} nodes now (epoch {map.epoch})")


@command.command("status", short_help="Show the nodes of a store and their states.")
@click.argument("name")
@static_nodes
@flag_option("--json", "as_json", help="Print the status as JSON.")
@flag_option("--metrics", help="Print gauges for each node in the text format of Prometheus.")
@looking_options
def status(client: Client | None, name: str, map: StoreMap | None, as_json: bool, metrics: bool) -> None:
    """Show the state of each node of a store. While nodes are being added or removed, also show the progress of moving
    the data.

    The exit code is 1 if a node has a problem. The output also reports a clock that is off by 15 minutes, and a node
    whose absence keeps deleted keys from being purged. With --metrics, the gauges are holdfast_store_node_serving and
    holdfast_store_node_holds_up_purging.

    This command compares no data. Before you restart a node, run `holdfast store wait` instead.
    """
    if as_json and metrics:
        raise click.UsageError("give either --json or --metrics")
    found = StoreAdmin(client, name, map=map).status()
    if as_json:
        click.echo(json.dumps(found.to_dict()))
    elif metrics:
        _show_metrics(found)
    else:
        _show_status(found)
    sys.exit(0 if found.well else 1)


@command.command("repair", short_help="Compare all copies, and update those that are out of date.")
@click.argument("name")
@static_nodes
@flag_option(
    "--accept-loss",
    help=(
        "Put nodes that have lost their data back into service, even if no other node has a copy to restore it "
        "from. That data is then gone for good. Deleted keys may return."
    ),
)
@click.option(
    "--without",
    metavar="NODE",
    multiple=True,
    help="Purge deleted and expired keys although this node is away. If any are due, it must then be filled anew.",
)
@engine_options
def repair(client: Client | None, name: str, map: StoreMap | None, accept_loss: bool, without: tuple[str, ...]) -> None:
    """Compare all copies of a store's data, and update those that are out of date.

    Long-running clients do this by themselves every few minutes. They save their progress on the nodes, so clients that
    live for a minute are enough. If your clients live for only seconds, or have keep=False, run this command regularly:
    it also frees the memory of deleted and expired keys.

    If all servers of a strict store were down at once, and lack "appendfsync always", start them all and use
    --accept-loss. Nothing is lost if they all used an append-only file and were shut down cleanly.

    The exit code is 1 if a node was skipped because it is not in service, or is still behind.
    """
    admin = StoreAdmin(client, name, map=map)
    if accept_loss:
        say("the data that the nodes have now is accepted: writes may be lost, and deleted keys may return")
    before = admin.status().nodes
    differed = admin.repair(accept_lost=accept_loss, without=without)
    after = [node for node in admin.status().nodes if node.name not in without]
    _tell_what_was_repaired(before, after, differed, accept_loss=accept_loss)
    if without:
        say(f"the keys that were due are purged, without waiting for {', '.join(without)}")
    if accept_loss:
        say("if a node had missed deletions, those deleted keys may have returned: delete them again")
    behind = [node.name for node in after if node.state == "behind"]
    skipped = [f"{node.name} ({node.state})" for node in after if node.state not in IN_SERVICE]
    if skipped:
        say(f"the repair skipped these nodes, because they are not in service: {', '.join(skipped)}")
    if behind:
        say(f"the data of these nodes is in use, but they may still lack writes: {', '.join(behind)}")
    if skipped or behind:
        sys.exit(1)


def _tell_what_was_repaired(
    before: Sequence[NodeStatus], after: Sequence[NodeStatus], differed: int, *, accept_loss: bool
) -> None:
    """Compare the nodes ``before`` and ``after`` a repair, in which the copies of ``differed`` partitions differed."""
    were_empty = {node.name for node in before if node.state in (EMPTY, WITHOUT_MARKER, AWAY_TOO_LONG)}
    had_missed_writes = {name for node in before for name in node.hinted} - were_empty
    serving = [node.name for node in after if node.state == "serving"]
    # With `--accept-loss`, an empty node serves again even if nothing could be copied to it.
    refilled = [node.name for node in after if node.name in were_empty and node.state in IN_SERVICE]
    if refilled:
        how = "are in service again" if accept_loss else "were filled from the others"
        say(f"these nodes lacked their data, and {how}: {', '.join(refilled)}")
    # Hints are delivered before the comparison, which may then find no difference.
    caught_up = [name for name in serving if name in had_missed_writes]
    if caught_up:
        say(f"these nodes had missed writes, and have them now: {', '.join(caught_up)}")
    if differed:
        say(f"repaired {differed} partitions whose copies differed")
    elif not (refilled or caught_up):
        say("all copies were equal" if len(serving) == len(after) else "the compared copies were equal")


@command.command("wait", short_help="Wait until it is safe to restart one node of a store.")
@click.argument("name")
@static_nodes
@time_option("--timeout", help="Give up after TIME.  [default: no limit]")
@engine_options
def wait(client: Client | None, name: str, map: StoreMap | None, timeout: float | None) -> None:
    """Wait until it is safe to stop one node of the store, no matter which. That is the case when all nodes
    answer and have all their data. To be sure of that, the command compares all nodes, and copies what one lacks.

    In a rolling restart, run this command before you restart the next node. If --timeout expires
    first, the exit code is 1; a comparison that is under way is finished before that.
    """

    def tell(unready: Mapping[str, str]) -> None:
        for node, why in unready.items():
            say(f"waiting for {node} to be ready: {why}")

    if not StoreAdmin(client, name, map=map).wait(timeout, told=tell):
        say(f"the store {name} is not ready to tolerate the loss of a node: do not stop any of its nodes yet")
        sys.exit(1)
    say(f"the store {name} is ready: it can now tolerate the loss of any single node")


@command.command("restored", short_help="Declare that a node was put back from a snapshot, before it serves.")
@click.argument("name")
@click.argument("node")
@click.option(
    "--at",
    "url",
    metavar="URL",
    help="Where the node's server runs for now, out of the programs' reach. Also file:PATH or env:NAME.",
)
@static_nodes
@engine_options
def restored(client: Client | None, name: str, map: StoreMap | None, node: str, url: str | None) -> None:
    """Declare that NODE was restored from a disk snapshot or a backup, and so lacks writes that it has acknowledged.

    Start its server where no program reaches it, such as on another port, and run this command with --at. Then start
    the server at its own address, and run `holdfast store wait`. The node's answers do not count until the other nodes
    have refilled it. Without this command, programs could read overwritten values.

    If the other nodes are intact, it is simpler to start the server without data. If you restore most or all nodes, run
    this command for each, and then `holdfast store repair --accept-loss`.
    """
    admin = StoreAdmin(client, name, map=map)
    admin.mark_restored(node, None if url is None else read_url(url))
    say(
        f"the answers of {node} do not count until it is filled: let it serve at its own address, and run "
        f"{admin.map.command('wait')}"
    )


@command.command("set-url", short_help="Update the URLs of a store's nodes, after a change of address or password.")
@click.argument("name")
@click.argument("urls", nargs=-1, required=True, type=NODE_URL, metavar="NODE=URL…")
@static_nodes
@engine_options
def set_url(client: Client | None, name: str, map: StoreMap | None, urls: tuple[tuple[str, str], ...]) -> None:
    """Change the URLs of a store's nodes after their servers got a new address, DNS name or password.

    Give each change as NODE=URL, where NODE is a name that `holdfast store status` shows. The nodes keep their
    data, and running programs switch to the new URLs. To keep passwords out of the process list, write
    file:PATH in place of a URL.

    If your program has the URLs in its source code, you must edit them yourself. Pass all the old URLs with --node, so
    that this command can find the store. It checks the new servers, and prints a list to paste into your code.

    To move a server, stop it, start it at the new address with its data files, and run this command. The command fails
    if the new server lacks the node's data, or the old server is still running. To change a password, add the new one
    beside the old one (ACL SETUSER), run this command, and then remove the old password.
    """
    if len(dict(urls)) < len(urls):
        raise Misuse("a node is given twice in the NODE=URL arguments: name each node once, with its new URL")
    changed = StoreAdmin(client, name, map=map).set_urls(dict(urls))
    say(
        f"changed the URLs of {', '.join(dict(urls))}; before you stop any server of this store, run "
        f"{changed.command('wait')}, which waits until the store can tolerate the loss of a node"
    )
    if map is not None:
        say("replace the store's list of nodes in your code with these names and URLs:")
        for node, server in changed.nodes.items():
            click.echo(printable(f"{node!r}: {server.url!r},"))


def _as_text(progress: ChangeProgress) -> str:
    size = f"{progress.size / 1e6:,.1f} MB"
    return f"{progress.done:,} of {progress.of:,} partitions, {progress.copies:,} copies ({size})"


def _show_metrics(found: StoreStatus) -> None:
    serving = [node.name for node in found.nodes if node.state == "serving"]
    waited_for = found.map.servers if found.purging and found.map.moving else found.holding_up
    gauges = {"holdfast_store_node_serving": serving, "holdfast_store_node_holds_up_purging": waited_for}
    for metric, names in gauges.items():
        click.echo(f"# TYPE {metric} gauge")
        for node in found.nodes:
            labels = f"store={_label_value(found.map.name)},node={_label_value(node.name)}"
            line = f"{metric}{{{labels}}} {int(node.name in names)}"
            click.echo(for_output([line.encode()])[0])  # The format is UTF-8 under every locale.


def _label_value(text: str) -> str:
    """Quote ``text`` for Prometheus, which knows only these three escapes, and rejects the others of JSON."""
    return '"' + text.replace("\\", "\\\\").replace('"', '\\"').replace("\n", "\\n") + '"'


def _show_status(found: StoreStatus) -> None:
    from .tables import plain_table

    map = found.map
    show_text(
        f"{printable(map.name)}: {map.replicas} copies of each key; a write waits for {map.write} nodes, a "
        f"read for {map.read}; epoch {map.epoch}{'' if map.strict else '; a cache'}"
    )
    columns = ("node", "where", "weight", "zone", "state", "compared", "restart", "keeps hints for")
    table = plain_table(*columns, numbers=("weight",))
    for node in found.nodes:
        table.add_row(*_row(node))
    show_table(table)
    for node in found.nodes:
        if node.trouble:
            show_text(printable(f"{node.name}: {node.trouble}"))
    if found.lost:
        lost = (
            f"{', '.join(found.lost)}: these nodes restarted or lost their data, and cannot be restored, because "
            "too few other nodes have complete copies"
        )
        first = f"run {map.command('apply')}" if map.moving else "start any that are down"
        show_text(
            printable(
                f"{lost}; {first}, or to accept the loss and go on with the remaining data, run "
                f"{map.command('repair', '--accept-loss')}"
            )
        )
    if found.purging:
        show_text(printable(found.purging))
    show_text(found.promise)
    if map.moving:
        show_text(f"a change is under way: {_as_text(found.progress) if found.progress else 'it has just begun'}")


def _row(node: NodeStatus) -> list[str]:
    compared = "" if node.age_s is None else f"{span(node.age_s)} ago"
    where = str(node.url)
    restart = {None: "", True: "keeps all", False: "filled by others"}[node.synced]
    row = (node.name, where, f"{node.weight:g}", node.zone or "", node.state, compared, restart, ", ".join(node.hinted))
    return [printable(cell) for cell in row]
