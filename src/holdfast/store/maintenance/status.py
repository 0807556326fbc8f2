"""The status of a store, for people and programs: each node's state, and which failures the data survives."""

from typing import Any, NamedTuple

from ..data.map import Server, StoreMap
from ..data.marker import BEHIND, EMPTY, SERVING, SYNCED
from ..data.requests import ProbeReply
from ..protocol.cache_rules import is_only_copy
from .diagnosis import AGED, MISSED, counts, to_fill
from .eviction import eviction_trouble
from .map_cell import ChangeProgress
from .monitor import NodeMonitor
from .probing import clock_trouble

WITHOUT_MARKER = "lost its memory, or is new"
"""The state that is shown for a node that answers, but has not joined the store."""
SILENT = "does not answer"
AWAY_TOO_LONG = "was out of touch for too long, and has to be filled"


class NodeStatus(NamedTuple):
    """The status of one node of a store.

    - ``state``: "serving", "behind" (it may have missed writes), "empty" (it lost its data), or a text that says
      why the state is unknown.
    - ``age_s``: the seconds since this node was last known to have all its data. A comparison with the
      other nodes establishes that.
    - ``hinted``: the unavailable nodes for which this node holds writes to deliver later.
    - ``trouble``: why the node does not answer, rejects writes or loses values, or that its clock is wrong.
    - ``synced``: True if acknowledged writes survive a restart of the node, False if they may be lost, and
      None if that is unknown.
    - ``evicts``: the node's policy for evicting keys when its memory is full. Empty if it never evicts any.
    """

    name: str
    url: str
    weight: float
    zone: str | None
    state: str
    epoch: int | None = None
    age_s: float | None = None
    hinted: tuple[str, ...] = ()
    trouble: str = ""
    synced: bool | None = None
    evicts: str = ""


class StoreStatus(NamedTuple):
    """The status of a store and its nodes.

    ``progress`` says how far the data has been moved after a change of nodes; it is None if no change is under way.
    ``lost`` names the nodes that lost their data and cannot be restored, because too few other nodes have copies. Their
    keys are unavailable until these nodes come back with their data, or an administrator accepts the loss.
    ``holding_up`` names the nodes that keep the memory of deleted and expired keys from being freed, by being away.
    """

    map: StoreMap
    nodes: list[NodeStatus]
    progress: ChangeProgress | None
    lost: tuple[str, ...] = ()
    holding_up: tuple[str, ...] = ()

    @property
    def well(self) -> bool:
        """Whether the store is fully healthy: all its nodes answer and have all their data, and no data are being
        moved.
        """
        well = (node.state == SERVING and not node.trouble and not node.hinted for node in self.nodes)
        return not self.map.moving and all(well)

    @property
    def promise(self) -> str:
        """The store's durability guarantee, as a sentence for users: which writes survive when nodes fail."""
        map = self.map
        if map.strict and map.is_cache:
            return (
                "A cache on one server: its values may be lost when the server restarts. It then refuses cas and "
                "tokens, until you accept the loss with `holdfast store repair --accept-loss`."
            )
        if map.strict and any(node.evicts for node in self.nodes):
            return "Acknowledged writes can be lost, since nodes delete keys when their memory is full."
        if not map.strict:
            return (
                "A cache: a value may be lost when its nodes fail, and a read may return an outdated value for "
                "some seconds."
            )
        promise = (
            f"Each key is stored on {map.replicas} nodes. An acknowledged write can be lost only if "
            f"{map.write} or more of them lose their data at the same time. The store is then unavailable "
            "until you accept the loss with `holdfast store repair --accept-loss`."
        )
        if map.is_static and not all(node.synced for node in self.nodes):
            promise += (
                " If all nodes lose their data while no client is running, the loss goes undetected, and the "
                "next client begins with an empty store."
            )
        return promise

    @property
    def purging(self) -> str:
        """Why the memory of some deleted and expired keys is not freed at present, and what to do. Otherwise empty."""
        if self.map.strict and self.map.moving:
            return f"Deleted and expired keys are not purged until the change is finished: {self.map.command('apply')}"
        names = self.holding_up
        map = self.map
        what = f"Deleted and expired keys of {', '.join(names)} are not purged, and use memory on the other nodes."
        are_too_many = len(names) > map.replicas - map.write
        are_silent = all(node.state == SILENT for node in self.nodes if node.name in names)
        if are_too_many or not are_silent:
            return f"{what} Start the nodes that are down, and run: {map.command('repair')}"
        without = (f"--without {name}" for name in names)
        return f"{what} If they cannot wait, run: {map.command('repair', *without)}" if names else ""

    def to_dict(self) -> dict[str, Any]:
        """Return the status of the store as plain data for JSON, without passwords."""
        plain = ("name", "epoch", "replicas", "write", "read", "partitions", "strict", "moving")
        return {
            **{field: getattr(self.map, field) for field in plain},
            "nodes": [{**node._asdict(), "url": str(node.url)} for node in self.nodes],
            "progress": None if self.progress is None else self.progress._asdict(),
            "lost": list(self.lost),
            "holding_up": list(self.holding_up),
            "promise": self.promise,
        }


