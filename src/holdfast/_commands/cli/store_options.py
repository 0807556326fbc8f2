"""Command-line options of ``holdfast store`` for listing the nodes (servers) of a key-value store, and for adding,
removing, draining or reweighting nodes.
"""

import functools
from collections.abc import Callable
from itertools import chain
from typing import Any

import click

from ...engines import read_url
from ...errors import Misuse
from ...placement.nodes_file import describe
from ...store.data.map import Server, StoreMap, address
from ..processes.environment import as_name
from .parameters import FILE, Parsed, number_option

NODE_FORM = "[NAME=]URL[,weight=W][,zone=Z]"
type Nodes = tuple[tuple[str, Server], ...]


def parse_node(text: str) -> tuple[str, Server]:
    """Parse [NAME=]URL[,weight=2][,zone=eu]."""
    url, *options = text.split(",")
    pairs = [option.partition("=") for option in options]
    settings = {setting: given for setting, _, given in pairs}
    if not settings.keys() <= {"weight", "zone"}:
        # An unknown setting may really be the rest of a password that contains a comma, so the error
        # message must not quote it.
        raise Misuse(
            "a node's URL can be followed only by a weight and a zone, as in "
            "'redis://host,weight=2,zone=eu'; if its password contains a comma, write the comma as %2C"
        )
    try:
        weight = float(settings.get("weight", 1))
    except ValueError:
        raise Misuse("the 'weight' after a node's URL must be a number, as in 'redis://host,weight=2'") from None
    return _node(url, weight, settings.get("zone"), as_name)


def nodes_in_file(path: str) -> Nodes:
    """Read the server URLs of a key-value store from the file ``path``. Raises `Misuse` if the file is invalid."""
    found = describe(path)
    if found.options:
        raise Misuse(
            f"{path}: remove the setting {next(iter(found.options))}; 'holdfast store' accepts only a list of "
            "nodes in this file"
        )
    nodes: list[tuple[str, Server]] = []
    for name, (weight, zone) in found.nodes.items():
        url = f"{name}={found.urls[name]}" if name in found.urls else name
        try:
            nodes.append(_node(url, weight, zone))
        except Misuse as wrong:
            raise Misuse(f"{path}: {wrong}") from None
    return tuple(nodes)


def _node(text: str, weight: float, zone: str | None, decode: Callable[[str], str] = str) -> tuple[str, Server]:
    """Parse a command-line argument of the form [NAME=]URL, and return the node's name and its `Server`.

    ``decode`` is applied to the name and the zone. Raises `Misuse` if the URL is not valid.
    """
    name, equals, url = text.partition("=")
    is_named = equals and "://" not in name
    found = read_url(url if is_named else text)
    host_and_port = ":".join(address(found))
    name = decode(name) if is_named else host_and_port
    return name, Server(found, weight, zone and decode(zone))


def parse_node_url(text: str) -> tuple[str, str]:
    """Parse NODE=URL, which gives a node a new URL."""
    node, equals, url = text.partition("=")
    if not equals or "://" in node:
        raise Misuse("expected NODE=URL, where NODE is a node's name as `holdfast store status` shows it")
    found = read_url(url)
    address(found)  # raises `Misuse` if this is no URL of a node
    return as_name(node), found


def parse_weight(text: str) -> tuple[str, float]:
    """Parse NODE=WEIGHT."""
    node, equals, weight = text.rpartition("=")
    try:
        return as_name(node), float(weight if equals else "")
    except ValueError:
        raise Misuse(f"expected NODE=WEIGHT, where WEIGHT is a number, not {text!r}") from None


NODE = Parsed(parse_node)
NODE_URL = Parsed(parse_node_url, "url")


