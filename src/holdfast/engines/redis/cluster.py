"""The link to a Redis or Valkey cluster for threads.

All keys of a turnstile or cell have the same hash tag, so they are on the same node.

Signals for one client use ordinary Pub/Sub, which the cluster forwards to every node. That can take 40 ms, because the
nodes do not set TCP_NODELAY. So a client also subscribes on each node that it sends requests to, and drops duplicates.
Changes of a turnstile use sharded Pub/Sub if the servers support it (Redis 7).
"""

from collections.abc import Callable, Generator, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Any, override

from ..._transport.operations import run
from ..._transport.redis.connections import RedisConnection
from ..._transport.redis.nodes.subscribers import Subscriber
from ..._transport.redis.protocol import ErrorReply, pack
from ..._util.clock import SHORTEST_TIMEOUT_S, monotonic
from ..._util.contexts import try_start_thread
from ..._util.thread_queue import ThreadQueue
from ...contract import LISTEN_S, Deliver
from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from ...model import Signal, Turnstile
from .deployments import Address, ClusterAddresses
from .links import RedisLink, ServerLink
from .marker import Markers
from .queries import Query
from .signals import Channels, Deduplicator
from .slots import CLUSTER_SLOTS, NodeBatch, RoutedBody, SlotMap, load_slots, route, slot_of_channel
from .verifier import Group, Replaced, ReplyVerifier

if TYPE_CHECKING:
    from ..._transport.redis.nodes.async_subscribers import AsyncSubscriber


SILENT_S = 2.0
"""For this long, a replica that did not answer is not asked whether it has taken over."""


class NodeVerifier(ReplyVerifier):
    """The verifier of one node of a cluster. If it ``confirms``, the other primaries are the arbiter."""

    def __init__(self, markers: Markers, slots: SlotMap, node: Address, confirms: bool) -> None:
        self._map = slots
        self._node = node
        self._silent_until: dict[Address, float] = {}
        super().__init__(markers, self if confirms else None)

    @override
    def slots(self) -> frozenset[int]:
        return self._map.slots_of(self._node)

    @override
    def slots_have_moved(self) -> None:
        self._map.stale = True

    @property
    def replicas(self) -> int:
        return self._map.replicas.get(self._node, 0)

    def replicas_with(self, connected: frozenset[str]) -> int:
        # A node announces one address to the cluster and another to its primary, so a replica could count twice.
        return self.replicas

    def vouch(
        self, where: str, *, is_heir: bool = False, lacks_replica: bool = False
    ) -> Generator[Query, list[Any], OutcomeUnknown | None]:
        """Ask another primary whether this node still leads its shard.

        One answer is enough, because a primary that reaches only a minority of the primaries stops by itself.
        """
        slots = self._map
        others = [node for node in slots.known_nodes() if node != self._node and node in slots.replicas]
        for other in others:
            (reply,) = yield Query(slots.cluster.node.at(*other), [CLUSTER_SLOTS], 1 / 3)
            if isinstance(reply, (ErrorReply, Exception)):
                slots.doubt(other, reloads=False)
                continue
            replicas_by_primary = {nodes[0]: len(nodes) - 1 for _, nodes in slots.ranges(reply, other)}
            if self._node not in replicas_by_primary and self.slots():
                return Replaced(f"Redis at {where} has replied, but another node of the cluster has taken its place")
            if self._node in slots.replicas:
                slots.replicas[self._node] = replicas_by_primary.get(self._node, 0)
            return None
        if not others:
            return (yield from self._ask_replicas(where))
        why = f"Redis at {where} has replied, but neither its replicas nor another primary confirm that it still leads"
        return OutcomeUnknown(why)

    def _ask_replicas(self, where: str) -> Generator[Query, list[Any], OutcomeUnknown | None]:
        """Stand in for `vouch` in a cluster of one shard, where only a replica knows that it has taken over.

        A replica that does not answer is taken to have failed. Otherwise its failure would stop all locks.
        """
        slots = self._map
        now = monotonic()
        for replica in slots.discovered:
            if replica == self._node or now < self._silent_until.get(replica, 0.0):
                continue
            (reply,) = yield Query(slots.cluster.node.at(*replica), [CLUSTER_SLOTS], 1 / 8)
            if isinstance(reply, (ErrorReply, Exception)):
                self._silent_until[replica] = monotonic() + SILENT_S
            elif any(nodes[0] == replica for _, nodes in slots.ranges(reply, replica)):
                slots.load(reply, replica)
                return Replaced(f"Redis at {where} has replied, but its replica has taken its place")
        return None

    def group(self, where: str) -> Generator[Query, list[Any], Group]:
        ranges, nodes = yield Query(None, [CLUSTER_SLOTS, pack("CLUSTER", "NODES")], 1 / 3)
        if not isinstance(ranges, list) or type(nodes) is not bytes:
            return Group(None)
        # A failed primary without slots may have led this shard in between. A node's line has slots after 8 fields.
        lines = [line.split() for line in nodes.splitlines()]
        without_slots = [line for line in lines if b"master" in line[2] and len(line) == 8]
        if any(b"fail" in line[2] for line in without_slots):
            return Group(None)
        shards = (shard for _, shard in self._map.ranges(ranges, self._node) if shard[0] == self._node)
        replicas = next((shard[1:] for shard in shards), ())
        # The successor hears only some seconds later that its former primary has become its replica.
        strangers = [self._map.parse_address(line[1].partition(b"@")[0].decode(), self._node) for line in without_slots]
        at = self._map.cluster.node.at
        return Group([at(*node) for node in replicas], strangers=[at(*node) for node in strangers])


