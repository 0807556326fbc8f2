"""Routing requests to the nodes of a Redis cluster by hash slot.

`route` and `load_slots` do no I/O: they yield batches of requests, and receive the replies.
"""

from __future__ import annotations

import functools
import itertools
from binascii import crc_hqx
from collections.abc import Generator, Iterator, Sequence
from typing import Any, NamedTuple

from ..._transport.redis.protocol import (
    ASKING,
    MAYBE_REPLACED,
    ErrorReply,
    ScriptCall,
    WaitCommand,
    following,
    pack,
    reply_or_error,
)
from ..._util.chance import chance
from ...continuity import Continuity
from ...errors import HoldfastError, Misuse, Unavailable
from .deployments import Address, ClusterAddresses

SLOTS = 1 << 14
MAX_ATTEMPTS = 5
"""How often a redirected request is tried before the caller gets `Unavailable`."""

MAX_INCOMPLETE = 3
"""After this many answers to CLUSTER SLOTS that leave slots without a node, no further node is asked."""

CLUSTER_SLOTS = pack("CLUSTER", "SLOTS")


class NodeBatch(NamedTuple):
    """Requests to send to one node of a Redis cluster."""

    node: Address
    bodies: Sequence[Any]
    share: float = 1.0
    reconnects: bool = False
    """Whether to reconnect first. After a failover, the node's name may lead to another server."""


class NodeCommand(NamedTuple):
    """A command for one particular node of a Redis cluster."""

    node: Address
    command: bytes


FIRST_SLOTS = object()
"""A body that asks `route` for the first slot of each primary, which has that primary's marker."""

PRIMARIES = object()
"""A body that asks `route` for the addresses of all primaries."""


def slot_of(body: ScriptCall) -> int:
    start = body.rest.index(b"{") + 1
    return crc_hqx(body.rest[start : body.rest.index(b"}", start)], 0) % SLOTS


def slot_of_channel(channel: bytes) -> int:
    return crc_hqx(channel[channel.index(b"{") + 1 : channel.index(b"}")], 0) % SLOTS


def tag_in(slot: int, prefix: bytes) -> bytes:
    """Return a Redis hash tag that starts with ``prefix`` and maps to the hash slot ``slot``."""
    return prefix + _letters()[slot ^ crc_hqx(prefix + b"@@@@", 0) % SLOTS]


@functools.cache
def _letters() -> dict[int, bytes]:
    words = map(bytes, itertools.product(b"@ABC", *[b"@ABCDEFGHIJKLMNO"] * 3))
    return {(crc_hqx(word, 0) ^ crc_hqx(b"@@@@", 0)) % SLOTS: word for word in words}