def status_of(monitor: NodeMonitor, map: StoreMap, progress: ChangeProgress | None) -> StoreStatus:
    """Return the status by the latest probe of ``monitor``."""
    markers = monitor.diagnosis.markers
    empty = [name for name, marker in markers.items() if marker.state == EMPTY]
    lost = tuple(name for name in empty if monitor.keeps_strictly(name) and to_fill(map, name, markers) is None)
    nodes = [_node_status(monitor, map, name, server) for name, server in map.servers.items()]
    present = {name for name, marker in monitor.reachable.items() if counts(marker)}
    holding_up = tuple(name for name, server in map.nodes.items() if server.weight and name not in present)
    return StoreStatus(map, nodes, progress, lost, () if map.is_cache else holding_up)


def unready_nodes(monitor: NodeMonitor, map: StoreMap) -> dict[str, str]:
    """Return the nodes that were down, refused writes or lacked data at the latest probe, each with the reason.

    An empty result is not enough to stop the next node: only a comparison finds writes that nobody reported as missed.
    """
    diagnosis = monitor.diagnosis
    replies = monitor.replies
    found: dict[str, str] = {}
    for name, server in map.servers.items():
        reply = replies.get(name)
        marker = diagnosis.markers.get(name)
        if server.weight == 0 and not map.moving:
            continue  # it keeps no data
        if reply is None:
            found[name] = f"does not answer: {str(monitor.silent.get(name, '')).removeprefix(f'node {name}: ')}"
        elif name in diagnosis.unusable:
            found[name] = diagnosis.unusable[name]
        elif reply.refuses:
            found[name] = f"takes no writes: {reply.refuses}"
        elif _is_aged(monitor, name):
            found[name] = AWAY_TOO_LONG
        elif is_unfounded_cache(map, reply):
            continue
        elif marker is None:
            found[name] = "was restarted, and has not joined the store again yet"
        elif marker.state == EMPTY and to_fill(map, name, diagnosis.markers) is None:
            found[name] = (
                "may have lost writes, and too few intact nodes are available to restore them; start those that are "
                f"down, or to accept the loss, run: {map.command('repair', '--accept-loss')}"
            )
        elif marker.state == EMPTY:
            found[name] = "is getting its data back from the other nodes"
        elif _state(monitor, map, name) != SERVING:
            found[name] = "gets the writes that it missed"
    return found


def is_unfounded_cache(map: StoreMap, reply: ProbeReply) -> bool:
    """Return whether this is the single server of a cache, and has no marker yet. It serves all the same.

    A program that ends within a new server's first seconds leaves it so (see `founding`).
    """
    return map.strict and map.is_cache and reply.marker is None


def _state(monitor: NodeMonitor, map: StoreMap, name: str) -> str:
    """Return the state of a node that has a marker. The marker may not show yet that the node has missed writes."""
    marker = monitor.diagnosis.markers[name]
    state = marker.state
    if state == EMPTY and map.strict and is_only_copy(map, marker):
        return SERVING
    missed = any((need.what, need.node) == (MISSED, name) for need in monitor.diagnosis.needs)
    hinted = any(name in monitor.replies[holder].hinted for holder in monitor.diagnosis.markers)
    return BEHIND if state == SERVING and (missed or hinted) else state


def _is_aged(monitor: NodeMonitor, name: str) -> bool:
    return any((need.what, need.node) == (AGED, name) for need in monitor.diagnosis.needs)


def _node_status(monitor: NodeMonitor, map: StoreMap, name: str, server: Server) -> NodeStatus:
    diagnosis = monitor.diagnosis
    reply = monitor.replies.get(name)
    marker = diagnosis.markers.get(name)
    if reply is None:
        trouble = str(monitor.silent.get(name, "")).removeprefix(f"node {name}: ")
        return NodeStatus(name, server.url, server.weight, server.zone, SILENT, trouble=trouble)
    refuses = f"takes no writes: {reply.refuses}" if reply.refuses else ""
    troubles = (
        refuses,
        eviction_trouble(reply, strict=monitor.keeps_strictly(name)),
        clock_trouble(name, monitor.replies),
    )
    status = NodeStatus(
        name,
        server.url,
        server.weight,
        server.zone,
        AWAY_TOO_LONG if _is_aged(monitor, name) else diagnosis.unusable.get(name, WITHOUT_MARKER),
        trouble="; ".join(filter(None, troubles)),
        synced=reply.run_id == SYNCED,
        evicts=reply.evicts,
    )
    if marker is None:
        return status._replace(state=SERVING) if is_unfounded_cache(map, reply) else status
    age_s = diagnosis.ages[name] / 1000
    hinted = tuple(reply.hinted)
    return status._replace(state=_state(monitor, map, name), epoch=marker.epoch, age_s=age_s, hinted=hinted)
