"""The verb ``holdfast plan``, which shows which keys move when nodes are added or removed."""

import json
import sys
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import Any, cast

import click

from ...placement.balance import counted
from ...placement.base import Placement
from ...placement.descriptions import in_words
from ...placement.hashing import Key, key_bytes
from ...placement.moves import CHUNK, Move, check_pair, key_moves
from ...placement.nodes_file import load
from ...placement.plan import KeyStep
from .keys import check_separators, find_nodes, for_output, nodes_option, placement_options, stdin_keys
from .output import printable, say, show_text
from .parameters import flag_option, number_option
from .pictures import save_svg, svg_option
from .share_table import show_moves
from .streams import has_input
from .verbs import Verb

HELP = """\
Show what moves when the nodes of --before are replaced by those of --after: which node copies how much from which.

\b
  holdfast plan --before a,b,c --after a,b,c,d                           # how much moves in all
  holdfast plan --before old.toml --after new.toml --json > plan.json    # every range of hashes, in steps
  holdfast plan --before old.toml --after new.toml < keys                # the keys that move: KEY, FROM, TO
  holdfast plan --before old.toml --after new.toml --replicas 3 < keys   # with three copies: KEY, FROM, TO, DROP
  holdfast plan --before old.toml --after new.toml --svg change.svg      # a picture

Without keys, the totals are printed on a terminal, and with --summary also elsewhere.

Give the nodes as for `holdfast place`. Both sides need the same algorithm, hash and points, since nearly all keys would
move otherwise. Without keys on stdin, only a ring can be planned.

With several copies, FROM is a node that has the key. If possible, it is one that also keeps the key. DROP is the node
that can delete the key as soon as TO has it. With the algorithms anchor and choose, the place of a key depends on
earlier changes: give files with the output of to_dict() before and after the change.

Python programs can carry out the JSON plan step by step, and resume it, by holdfast.placement.plan:
Plan.from_dict(…).apply(…).
"""


@click.command("plan", cls=Verb, help=HELP)
@nodes_option("--before", help="The nodes before the change: a file that lists them, or comma-separated names.")
@nodes_option("--after", help="The nodes after the change: a file that lists them, or comma-separated names.")
@placement_options
@number_option("--replicas", "-r", type=click.IntRange(1), default=1, help="Plan for N copies of each key.")
@flag_option(
    "--summary",
    "-s",
    help="Show which share of the keys moves between each pair of nodes, instead of listing every key that moves.",
)
@flag_option("--json", "as_json", help="Print the whole plan for moving the keys as JSON.")
@svg_option
def command(
    before: str,
    after: str,
    replicas: int,
    summary: bool,
    as_json: bool,
    svg: str | None,
    **options: Any,
) -> None:
    old, new = (load(given, **options) for given in (before, after))
    check_pair(old, new, replicas)
    keys = all_keys()
    counts: tuple[Counter[str], Counter[str]] = (Counter(), Counter())
    loads = None
    if keys is None:
        if has_input() and not summary:
            if not as_json and not svg:
                say(
                    "there are no keys on stdin to plan moves for; use --summary to see which share of all "
                    "possible keys would move to another node"
                )
                return
            say("there are no keys on stdin, so the output shows which share of all possible keys would move")
        plan = old.plan(new, replicas=replicas)
    elif as_json or svg or summary:
        plan = old.plan(new, keys=counting(map(as_text, keys), old, new, replicas, counts), replicas=replicas)
        loads = counted(old, counts[0], replicas), counted(new, counts[1], replicas)
    else:
        print_moves(old, new, key_moves(old, new, keys, replicas), replicas)
        return
    if as_json:
        click.echo(json.dumps(plan.to_dict()))
    elif summary or not has_input():
        show_moves(plan)
        show_text(printable(in_words(old, new, plan)))
    elif plan.keys is not None:
        steps = cast(Sequence[KeyStep], plan.steps)
        moving = [(key_bytes(key), Move(step.source, step.target, step.drop)) for step in steps for key in step.keys]
        print_moves(old, new, [(plan.keys, moving)], replicas)
    if svg:
        from ...placement.picture import change_picture

        save_svg(svg, change_picture(old, new, plan, loads))


def all_keys() -> Iterator[bytes] | None:
    """Return the keys on stdin, or None if there are none."""
    chunks = stdin_keys()
    first = next(chunks, None)
    return None if first is None else chain.from_iterable(chain([first], chunks))


def as_text(key: bytes) -> Key:
    """Return a key as text, or unchanged if it is not valid UTF-8."""
    try:
        return key.decode()
    except UnicodeDecodeError:
        return key


def counting(
    keys: Iterable[Key], old: Placement, new: Placement, replicas: int, counts: tuple[Counter[str], Counter[str]]
) -> Iterator[Key]:
    """Yield ``keys``, and count those of each node: for ``old`` in ``counts[0]``, for ``new`` in the other."""
    keys = iter(keys)
    while chunk := list(islice(keys, CHUNK)):
        for placement, count in zip((old, new), counts, strict=True):
            count.update(chain.from_iterable(find_nodes(placement, chunk, min(replicas, len(placement)))))
        yield from chunk


def print_moves(
    old: Placement, new: Placement, chunks: Iterable[tuple[int, list[tuple[bytes, Move]]]], replicas: int
) -> None:
    """Print a line for each replica that moves. ``chunks`` yields the size and the moves of each batch of keys."""
    nodes = [*old.nodes, *new.nodes]
    check_separators(nodes)
    out = sys.stdout.buffer
    keys = moved = 0
    fields = {name: b"\t" + text for name, text in zip(nodes, for_output(map(str.encode, nodes)), strict=True)}
    for size, moving in chunks:
        keys += size
        moved += len(moving)
        for key, (_, move) in zip(for_output(key for key, _ in moving), moving, strict=True):
            names = (*move[:2], move.drop) if replicas > 1 else move[:2]
            out.write(key + b"".join([b"\t" if name is None else fields[name] for name in names]) + b"\n")
        out.flush()
    copies = keys * min(replicas, len(new))
    unit = "keys" if replicas == 1 else "copies"
    if replicas > 1 and keys:
        unit += f" ({copies // keys} of each of {keys:,} keys)"
    say(f"{moved:,} of {copies:,} {unit} move" + (f" ({moved / copies:.1%})" if copies else ""))
