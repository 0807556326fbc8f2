"""Routing requests to the nodes of a Redis cluster by hash slot.

`route` and `load_slots` do no I/O: they yield batches of requests, and receive the replies.
"""

import enum
import functools
import itertools
from binascii import crc_hqx
from collections.abc import Generator, Iterator, Sequence
from typing import Any, Final, NamedTuple

from ..._transport.redis.protocol import (
    ASKING,
    MAYBE_REPLACED,
    Command,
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
    bodies: Sequence[Command]
    share: float = 1.0
    reconnects: bool = False
    """Whether to reconnect first. After a failover, the node's name may lead to another server."""


class NodeCommand(NamedTuple):
    """A command for one particular node of a Redis cluster."""

    node: Address
    command: bytes
    share: float = 1.0
    """The part of the remaining time that the node gets to answer."""


class MapQuestion(enum.Enum):
    """A body that `route` answers itself, from a map of slots that it has just loaded."""

    FIRST_SLOTS = enum.auto()
    """Asks for the first slot of each primary, which has that primary's marker."""
    PRIMARIES = enum.auto()
    """Asks for the addresses of all primaries."""


FIRST_SLOTS: Final = MapQuestion.FIRST_SLOTS
PRIMARIES: Final = MapQuestion.PRIMARIES

type RoutedBody = Command | NodeCommand | MapQuestion


def slot_of(body: ScriptCall) -> int:
    start = body.rest.index(b"{") + 1
    return crc_hqx(body.rest[start : body.rest.index(b"}", start)], 0) % SLOTS


def slot_of_channel(channel: bytes) -> int:
    return crc_hqx(channel[channel.index(b"{") + 1 : channel.index(b"}")], 0) % SLOTS


def tag_in(slot: int, prefix: bytes) -> bytes:
    """Return a Redis hash tag that starts with ``prefix`` and maps to the hash slot ``slot``."""
    # The checksum is linear: other letters in place of @@@@ change it by a number that does not depend on the prefix.
    return prefix + _letters()[slot ^ crc_hqx(prefix + b"@@@@", 0) % SLOTS]


@functools.cache
def _letters() -> dict[int, bytes]:
    """Return, for each change of a slot by XOR, the four letters that make it."""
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

    def first_slot_beside(self, slot: int) -> int | None:
        """Return the first slot of the node that has ``slot``, if any has."""
        owner = self._owners.get(slot)
        return None if owner is None else min(self.slots_of(owner), default=None)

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

    def batch(self, node: Address, bodies: Sequence[Command], share: float = 1.0) -> NodeBatch:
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
        self._nodes = tuple(nodes)
        # No call stands between the next lines, so no signal handler can find new owners beside the former slots.
        self.replicas = replicas
        if owners != self._owners:  # each request to a dead node reloads the map, and `slots_of` takes milliseconds
            self._owners = owners
            self._slots_of = {}  # after `_owners`, or `slots_of` in another thread could keep slots of the former map
        self._doubtful = set()
        self._continuity.is_reached = True
        self.stale = False


def load_slots(slots: SlotMap) -> Generator[list[NodeBatch], list[list[Any]]]:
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
        _, reply, node = max(incomplete, key=lambda answer: answer[0])
        slots.load(reply, node)
        return
    raise Unavailable(f"no node of the cluster answers: {'; '.join(errors)}")


def route(slots: SlotMap, bodies: Sequence[RoutedBody]) -> Generator[list[NodeBatch], list[list[Any]], list[Any]]:
    """Send each request to the node of its key, and follow redirections. Return a reply or an exception for each."""
    routing = _Routing(slots, bodies)
    for _ in range(MAX_ATTEMPTS):
        if not routing.pending:
            break
        if slots.stale or any(type(bodies[index]) is MapQuestion for index in routing.pending):
            try:
                yield from load_slots(slots)
            except HoldfastError as error:
                for index in routing.pending:
                    routing.replies[index] = error
                break
        groups = routing.group_by_node()
        answers = yield [slots.batch(node, commands, routing.share) for node, (commands, _) in groups.items()]
        routing.receive(groups, answers)
    return [_explain(routing.bodies[index], reply) for index, reply in enumerate(routing.replies)]


type _Group = tuple[list[Command], list[tuple[int, int]]]
"""The commands for one node; and for each request among them, its index and the position of its reply."""


class _Routing:
    """The requests of one call of `route`, and how far each has got. A request is known by its index in ``bodies``."""

    __slots__ = ("_ask_at", "_resent", "_slots", "bodies", "pending", "replies", "share")

    def __init__(self, slots: SlotMap, bodies: Sequence[RoutedBody]) -> None:
        self.bodies = list(bodies)
        self.replies: list[Any] = [None] * len(bodies)
        self.pending: list[int] = list(range(len(bodies)))  # the requests of the next attempt
        self.share = 1.0
        self._slots = slots
        self._ask_at: dict[int, Address] = {}  # by request, the node that an ASK has named for the next attempt
        self._resent: set[int] = set()  # the requests that were sent again because a node could not be reached

    def group_by_node(self) -> dict[Address, _Group]:
        """Return what to send for the pending requests. Those that need no node, or have none, get their reply here."""
        slots = self._slots
        groups: dict[Address, _Group] = {}
        node: Address | None = None  # a WAIT keeps the node of the request before it
        for index in self.pending:
            body = self.bodies[index]
            if isinstance(body, MapQuestion):
                self.replies[index] = self._answer(body)
                continue
            if isinstance(body, NodeCommand):
                node, body, self.share = body
            elif isinstance(body, ScriptCall):
                try:
                    node = self._ask_at.get(index) or slots.owner(slot_of(body))
                except Unavailable as error:
                    self.replies[index] = error
                    node = None
                    continue
            elif type(body) is not WaitCommand:
                node = self._ask_at.get(index) or slots.any_node()
            if node is None:  # a WAIT shares the failure of its request
                self.replies[index] = self.replies[index - 1]
                continue
            commands, positions = groups.setdefault(node, ([], []))
            if index in self._ask_at and isinstance(body, ScriptCall):
                # ASKING counts for one command only, so the script must not need a second try.
                commands += (ASKING, body.by_text())
            else:
                commands.append(body)
            positions.append((index, len(commands) - 1))
        return groups

    def _answer(self, question: MapQuestion) -> list[Address] | list[int]:
        primaries = self._slots.primaries
        if question is PRIMARIES:
            return primaries
        return [min(self._slots.slots_of(primary)) for primary in primaries]

    def receive(self, groups: dict[Address, _Group], answers: list[list[Any]]) -> None:
        """Take the replies of an attempt, and note which requests need another."""
        asked_at, self._ask_at = self._ask_at, {}
        self.pending = []
        for (node, (_, positions)), answer in zip(groups.items(), answers, strict=True):
            for index, position in positions:
                body = self.bodies[index]
                reply = self.replies[index] = answer[position]
                if type(body) is WaitCommand:
                    is_repeated = self.pending[-1:] == [index - 1]  # together with its request
                elif index in asked_at and (replacement := following(body, reply)) is not None:
                    # The link sends a refused call's replacement itself, but not after an ASK redirection.
                    self.bodies[index] = replacement
                    self._ask_at[index] = asked_at[index]
                    is_repeated = True
                elif type(reply) is ErrorReply:
                    is_repeated = self._follow_error(index, reply, node)
                elif isinstance(reply, Exception):
                    is_repeated = self._follow_failure(index, reply, node)
                else:
                    is_repeated = False
                if is_repeated:
                    self.pending.append(index)

    def _follow_error(self, index: int, reply: ErrorReply, node: Address) -> bool:
        """Update the map by a node's error reply. Return whether the request is redirected."""
        code, _, rest = reply.text.partition(" ")
        if code == "MOVED":
            slot, address = rest.split(" ")[:2]
            self._slots.move(int(slot), address, node)
            return True
        if code == "ASK":
            self._ask_at[index] = self._slots.parse_address(rest.split(" ")[1], node)
            return True
        if code == "CLUSTERDOWN":
            self._slots.doubt(node)
        elif reply.code in MAYBE_REPLACED:
            self._slots.doubt(node)
            self._slots.leave(node)
        return False

    def _follow_failure(self, index: int, error: Exception, node: Address) -> bool:
        """Note that a node has not replied. Return whether to send the request again."""
        self._slots.doubt(node)
        was_not_sent = type(error) is Unavailable
        if was_not_sent and index not in self._resent:  # another node may serve the hash slot now
            self._resent.add(index)
            return True
        return False


def _explain(body: RoutedBody, reply: Any) -> Any:
    """Return a request's last reply, or in place of a failure an error that names the hash slot."""
    if type(reply) is ErrorReply and reply.text.partition(" ")[0] in ("MOVED", "ASK"):
        return Unavailable(
            f"the cluster keeps moving the hash slot of the requested lock or value ({reply.text}); try again "
            "once resharding has finished"
        )
    if type(reply) is Unavailable and isinstance(body, ScriptCall):
        return Unavailable(f"no node of the cluster serves hash slot {slot_of(body)} at present: {reply}")
    return reply
