"""A simulator workload for the replicated store. Clients read and write while nodes fail, lose data or are replaced.

Afterwards, the history of each key is checked for linearizability.
"""

from collections.abc import Awaitable, Callable, Iterable
from typing import Any, ClassVar, cast

from holdfast.errors import HoldfastError, Misuse, OutcomeUnknown, StaleToken, Unavailable
from holdfast.lab.checkers import Verdict, linearizable, progress
from holdfast.lab.history import Event
from holdfast.store.data.map import Servers, StoreMap
from holdfast.store.data.record import Record
from holdfast.store.maintenance import changes as changes
from holdfast.store.maintenance.mover import DataMover
from holdfast.store.protocol.register import WriteItem

from ..backends.store_client import StoreClient
from ..backends.store_nodes import StoreNodes
from ..host import Host
from ..plan import KEYS, Plan
from .base import Workload

WITHIN_S = 2.0
"""The timeout, in seconds, for one read or write of the simulated store."""
OPS = 8
"""How many store operations, such as reads and writes, a simulated client does per iteration of its main loop."""

MOVER_PATIENCE_S = 5.0
"""How many seconds a client waits for an unresponsive node, while it moves data after adding or removing nodes."""

FILLED_S = 12.0
"""The longest time, in seconds, that a simulated client waits for wiped nodes to get their
data back from other replicas.

The client then does its final reads, whether or not the nodes have recovered.
"""


class Store(Workload):
    """A simulated workload in which clients read, write, delete and compare-and-set keys of a store.

    Some use fencing tokens, which may be outdated.
    """

    protocol = "store"
    fair = False
    tasks: ClassVar[tuple[int, ...]] = (1, 1, 2)
    round_s = 4.0

    def patience_s(self, plan: Plan) -> float:
        return 60.0 + plan.hosts * plan.rounds * ((OPS * WITHIN_S + self.round_s + plan.work_s) + plan.think_s)

    def rest_s(self, plan: Plan) -> float:
        return 0.0  # A store has no leases, so the simulation need not wait for any to expire.

    def begin(self, host: Host) -> None:
        host.runtime.spawn(client_of(host).maintainer.run(), "maintainer")

    async def work(self, host: Host) -> None:
        """Use the store until this machine has no work left.

        Then wait for the end of all faults, and read every key.
        """
        plan, runtime, environment = host.plan, host.runtime, host.environment
        while host.rounds_left:
            await self.round(host)
            host.count_round()
            await runtime.sleep(plan.think_s * host.random.random())
        while not environment.calm:
            await runtime.sleep(0.5)
        await self.read_all(host)
        host.working -= 1
        if not host.working:
            environment.finished(host.index)

    async def round(self, host: Host) -> bool:
        for _ in range(OPS):
            await self.operate(host, host.key(), host.random.random())
            await host.runtime.sleep((self.round_s + host.plan.work_s) * host.random.random() * 2 / OPS)
        return True

    async def operate(self, host: Host, key: str, chance: float) -> None:
        """Do one operation on a key. ``chance`` is a random number from 0 to 1 that selects its kind."""
        if chance < 0.35:
            await read(host, key)
        elif chance < 0.58:
            await write(host, key, new_value(host))
        elif chance < 0.65:
            await write(host, key, None)
        elif chance < 0.8:
            await compare_and_set(host, key)
        elif chance < 0.93:
            await under_token(host, key)
        else:
            await change_nodes(host)

    async def read_all(self, host: Host) -> None:
        """Read every key at the end of a simulation, so that any lost values show up in the event log.

        If the run's seed is odd, first give wiped nodes up to `FILLED_S` seconds to get their data back.
        If it is even, read at once.
        """
        nodes = nodes_of(host)
        until = host.runtime.now() + FILLED_S * int(host.plan.seed % 2)
        while host.runtime.now() < until:
            await host.runtime.sleep(2.0)
            if nodes.is_whole:
                break
        for key in self.keys(host.plan):
            for _ in range(2 if nodes.lost else 30):
                if await read(host, key):
                    break
                await host.runtime.sleep(1.0)

    def keys(self, plan: Plan) -> Iterable[str]:
        """Return the keys that a run uses."""
        return KEYS[: plan.keys]

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [progress.check(events), linearizable.check(events)]