class SlotMap:
    """The known assignment of hash slots to the nodes of a Redis cluster."""

    def __init__(self, cluster: ClusterAddresses, continuity: Continuity | None = None) -> None:
        self._continuity = continuity or Continuity()
        self.stale = True
        self.cluster = cluster
        self._owners: dict[int, Address] = {}
        self._nodes: tuple[Address, ...] = ()
        self._slots_of: dict[Address, frozenset[int]] = {}
        self.replicas: dict[Address, int] = {}
        """By primary, how many replicas it has that the cluster does not take for failed."""
        self._doubtful: set[Address] = set()
        self._left: set[Address] = set()

    @property
    def primaries(self) -> list[Address]:
        return sorted(set(self._owners.values()))

    @property
    def discovered(self) -> tuple[Address, ...]:
        """The primaries and replicas that the cluster has named."""
        return self._nodes

    def slots_of(self, node: Address) -> frozenset[int]:
        known = self._slots_of  # if the map changes meanwhile, the result is kept in a dictionary that was dropped
        if node not in known:
            known[node] = frozenset(slot for slot, owner in list(self._owners.items()) if owner == node)
        return known[node]

    def known_nodes(self) -> list[Address]:
        """Return the nodes in the order to try: discovered ones at random, then seeds, and last failed ones."""
        nodes = list(self._nodes)
        chance.shuffle(nodes)
        return sorted(dict.fromkeys([*nodes, *self.cluster.seeds]), key=self._doubtful.__contains__)

    def doubt(self, node: Address, *, reloads: bool = True) -> None:
        """Record that a request to the node failed, so that it is asked last, and the map is reloaded."""
        self._doubtful.add(node)
        self.stale |= reloads

    def leave(self, node: Address) -> None:
        """Make the next request to the node open a new connection."""
        self._left.add(node)

    def batch(self, node: Address, bodies: Sequence[Any], share: float = 1.0) -> NodeBatch:
        reconnects = node in self._left
        self._left.discard(node)
        return NodeBatch(node, bodies, share, reconnects)

    def owner(self, slot: int) -> Address:
        """Return the address of the primary server for a hash slot. Raises `Unavailable` if there is none."""
        try:
            return self._owners[slot]
        except KeyError:
            self.stale = True
            raise Unavailable(f"no node of {self.cluster.where} serves hash slot {slot}") from None

    def any_node(self) -> Address:
        return chance.choice(self.primaries or self.known_nodes())

    def move(self, slot: int, address: str, sender: Address) -> None:
        owner = self._owners[slot] = self.parse_address(address, sender)
        self._slots_of = {}
        if owner not in self.replicas:
            # It may have taken over all slots of the sender, and its marker is in the first of them.
            self.stale = True
        if owner == sender:
            # Several servers share this address, and a new connection may reach the right one.
            self.leave(owner)

    def parse_address(self, address: str, sender: Address) -> Address:
        host, _, port = address.rpartition(":")
        return self._remap((sender[0] if host in ("", "?") else host, int(port)))

    def _remap(self, node: Address) -> Address:
        return self.cluster.remap(node) if self.cluster.remap else node

    def ranges(self, reply: Any, sender: Address) -> Iterator[tuple[range, list[Address]]]:
        """Parse a reply to CLUSTER SLOTS into slots and their nodes, the primary first."""
        for first, last, *nodes in reply:
            hosts = ((sender[0] if host in (None, b"", b"?") else host.decode(), int(port)) for host, port, *_ in nodes)
            yield range(first, last + 1), list(map(self._remap, hosts))

    def load(self, reply: Any, sender: Address) -> None:
        """Take over a reply to CLUSTER SLOTS. The host of ``sender`` is used where it names none."""
        owners: dict[int, Address] = {}
        nodes: dict[Address, None] = {}
        replicas: dict[Address, int] = {}
        for slots, addresses in self.ranges(reply, sender):
            nodes.update(dict.fromkeys(addresses))
            owners.update(dict.fromkeys(slots, addresses[0]))
            replicas[addresses[0]] = len(addresses) - 1
        self._owners, self._nodes, self.replicas, self._slots_of = owners, tuple(nodes), replicas, {}
        self._doubtful = set()
        self._continuity.is_reached = True
        self.stale = False


def load_slots(slots: SlotMap) -> Generator[list[NodeBatch], list[list[Any]], None]:
    """Load the first answer to CLUSTER SLOTS that covers all slots, or else the one that covers most.

    Raises `Misuse` if a node is not part of a cluster or refuses the command, and `Unavailable` if no node replies.
    """
    errors: list[str] = []
    incomplete: list[tuple[int, Any, Address]] = []
    for node in slots.known_nodes():
        ((reply,),) = yield [slots.batch(node, [CLUSTER_SLOTS], 1 / 3)]
        if type(reply) is ErrorReply and "cluster support disabled" in reply.text:
            where = f"{node[0]}:{node[1]}"
            raise Misuse(f"the Redis at {where} is not part of a cluster: connect to redis://{where} instead")
        reply = reply_or_error(reply)
        if isinstance(reply, Misuse):
            raise reply
        if isinstance(reply, Exception):
            errors.append(str(reply))
            continue
        served = sum(last - first + 1 for first, last, *_ in reply)
        if served == SLOTS:
            slots.load(reply, node)
            return
        incomplete.append((served, reply, node))
        if len(incomplete) == MAX_INCOMPLETE:
            break
    if incomplete:
        _, reply, node = max(incomplete, key=lambda one: one[0])
        slots.load(reply, node)
        return
    raise Unavailable(f"no node of the cluster answers: {'; '.join(errors)}")


