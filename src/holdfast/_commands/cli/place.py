"""The verb ``holdfast place``, which shows on which node each key is placed, and how even the shares are."""

import json
import sys
from collections import Counter
from collections.abc import Callable, Iterator
from typing import Any

import click

from ...errors import Misuse
from ...placement.balance import SAMPLE, Balance, balance, counted
from ...placement.base import Placement
from ...placement.nodes_file import load
from .keys import Columns, check_separators, find_nodes, for_output, nodes_option, placement_options, stdin_keys
from .output import printable, say, show_text
from .parameters import flag_option, list_option, number_option
from .pictures import save_svg, svg_option
from .share_table import show_shares
from .streams import has_input
from .verbs import Verb

SHOWN = 40
AT_EACH_END = 10
"""With more than `SHOWN` nodes, a summary shows only `AT_EACH_END` of the busiest and of the least busy ones."""

HELP = """\
Show on which node each key is placed. Each line of input is a key, and the output has KEY<tab>NODE in the same order.

\b
  find . -type f | holdfast place --nodes a,b,c
  holdfast place --nodes nodes.toml --replicas 3 < keys        # KEY and its three nodes
  holdfast place --nodes nodes.toml --exclude cache-2 < keys   # while cache-2 is down
  holdfast place --nodes nodes.toml --summary < keys           # how many keys each node has
  holdfast place --nodes nodes.toml                            # without keys: the share of each node
  holdfast place --nodes nodes.toml --svg ring.svg             # a picture of the shares

Empty lines are ignored, and a carriage return at the end of a line is removed. The result depends only on the nodes. It
is the same on every machine, and needs no engine.

\b
  A nodes file has a node on each line:   or is in TOML:
  cache-1                                 algorithm = "ring"
  cache-2  weight=2.5                     [nodes]
  10.0.0.7:11211  weight=2 zone=eu-1      cache-1 = {}
                                          b = { weight = 2, zone = "eu-1" }

The contents of a file decide its format. It can also be a table with the columns name, weight and zone (CSV with any
separator), JSON, YAML, or the output of to_dict(). On the command line, a=2,b=1 gives weights. Only TOML keeps every
name exactly as written. A list of servers for memcached or twemproxy works too, with --algorithm ketama. The algorithms
jump, choose and anchor depend on the order of earlier changes, so give them the output of to_dict().

With --json, each line of the output is {"key": …, "nodes": […]}, and the summary is one document.
"""


@click.command("place", cls=Verb, help=HELP)
@nodes_option(
    "--nodes",
    "-n",
    "given",
    multiple=True,
    help=(
        "Distribute the keys from stdin over these nodes. Give a comma-separated list of names, or a file "
        "that lists them. This option can be given more than once."
    ),
)
@placement_options
@number_option("--replicas", "-r", type=click.IntRange(1), default=1, help="Place each key on N nodes.")
@list_option(
    "--exclude", "-x", metavar="a,b", help="Treat these nodes as down, and place their keys on the other nodes."
)
@flag_option("--summary", "-s", help="Show how many keys each node has, instead of the node of each key.")
@flag_option("--json", "as_json", help="Print the result as JSON.")
@svg_option
def command(
    given: tuple[str, ...],
    replicas: int,
    exclude: list[str] | None,
    summary: bool,
    as_json: bool,
    svg: str | None,
    **options: Any,
) -> None:
    placement = load(given, **options)
    down = frozenset(exclude or ())
    check_enough_nodes(placement, down, replicas)
    if not summary and not as_json:
        check_separators(placement.nodes)
    write = write_json if as_json else writer(placement)
    counts: Counter[str] = Counter()
    keys = 0
    for chunk in stdin_keys():
        found = find_nodes(placement, chunk, replicas, down)
        keys += len(chunk)
        if summary or svg:
            for column in found:
                counts.update(column)
        if not summary:
            write(chunk, found)
    if not keys and not has_input():
        summary = True  # at a terminal, the user wants to see the shares
    if not summary and not svg:
        if not keys:
            say(
                "there are no keys on stdin to assign to nodes; use --summary to see which share of all possible "
                "keys each node gets"
            )
        return
    shares = counted(placement, counts, replicas, down) if keys else shares_of_all_keys(placement, replicas, down)
    if summary:
        show = print_summary_json if as_json else print_summary
        show(placement, shares, keys, counts)
    if svg:
        from ...placement.picture import picture

        save_svg(svg, picture(placement, shares, in_words(placement, shares, keys)))


def check_enough_nodes(placement: Placement, down: frozenset[str], replicas: int) -> None:
    """Raise `Misuse` if a node in ``down`` is unknown, or if the other nodes are too few for the ``replicas``."""
    if unknown := down - placement.nodes.keys():
        raise Misuse(f"--exclude: there is no node {min(unknown)!r}")
    if len(down) == len(placement):
        raise Misuse("--exclude would exclude all nodes: at least one node must remain to store the keys")
    if replicas > len(placement) - len(down):
        raise Misuse(
            f"--replicas {replicas} is more than the number of available nodes ({len(placement) - len(down)}): "
            "a key cannot have more copies than nodes"
        )


