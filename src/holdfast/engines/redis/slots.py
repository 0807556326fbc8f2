"""Tracking which node of a Redis cluster serves each hash slot, and routing requests to the right node.

`route` and `load_slots` are generators that do no I/O themselves. They yield batches of requests, and the caller sends
the replies back in. The synchronous client and the asyncio client can therefore share them.
"""

from __future__ import annotations

import functools
import itertools
from binascii import crc_hqx
from collections.abc import Generator, Sequence
from typing import Any, NamedTuple

from ...chance import chance
from ...errors import HoldfastError, Misuse, Unavailable
from .deployments import Address, ClusterAddresses
from .protocol import MAYBE_REPLACED, ErrorReply, ScriptCall, WaitCommand, following, pack, reply_or_error

SLOTS = 1 << 14
MAX_ATTEMPTS = 5
"""The maximum number of attempts for a request that the Redis cluster keeps redirecting. After that, the caller gets
`Unavailable` and may try again.
"""

MAX_INCOMPLETE = 3
"""How many incomplete answers to CLUSTER SLOTS a client collects before it stops asking further nodes.

An answer is incomplete if some hash slots are assigned to no node. The client then uses the answer
that covers the most slots.
"""

CLUSTER_SLOTS = pack("CLUSTER", "SLOTS")
ASKING = pack("ASKING")


class NodeBatch(NamedTuple):
    """Requests to send to one node of a Redis cluster."""

    node: Address
    bodies: Sequence[Any]
    share: float = 1.0
    reconnects: bool = False
    """Whether to reconnect to the node before sending these requests. After a failover, its host name may
    resolve to a different server.
    """


class NodeCommand(NamedTuple):
    """A command for one particular node of a Redis cluster."""

    node: Address
    command: bytes


PRIMARIES = object()
"""A sentinel object that is passed in place of a Redis command. It asks the routing code to return the addresses of
all primaries of the cluster.
"""


def slot_of(body: ScriptCall) -> int:
    """Return the hash slot of the Redis keys in a script call."""
    start = body.rest.index(b"{") + 1
    return crc_hqx(body.rest[start : body.rest.index(b"}", start)], 0) % SLOTS


def slot_of_channel(channel: bytes) -> int:
    """Return the hash slot of a Redis channel. The slot determines which cluster node serves the channel."""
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

    def __init__(self, cluster: ClusterAddresses) -> None:
        self.stale = True
        self._cluster = cluster
        self._owners: dict[int, Address] = {}
        self._nodes: tuple[Address, ...] = ()
        self._doubtful: set[Address] = set()
        # `_left` holds the cluster nodes whose current connection we have abandoned. The next request to
        # such a node opens a new one.
        self._left: set[Address] = set()

    @property
    def primaries(self) -> list[Address]:
        return sorted(set(self._owners.values()))

    def known_nodes(self) -> list[Address]:
        """Return the addresses of all known nodes of the Redis cluster."""
        # The list is in the order in which to try the nodes: those discovered from the cluster (shuffled), then the
        # configured seed nodes, and last any that have failed.
        nodes = list(self._nodes)
        chance.shuffle(nodes)
        return sorted(dict.fromkeys([*nodes, *self._cluster.seeds]), key=self._doubtful.__contains__)

    def doubt(self, node: Address) -> None:
        """Record that a request to this cluster node failed, and mark the map of hash slots as
        stale so that it is reloaded.
        """
        self._doubtful.add(node)
        self.stale = True

    def leave(self, node: Address) -> None:
        """Stop using the current connection to this cluster node: the next request to the node opens a new one."""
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
            raise Unavailable(f"no node of {self._cluster.where} serves hash slot {slot}") from None

    def any_node(self) -> Address:
        """Return the address of a random primary server of the Redis cluster."""
        return chance.choice(self.primaries or self.known_nodes())

    def move(self, slot: int, address: str, sender: Address) -> None:
        """Record that a hash slot has moved to another node of the Redis cluster."""
        owner = self._owners[slot] = self.parse_address(address, sender)
        if owner == sender:
            # The node has redirected us to its own address, which means that several servers share that address. Drop
            # the connections to it, because a new connection may reach the right server.
            self.leave(owner)

    def parse_address(self, address: str, sender: Address) -> Address:
        """Parse an address ``host:port`` that a cluster node has reported."""
        host, _, port = address.rpartition(":")
        return self._remap((sender[0] if host in ("", "?") else host, int(port)))

    def _remap(self, node: Address) -> Address:
        return self._cluster.remap(node) if self._cluster.remap else node

    def load(self, reply: Any, sender: Address) -> None:
        """Update this map of hash slots to Redis cluster nodes from a ``reply`` to CLUSTER SLOTS. ``sender`` is the
        address of the node that replied; its host is used where the reply names none.
        """
        owners: dict[int, Address] = {}
        nodes: dict[Address, None] = {}
        for first, last, *replicas in reply:
            addresses = [
                self._remap((sender[0] if host in (None, b"", b"?") else host.decode(), int(port)))
                for host, port, *_ in replicas
            ]
            nodes.update(dict.fromkeys(addresses))
            owners.update(dict.fromkeys(range(first, last + 1), addresses[0]))
        self._owners, self._nodes = owners, tuple(nodes)
        self._doubtful = set()
        self.stale = False


def load_slots(slots: SlotMap) -> Generator[list[NodeBatch], list[list[Any]], None]:
    """Ask the nodes of a Redis cluster which node keeps which hash slots."""
    # The first reply that covers all hash slots is used; if there is none, the one that covers the most slots. Raises
    # `Misuse` if a node is not part of a cluster or refuses CLUSTER SLOTS, and `Unavailable` if no node replies.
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
    """Send each request to the cluster node that keeps its key, and follow redirections.

    Returns a reply or an exception for each request. This is a generator: it yields batches of requests, and is sent
    the replies.
    """
    bodies = list(bodies)
    replies: list[Any] = [None] * len(bodies)
    ask_at: dict[int, Address] = {}  # maps a request to the node that an ASK redirection names
    resent: set[int] = set()  # requests that were sent again because a node could not be reached
    pending = list(range(len(bodies)))
    for _ in range(MAX_ATTEMPTS):
        if not pending:
            break
        if slots.stale or any(bodies[i] is PRIMARIES for i in pending):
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
                        # Redis's WAIT command waits for the preceding command to be replicated. That command is being
                        # resent, so resend WAIT with it.
                        pending.append(i)
                elif i in asked and (other := following(bodies[i], reply)) is not None:
                    # Redis refused the request, for example because it assumed the wrong storage format for a
                    # lock. Retry with its replacement, `other`. The connection normally does this itself, but not
                    # after a cluster's ASK redirect.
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
    """Replace a Redis cluster's routing error with an `Unavailable` error that explains it. Return any
    other ``reply`` unchanged.

    ``body`` is the request that got the reply.
    """
    if type(reply) is ErrorReply and reply.text.partition(" ")[0] in ("MOVED", "ASK"):
        return Unavailable(
            f"the cluster keeps moving the hash slot of the requested lock or value ({reply.text}); try again "
            "once resharding has finished"
        )
    if type(reply) is Unavailable and isinstance(body, ScriptCall):
        return Unavailable(f"no node of the cluster serves hash slot {slot_of(body)} at present: {reply}")
    return reply