def route(slots: SlotMap, bodies: Sequence[Any]) -> Generator[list[NodeBatch], list[list[Any]], list[Any]]:
    """Send each request to the node of its key, and follow redirections. Return a reply or an exception for each."""
    bodies = list(bodies)
    replies: list[Any] = [None] * len(bodies)
    ask_at: dict[int, Address] = {}  # maps a request to the node that an ASK redirection names
    resent: set[int] = set()  # requests that were sent again because a node could not be reached
    pending = list(range(len(bodies)))
    for _ in range(MAX_ATTEMPTS):
        if not pending:
            break
        if slots.stale or any(bodies[i] is PRIMARIES or bodies[i] is FIRST_SLOTS for i in pending):
            try:
                yield from load_slots(slots)
            except HoldfastError as error:
                for i in pending:
                    replies[i] = error
                break
        groups = _group_by_node(slots, bodies, pending, ask_at, replies)
        answers = yield [slots.batch(node, sent) for node, (sent, _) in groups.items()]
        asked, pending, ask_at = ask_at, list[int](), dict[int, Address]()
        for (node, (_, positions)), answer in zip(groups.items(), answers, strict=True):
            for i, position in positions:
                reply = replies[i] = answer[position]
                if type(bodies[i]) is WaitCommand:
                    if pending and pending[-1] == i - 1:
                        pending.append(i)
                elif i in asked and (other := following(bodies[i], reply)) is not None:
                    # The link sends a refused call's replacement itself, but not after an ASK redirection.
                    bodies[i], ask_at[i] = other, asked[i]
                    pending.append(i)
                elif type(reply) is ErrorReply:
                    code, _, rest = reply.text.partition(" ")
                    if code == "MOVED":
                        slot, address = rest.split(" ")[:2]
                        slots.move(int(slot), address, node)
                        pending.append(i)
                    elif code == "ASK":
                        ask_at[i] = slots.parse_address(rest.split(" ")[1], node)
                        pending.append(i)
                    elif code == "CLUSTERDOWN":
                        slots.doubt(node)
                    elif reply.code in MAYBE_REPLACED:
                        slots.doubt(node)
                        slots.leave(node)
                elif isinstance(reply, Exception):
                    slots.doubt(node)
                    if type(reply) is Unavailable and i not in resent:
                        # The request was not sent, so try once more: another node may serve the hash slot now.
                        resent.add(i)
                        pending.append(i)
    return [_explain(bodies[i], reply) for i, reply in enumerate(replies)]


def _group_by_node(
    slots: SlotMap, bodies: Sequence[Any], pending: Sequence[int], ask_at: dict[int, Address], replies: list[Any]
) -> dict[Address, tuple[list[Any], list[tuple[int, int]]]]:
    groups: dict[Address, tuple[list[Any], list[tuple[int, int]]]] = {}
    node: Address | None = None
    for i in pending:
        body: Any = bodies[i]
        try:
            if body is PRIMARIES:
                replies[i] = slots.primaries
                continue
            if body is FIRST_SLOTS:
                replies[i] = [min(slots.slots_of(primary)) for primary in slots.primaries]
                continue
            if type(body) is NodeCommand:
                node, body = body.node, body.command
            elif type(body) is not WaitCommand:  # a WAIT goes to the same node as the request before it
                has_key = isinstance(body, ScriptCall)
                node = ask_at.get(i) or (slots.owner(slot_of(body)) if has_key else slots.any_node())
        except Unavailable as error:
            replies[i], node = error, None
            continue
        if node is None:
            replies[i] = replies[i - 1]
            continue
        sent, positions = groups.setdefault(node, ([], []))
        if i in ask_at and isinstance(body, ScriptCall):
            sent += (ASKING, body.by_text())
        else:
            sent.append(body)
        positions.append((i, len(sent) - 1))
    return groups


def _explain(body: Any, reply: Any) -> Any:
    if type(reply) is ErrorReply and reply.text.partition(" ")[0] in ("MOVED", "ASK"):
        return Unavailable(
            f"the cluster keeps moving the hash slot of the requested lock or value ({reply.text}); try again "
            "once resharding has finished"
        )
    if type(reply) is Unavailable and isinstance(body, ScriptCall):
        return Unavailable(f"no node of the cluster serves hash slot {slot_of(body)} at present: {reply}")
    return reply