def shares_of_all_keys(placement: Placement, replicas: int, down: frozenset[str]) -> Balance:
    """Return each node's share of all possible keys. Raises `Misuse` if any node is ``down``."""
    if down:
        raise Misuse(
            "--exclude needs keys on stdin: pipe in one key per line, to see which node gets each key while "
            "the excluded nodes are down"
        )
    return balance(placement, replicas)


def writer(placement: Placement) -> Callable[[list[bytes], Columns], None]:
    """Return a function that prints each key and its nodes, separated by tabs."""
    names = list(placement.nodes)
    fields = {name: b"\t" + text for name, text in zip(names, for_output(map(str.encode, names)), strict=True)}
    lines = {name: field + b"\n" for name, field in fields.items()}
    out = sys.stdout.buffer

    def write(keys: list[bytes], found: Columns) -> None:
        keys = for_output(keys)
        if len(found) == 1:
            out.write(b"".join([key + lines[name] for key, name in zip(keys, found[0], strict=True)]))
        else:
            rows = zip(keys, *found, strict=True)
            out.write(b"".join([key + b"".join([fields[name] for name in names]) + b"\n" for key, *names in rows]))
        # The program that sends the keys may wait for each answer.
        out.flush()

    return write


def write_json(keys: list[bytes], found: Columns) -> None:
    """Print a line of JSON for each key and its nodes."""
    rows: Iterator[tuple[str, ...]] = zip(*found, strict=True)
    texts = [
        json.dumps({"key": key.decode(errors="surrogateescape"), "nodes": names}) + "\n"
        for key, names in zip(keys, rows, strict=True)
    ]
    sys.stdout.write("".join(texts))
    sys.stdout.flush()


def print_summary_json(placement: Placement, shares: Balance, keys: int, counts: Counter[str]) -> None:
    """Print the shares as JSON. ``keys`` is how many were read, and ``counts`` how many of them each node has."""
    nodes: list[dict[str, Any]] = [
        {
            "name": name,
            "weight": placement.nodes[name].weight,
            "zone": placement.nodes[name].zone,
            "share": load.share,
            "fair": load.fair,
            **({"keys": counts[name]} if keys else {}),
        }
        for name, load in shares.loads.items()
    ]
    summary = {
        "algorithm": placement.algorithm,
        "hash": placement.hash,
        "fingerprint": placement.fingerprint(),
        "replicas": shares.copies,
        "shares": shares.source,
        "keys": keys,
        "busiest": {"name": shares.busiest, "times_fair": shares.loads[shares.busiest].excess},
        "nodes": nodes,
    }
    click.echo(json.dumps(summary, indent=2))


def print_summary(placement: Placement, shares: Balance, keys: int, counts: Counter[str]) -> None:
    """Print a table of each node's share and its fair one. ``keys`` and ``counts`` are as for `print_summary_json`."""
    nodes = placement.nodes
    loads = shares.loads
    has_zones = any(node.zone for node in nodes.values())
    has_weights = len({node.weight for node in nodes.values()}) > 1
    is_shown = {"zone": has_zones, "weight": has_weights, "keys": keys > 0}
    headers = ["node", *(header for header in is_shown if is_shown[header]), "share", "fair", "times fair"]

    def row(name: str) -> list[str]:
        cells = {
            "node": printable(name),
            "zone": printable(nodes[name].zone or ""),
            "weight": f"{nodes[name].weight:g}",
            "keys": f"{counts[name]:,}",
            "share": f"{loads[name].share:.2%}",
            "fair": f"{loads[name].fair:.2%}",
            "times fair": f"{loads[name].excess:.2f}",
        }
        return [cells[header] for header in headers]

    names = list(loads)
    is_shortened = len(loads) > SHOWN
    if is_shortened:
        names.sort(key=lambda name: -loads[name].excess)
        del names[AT_EACH_END:-AT_EACH_END]
    largest = max(load.share for load in loads.values())
    rows = [row(name) for name in names]
    bars = [loads[name].share / largest if largest else 0 for name in names]
    if is_shortened:
        rows.insert(AT_EACH_END, [f"… {len(loads) - len(names)} between …", *[""] * (len(headers) - 1)])
        bars.insert(AT_EACH_END, 0)
    show_shares(headers, rows, bars, names=2 if has_zones else 1)
    show_text(in_words(placement, shares, keys))


def in_words(placement: Placement, shares: Balance, keys: int) -> str:
    """Return a line on the algorithm, the busiest node, and which keys were counted. The user gave ``keys`` of them."""
    basis = {
        "exact": "computed exactly for all possible keys",
        "sample": f"measured with {SAMPLE:,} random keys",
        "keys": f"of the {keys:,} given keys",
    }
    busiest = shares.loads[shares.busiest]
    copies = "" if shares.copies == 1 else f", {shares.copies} copies each"
    return (
        f"{placement.algorithm}, {len(placement)} nodes, hash function {placement.hash}: the busiest node, "
        f"{printable(shares.busiest)}, has {busiest.excess:.2f} times its fair share "
        f"({basis[shares.source]}{copies})"
    )