def changes(command: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a click command with the options ``--add``, ``--remove``, ``--drain`` and ``--weight``.

    These options describe a change to a store's nodes. The command receives their values as a dictionary in its
    argument ``wanted``, which is None if none of them is given.
    """

    @click.option(
        "--add",
        type=NODE,
        multiple=True,
        metavar=NODE_FORM,
        help="Add a node to the store. This option can be given more than once.",
    )
    @click.option(
        "--remove",
        multiple=True,
        metavar="NODE",
        help="Remove a node from the store, even if it is dead. This option can be given more than once.",
    )
    @click.option(
        "--drain",
        multiple=True,
        metavar="NODE",
        help="Move all data away from a node, but do not remove the node from the store.",
    )
    @click.option(
        "--weight",
        type=Parsed(parse_weight),
        multiple=True,
        metavar="NODE=W",
        help="Change a node's weight, which determines its share of the data.",
    )
    @functools.wraps(command)
    def with_wanted(
        add: Nodes,
        remove: tuple[str, ...],
        drain: tuple[str, ...],
        weight: tuple[tuple[str, float], ...],
        **options: Any,
    ) -> Any:
        wanted = {"add": dict(add), "remove": remove, "drain": drain, "weights": dict(weight)}
        return command(wanted=wanted if any(wanted.values()) else None, **options)

    return with_wanted


NODE_HELP = (
    "Use this node for the store. Repeatable.",
    "Keep N copies of each key.",
    "Report a write as done when N nodes have it.",
    "Read each key from N nodes, and use the newest value.",
)
STATIC_NODE_HELP = (
    (
        "A node of the store; give this option once for every node. Use it if the store's nodes are "
        "listed in your code, and not kept by an engine."
    ),
    "Only with --node: the number of copies that the store keeps of each key.",
    "Only with --node: the number of nodes that must confirm a write.",
    "Only with --node: the number of nodes that must answer a read.",
)


def store_options(command: Callable[..., Any], texts: tuple[str, str, str, str] = NODE_HELP) -> Callable[..., Any]:
    """Add the options that describe a replicated store to a click command: its nodes (``--node``, ``--nodes``), its
    number of replicas (``--replicas``) and its quorum sizes (``--write``, ``--read``).

    ``texts`` holds the help texts of ``--node``, ``--replicas``, ``--write`` and ``--read``, in this order. The command
    receives all nodes in one argument, ``nodes``.
    """
    node, replicas, write, read = texts

    @click.option("--node", "nodes", type=NODE, multiple=True, metavar=NODE_FORM, help=node)
    @click.option(
        "--nodes",
        "files",
        type=FILE,
        multiple=True,
        metavar="FILE",
        help=(
            "Read the store's nodes from FILE, which has one URL per line or any other format that `holdfast "
            "place` accepts."
        ),
    )
    @number_option("--replicas", default=3, help=replicas)
    @number_option("--write", default=2, help=write)
    @number_option("--read", default=2, help=read)
    @functools.wraps(command)
    def with_nodes(nodes: Nodes, files: tuple[str, ...], **options: Any) -> Any:
        return command(nodes=(*nodes, *chain.from_iterable(map(nodes_in_file, files))), **options)

    return with_nodes


def static_nodes(command: Callable[..., Any]) -> Callable[..., Any]:
    """Decorate a click command with options such as ``--node``, with which the user lists the
    servers of a key-value store.

    The command receives the list in its argument ``map``, which is None if the user lists no servers.
    """

    @functools.wraps(command)
    def with_map(nodes: Nodes, replicas: int, write: int, read: int, name: str, **options: Any) -> Any:
        numbers = {"replicas": replicas, "write": write, "read": read}
        map = StoreMap.static(unique_nodes(nodes), name=name, **numbers) if nodes else None
        return command(name=name, map=map, **options)

    return store_options(with_map, STATIC_NODE_HELP)


def unique_nodes(nodes: Nodes) -> dict[str, Server]:
    """Return the nodes as a dictionary by name. Raises `Misuse` if two nodes have the same name."""
    named = dict(nodes)
    if len(named) < len(nodes):
        twice = next(name for name, _ in nodes if sum(name == other for other, _ in nodes) > 1)
        raise Misuse(f"the node {twice!r} is given twice: to give it more data, add a weight, as in URL,weight=2")
    return named