class ClusterNodes[L: ServerLink[Any, Any], S: Subscriber[str] | AsyncSubscriber[str]](ServerLink[L, S]):
    """The links and the subscribers of one client at the nodes of a cluster, for threads or for asyncio."""

    _link_type: type[L]
    _subscriber_type: type[S]

    def __init__(
        self, cluster: ClusterAddresses, channel_of: Callable[[Turnstile], bytes], markers: Markers, confirms: bool
    ) -> None:
        self._cluster = cluster
        self._markers = markers
        self._confirms = confirms
        # Only the nodes' verifiers check. This one stays due, so `call` leaves every request to `exchange`.
        super().__init__(replace(cluster.node, where=cluster.where), channel_of, ReplyVerifier(markers))

    @override
    def _start(self) -> None:
        super()._start()
        self._slots = SlotMap(self._cluster, self._markers.continuity)

    def shard_of(self, address: str) -> int | None:
        return self._slots.first_slot_beside(self._markers.slot_of(address))

    def _link_for(self, batch: NodeBatch) -> L:
        self._check_open()
        address = batch.node
        link = self._nodes.get(address)
        if link is None:
            server = self._cluster.node.at(*address)
            verifier = NodeVerifier(self._markers, self._slots, address, self._confirms)
            link = self._nodes.setdefault(address, self._link_type(server, self._channel_of, verifier, self._peer))
            link._signals_link = self
        if self._subscriber is not None and address not in self._more_subscribers:
            self._subscribe_at(address)
        if batch.reconnects:
            link._leave_server()
        return link

    def _subscribe_at(self, address: Address) -> None:
        """Subscribe to the inbox at this node too, because the cluster forwards messages slowly."""
        server = self._cluster.node.at(*address)

        def connect(timeout_s: float) -> Any:
            if not self._slots.stale and address not in self._slots.primaries:
                self._more_subscribers.pop(address, None)
                subscriber.stop()
            return self._dial(server, timeout_s)

        subscriber = self._subscriber_type(Channels({self._inbox_channel: ""}, self._deliver), server.where, connect)
        if self._more_subscribers.setdefault(address, subscriber) is subscriber:
            subscriber.start()

    def _new_watcher(self, turnstile: Turnstile) -> S:
        """Return a subscriber to the turnstile's changes, which follows its hash slot."""
        channel = self._channel_of(turnstile)
        channels = Channels({channel: turnstile.address}, self._deliver, self._resync, sharded=True)
        return self._subscriber_type(
            channels, self._cluster.where, partial(self._reach_owner, slot_of_channel(channel))
        )

    def _reach_owner(self, slot: int, timeout_s: float) -> Any:
        """Reload the map of slots, and `_dial` the node that has ``slot``."""
        raise NotImplementedError

    def _deliver(self, signal: Signal) -> None:
        self._channels.deliver(signal)

    def _resync(self) -> None:
        self._channels.resync()