def nodes_of(host: Host) -> StoreNodes:
    """Return the simulated nodes of the store."""
    return cast(StoreNodes, host.backend)


def client_of(host: Host) -> StoreClient:
    """Return the store's client in the current process of a simulated machine."""
    return cast(StoreClient, host.runtime.link)


def new_value(host: Host) -> int:
    """Return a number that no client has written yet."""
    store = host.environment.files
    store["value"] = store.get("value", 0) + 1
    return int(store["value"])


# -- reads and writes of the store, each recorded in the simulation's event log


async def recorded(host: Host, op: str, key: str, act: Callable[[], Awaitable[dict[str, Any]]], **call: Any) -> bool:
    """Run a store operation by calling ``act``, and add its start and its result to the simulation's event log.

    ``op`` is the operation's name in the log, such as "read". Return False if the operation failed
    or its outcome is unknown.
    """
    id = host.new_id()
    host.note("call", id=id, op=op, key=key, **call)
    try:
        done = await act()
    except StaleToken as stale:
        host.note("unknown" if stale.maybe_written else "refused", id=id)
    except OutcomeUnknown:
        host.note("unknown", id=id)
    except (Unavailable, Misuse) as trouble:
        host.note("failed", id=id, why=str(trouble))
    else:
        host.note(done.pop("outcome", "done"), id=id, **done)
        return True
    return False


def to_bytes(value: int | None) -> bytes | None:
    """Encode an integer as decimal ASCII digits. Return None if ``value`` is None, which stands for a deleted key."""
    return None if value is None else b"%d" % value


def to_number(client: StoreClient, record: Record) -> int | None:
    """Return the number in a record, or None if it was deleted or has expired."""
    value = record.value_at(client.registers.wall_ms())
    return None if value is None else int(value)


async def read(host: Host, key: str) -> bool:
    """Read ``key`` from the store. The simulated machine ``host`` remembers the value and its version
    for a later compare-and-set.
    """
    client = client_of(host)

    async def act() -> dict[str, Any]:
        until = client.now() + WITHIN_S
        record = await client.run(client.registers.get(key.encode(), until), WITHIN_S)
        host.memory[key] = record
        return {"value": to_number(client, record), "stamp": list(record.stamp)}

    return await recorded(host, "read", key, act)


async def write(host: Host, key: str, value: int | None, ttl_s: float = 0.0) -> bool:
    """Write ``value`` to ``key``, for ``ttl_s`` seconds or for ever. A value of None deletes the key."""
    client = client_of(host)
    lifetime = {"ttl_s": ttl_s} if ttl_s else {}

    async def act() -> dict[str, Any]:
        item = WriteItem(key.encode(), to_bytes(value), int(ttl_s and client.registers.wall_ms() + ttl_s * 1000))
        stamp = await client.run(client.registers.set(item, client.now() + WITHIN_S), WITHIN_S)
        return {"stamp": list(stamp)}

    return await recorded(host, "write", key, act, value=value, **lifetime)


async def compare_and_set(host: Host, key: str) -> bool:
    """Write a unique number to ``key``, provided that the key has not changed since the simulated
    machine ``host`` last read it.
    """
    client, value = client_of(host), new_value(host)
    if key not in host.memory:
        await read(host, key)
    seen: Record | None = host.memory.get(key)
    if seen is None:
        return False
    expects = to_number(client, seen)
    version = None if expects is None else seen.stamp

    async def act() -> dict[str, Any]:
        item = WriteItem(key.encode(), to_bytes(value))
        done, stands = await client.run(client.registers.cas(item, version, client.now() + WITHIN_S), WITHIN_S)
        host.memory[key] = stands
        if not done and to_number(client, stands) == expects:
            # The key has the expected value, but was rewritten with a new version. The values do not differ, so log
            # this failure as a refusal rather than a mismatch.
            return {"outcome": "refused"}
        return {"value": done}

    return await recorded(host, "cas", key, act, value=value, expects=expects)


