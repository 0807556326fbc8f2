"""What ``holdfast place`` and ``holdfast plan`` share: keys from stdin, and the options of a placement."""

import sys
from collections.abc import Callable, Iterable, Iterator, Sequence
from io import BufferedReader
from typing import Any, cast

import click

from ..._util.text_input import checked_blocks, input_blocks
from ...errors import Misuse
from ...placement.base import Placement
from ...placement.hashing import Key
from .output import printable, say
from .parameters import NODES, number_option
from .streams import has_input, is_terminal

type Columns = list[list[str]]
"""``columns[r][k]`` is the node that has replica ``r`` of key ``k``."""


def stdin_keys() -> Iterator[list[bytes]]:
    """Yield lists of the keys on stdin, unless it is a terminal. Skip empty lines, and warn of doubtful ones."""
    if has_input():
        blocks = input_blocks(cast(BufferedReader, sys.stdin.buffer), "stdin", if_print0="use -print instead")
        yield from checked_blocks(blocks, "key", say)


def find_nodes(placement: Placement, keys: Sequence[Key], replicas: int, down: frozenset[str] = frozenset()) -> Columns:
    """Return ``replicas`` nodes for each key, skipping those that are ``down``."""
    if replicas == 1:
        return [placement.locate(keys, exclude=down)]
    rows = [placement.get_nodes(key, replicas, exclude=down) for key in keys]
    return [list(column) for column in zip(*rows, strict=True)]


def nodes_option[F: Callable[..., Any]](*names: str, **settings: Any) -> Callable[[F], F]:
    """Return a required option that takes a nodes file, or the names of nodes."""
    return click.option(*names, required=True, type=NODES, metavar="FILE|a,b,c", **settings)


def placement_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add ``--algorithm``, ``--points`` and ``--hash``, which override the nodes file."""
    for option in (
        click.option(
            "--hash",
            metavar="NAME",
            help="Hash keys with this function: xxh64, xxh3_64, md5, sha1, sha256, …  [default: xxh64]",
        ),
        number_option(
            "--points",
            help="Give a node of weight 1 this many points (virtual nodes) on the hash ring.  [default: 160]",
        ),
        click.option(
            "--algorithm",
            metavar="NAME",
            help=(
                "Place keys by this algorithm: ring, rendezvous, jump, maglev, choose, …; or as another program does: "
                "ketama, nginx, uhashring, pymemcache, kafka, redis-cluster.  [default: ring]"
            ),
        ),
    ):
        command = option(command)
    return command


def check_separators(names: Iterable[str]) -> None:
    """Raise `Misuse` if a name has a tab or a newline, which would break the output."""
    for name in names:
        if "\t" in name or "\n" in name:
            raise Misuse(
                f"the name {name!r} contains a tab or a newline, which would break the tab-separated output: use --json"
            )


def for_output(texts: Iterable[bytes]) -> list[bytes]:
    """Return keys or names for stdout. For a terminal, control characters are replaced and passwords hidden."""
    if is_terminal(sys.stdout):
        return [printable(text.decode(errors="replace")).encode() for text in texts]
    return list(texts)