class ClusterLink(ClusterNodes[RedisLink, Subscriber[str]], RedisLink):
    """The connections of one client to a Redis cluster, shared by all threads of a process."""

    _link_type = RedisLink
    _subscriber_type = Subscriber[str]

    @override
    def exchange(self, bodies: Sequence[RoutedBody], timeout_s: float, *, waits: bool = True) -> list[Any]:
        return self._run_on_nodes(route(self._slots, bodies), timeout_s, waits)

    def _run_on_nodes[T](
        self, operation: Generator[list[NodeBatch], list[list[Any]], T], timeout_s: float, waits: bool = True
    ) -> T:
        until = monotonic() + timeout_s
        return run(operation, lambda batches: self._send(batches, max(SHORTEST_TIMEOUT_S, until - monotonic()), waits))

    def _send(self, batches: Sequence[NodeBatch], timeout_s: float, waits: bool) -> list[list[Any]]:
        """Send the batches in parallel, and return the replies of each. For ``waits``, see `RedisLink.exchange`."""

        def exchange(batch: NodeBatch) -> list[Any]:
            return self._link_for(batch).exchange(batch.bodies, timeout_s * batch.share, waits=waits)

        if len(batches) == 1:
            return [exchange(batches[0])]
        lost = OutcomeUnknown(f"no reply from a node of the cluster within {timeout_s:.1f} s")
        replies: list[list[Any]] = [[lost] * len(batch.bodies) for batch in batches]
        done: ThreadQueue[None] = ThreadQueue()

        def send(number: int, batch: NodeBatch) -> None:
            try:
                replies[number] = exchange(batch)
            except HoldfastError as error:  # such as when the client is closed during a background request
                replies[number] = [error] * len(batch.bodies)
            done.put(None)

        for number, batch in enumerate(batches):
            # Each node gets its own thread, so that a silent node does not delay the other nodes.
            if not try_start_thread(partial(send, number, batch), "holdfast-redis-node"):
                send(number, batch)
        until = monotonic() + timeout_s + 1
        for _ in batches:
            done.wait(until - monotonic())
        return replies.copy()  # a late thread must not change what the caller reads

    @override
    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        return super().listen(Deduplicator(deliver), resync, timeout_s)

    @override
    def _open_connection(self, timeout_s: float) -> RedisConnection:
        """Connect to any reachable node, for signals."""
        until = monotonic() + timeout_s
        if self._slots.stale:
            self._run_on_nodes(load_slots(self._slots), timeout_s / 2)
        error: HoldfastError | None = None
        for node in self._slots.known_nodes():
            try:
                return self._dial(self._cluster.node.at(*node), max(0.001, (until - monotonic()) / 2))
            except Unavailable as unavailable:
                error = unavailable
                self._slots.stale = True
        raise Unavailable(f"no node of {self._cluster.where} can be reached") from error

    @override
    def _reach_owner(self, slot: int, timeout_s: float) -> RedisConnection:
        self._run_on_nodes(load_slots(self._slots), timeout_s / 2)
        return self._dial(self._cluster.node.at(*self._slots.owner(slot)), timeout_s / 2)

    @override
    def _watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        with self._subscriber_lock:
            self._listening()
            if (channel := self._channel_of(turnstile)) not in self._more_subscribers:
                watcher = self._new_watcher(turnstile)
                watcher.connect(timeout_s)
                self._more_subscribers[channel] = watcher
                watcher.start()

    @override
    def unwatch(self, turnstile: Turnstile) -> None:
        if watcher := self._more_subscribers.pop(self._channel_of(turnstile), None):
            watcher.stop()