async def under_token(host: Host, key: str) -> bool:
    """Read or write a key with a fencing token, which may be new or outdated."""
    client, store = client_of(host), host.environment.files
    held = host.memory.setdefault("tokens", [])
    if not held or host.random.random() < 0.4:
        store["token"] = token = store.get("token", 0) + 1
        held.append(token)
    token = held[-1] if host.random.random() < 0.7 else held[int(host.random.random() * len(held))]
    if host.random.random() < 0.5:
        value = new_value(host)

        async def put() -> dict[str, Any]:
            item = WriteItem(key.encode(), to_bytes(value))
            await client.run(client.registers.put(item, token, client.now() + WITHIN_S), WITHIN_S)
            return {}

        return await recorded(host, "fenced write", key, put, value=value, token=token)

    async def get() -> dict[str, Any]:
        operation = client.registers.get_fenced(key.encode(), token, client.now() + WITHIN_S)
        return {"value": to_number(client, await client.run(operation, WITHIN_S))}

    return await recorded(host, "fenced read", key, get, token=token)


# -- adding and removing store nodes, and changing their weights


async def change_nodes(host: Host) -> None:
    """Make the simulated machine ``host`` add, remove or reweight a random node of the store, and
    move the data accordingly.

    If an earlier change of this kind is unfinished, continue that one instead.
    """
    client = client_of(host)
    cell = client.open_map_cell()
    mover = DataMover(client, cell, wall=host.runtime.wall, patience_s=MOVER_PATIENCE_S)
    host.note("change", moving=cell.map.moving, epoch=cell.map.epoch)
    try:
        if not cell.map.moving:
            await mover.begin(other_nodes(host, cell.map))
        await mover.carry_out()
    except HoldfastError as trouble:
        host.note("change stopped", why=str(trouble))
    else:
        host.note("changed", nodes=" ".join(cell.map.nodes), epoch=cell.map.epoch)


def other_nodes(host: Host, map: StoreMap) -> Servers:
    """Return the nodes of the store configuration ``map``, with one random change.

    The change adds a node, removes one, or alters a node's weight, which sets its share of the keys. The simulated
    machine ``host`` supplies the random numbers.
    """
    chance, known = host.random.random(), client_of(host).known
    absent = [name for name in known if name not in map.nodes]
    if absent and chance < 0.5:
        name = absent[int(host.random.random() * len(absent))]
        return changes.add_node(map.nodes, name, known[name])
    name = list(map.nodes)[int(host.random.random() * len(map.nodes))]
    if len(map.nodes) > map.replicas and chance < 0.9:
        return changes.remove_node(map.nodes, name)
    return changes.set_weight(map.nodes, name, 2.0 if map.nodes[name].weight == 1.0 else 1.0)


class StoreList(Store):
    """A variant of the `Store` workload in which the list of servers is hard-coded, and clients
    initialise the store themselves.

    If all servers lose their data, clients must not mistake them for new servers and initialise the store
    again. holdfast guarantees this only while some running client remembers the old store. So no faults
    are injected into machine 0.
    """

    protocol = "store-list"

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Remove the faults of machine 0 from the test scenario ``plan``. This test needs one client
        that keeps running throughout.
        """
        return plan.but(faults=tuple(fault for fault in plan.faults if fault.on != 0))

    async def operate(self, host: Host, key: str, chance: float) -> None:
        # The random number ``chance`` selects the operation. Higher values would add or remove servers, but this
        # store's servers are fixed.
        await super().operate(host, key, min(chance, 0.92))
