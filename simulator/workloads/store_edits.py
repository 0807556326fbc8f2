"""A workload in which a cache's list of servers is edited and deployed several times."""

from random import Random
from typing import Any, NamedTuple, cast

from holdfast.lab.checkers import Verdict, progress
from holdfast.lab.history import Event
from holdfast.store.data.map import StoreMap
from holdfast.store.data.marker import SERVING
from holdfast.store.data.record import Record, RecordKey
from holdfast.store.data.requests import DropRecords, ReadHints, ReadRecords, RecordsReply

from ..backends.store_client import StoreClient
from ..backends.store_nodes import NAME, CacheNodes
from ..host import Host
from ..plan import Plan
from .store_caches import QUICK_S, check_values
from .stores import Store, client_of, new_value, nodes_of, read, write

DEPLOYS = 4
ROLLING_S = 15.0
"""For how long two lists are in use, clients write, and faults happen."""
REPAIR_S = 30.0
DEPLOY_S = ROLLING_S + REPAIR_S + 5
KEYS_OF_HOST = 10
FAULTS = ("refuse", "part", "halt")
TIES_US = 1000
"""By how much a stamp may be ahead of its clock: each write adds a microsecond until the clock has caught up."""
UNCORRECTED_S = 0.5
"""By how much the manual lets a client's time differ from its nodes' before the client corrects it."""


class _Write(NamedTuple):
    """Who wrote a value, and what the clocks showed."""

    client: StoreClient
    ended_at: float
    """The simulation's time."""
    latest_us: int
    """The latest time that this client or an earlier one of its host had seen by then."""


class EditedNodes(CacheNodes):
    """The nodes of a cache, with the list of each deploy. All lists have the first node."""

    nodes = (4, 5)
    faults = FAULTS

    def _founded(self, random: Random) -> StoreMap:
        first, *others = self.known
        lists = [[first, *random.sample(others, random.randint(1, len(others)))] for _ in range(DEPLOYS)]
        servers = [{name: self.known[name] for name in names} for names in lists]
        self.maps = [StoreMap.static(some, name=NAME, replicas=2, write=1, read=1, partitions=16) for some in servers]
        return self.maps[0]


class StoreEdits(Store):
    """Each client writes its own keys, and restarts with the next list at a random moment of each deploy.

    After the time for the repair, no replica may have an outdated value. Then the nodes evict their tombstones.
    """

    protocol = "store-edits"
    tasks = (1,)

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        random = Random(f"{cls.protocol}:{plan.seed}:faults")
        kept = [fault for fault in plan.faults if fault.kind in FAULTS]
        faults = [
            fault._replace(at=round(deploy * DEPLOY_S + random.uniform(0, 10), 6), for_s=min(fault.for_s, 5.0))
            for deploy, fault in zip(range(1, DEPLOYS), kept, strict=False)
        ]
        return plan.but(faults=tuple(faults), base_s=min(plan.base_s, QUICK_S))

    def patience_s(self, plan: Plan) -> float:
        return (DEPLOYS + 1) * DEPLOY_S

    def begin(self, host: Host) -> None:
        """Start nothing, since each deploy has its own maintainer."""

    async def work(self, host: Host) -> None:
        scheduler = host.environment.scheduler
        keys = [f"{host.index}-{number}" for number in range(KEYS_OF_HOST)]
        allowed: dict[str, list[int | None]] = {key: [] for key in keys}
        writes: dict[int | None, _Write] = {}
        for deploy, map in enumerate(cast(EditedNodes, host.backend).maps):
            began = deploy * DEPLOY_S
            if deploy:
                restart_s = host.random.uniform(0, ROLLING_S)
                await _use(host, allowed, writes, map, until=began + restart_s)
                for key, value in _left_unnoticed(host, keys, map):
                    allowed[key] = [*allowed[key], value]
            await _restart(host, map)
            await _use(host, allowed, writes, map, until=began + ROLLING_S)
            await host.runtime.sleep(began + ROLLING_S + REPAIR_S - scheduler.now)
            for key in keys:
                _inspect(host, key, allowed[key])
            await host.runtime.sleep(max(0.0, began + DEPLOY_S - scheduler.now))
        host.working -= 1
        host.environment.finished(host.index)

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        verdict = Verdict("repaired")
        for event in events:
            if event["what"] == "replica":
                verdict.checked += 1
                if event["value"] not in (None, *event["allowed"]):
                    verdict.add("outdated", f"node {event['node']} has an outdated value of {event['key']}", event)
        return [progress.check(events), check_values(events), verdict]


async def _restart(host: Host, map: StoreMap) -> None:
    client = client_of(host).restarted(map)
    client.notices_lost_writes = True
    cast(Any, host.runtime).link = client
    await client.maintainer.begin()
    host.runtime.spawn(client.maintainer.run(), "maintainer")


async def _use(
    host: Host,
    allowed: dict[str, list[int | None]],
    writes: dict[int | None, _Write],
    deployed: StoreMap,
    *,
    until: float,
) -> None:
    """Read and write, and keep track of the values that each key is ``allowed`` to have, and of their ``writes``."""
    client = client_of(host)
    while host.environment.scheduler.now < until:
        key = host.random.choice(list(allowed))
        value = new_value(host) if host.random.random() < 0.6 else None
        await read(host, key)
        before = [_stored(host, name, key) for name in deployed.nodes]
        ahead = [record for record in _ahead_and_lacking(host, key) if _is_from_clock_ahead(host, record, writes)]
        began_us = client.registers.wall_us()
        is_done = await write(host, key, value)
        latest_us = max(began_us, client.registers.wall_us(), *(earlier.latest_us for earlier in writes.values()))
        writes[value] = _Write(client, host.environment.scheduler.now, latest_us)
        await host.runtime.sleep(0.5 + host.random.random())
        # A write that has reached only servers which are being removed may be lost.
        after = [_stored(host, name, key) for name in deployed.nodes]
        arrived = [record.stamp for record in after if record and record not in before and _number(record) == value]
        if is_done and arrived:
            outranking = {_number(record) for record in ahead if record.stamp > max(arrived)}
            allowed[key] = [*(earlier for earlier in allowed[key] if earlier in outranking), value]
        else:
            allowed[key] = [*allowed[key], value]


def _ahead_and_lacking(host: Host, key: str) -> list[Record]:
    """Return the key's records whose stamps are ahead of the client's clock, and which one of the key's nodes lacks.

    The next write may then be lost: the node that lacks the record acknowledges the lower stamp, and a cache waits for
    no second node.
    """
    client = client_of(host)
    stored = {name: _stored(host, name, key) for name in client.map.nodes}
    replicas = [stored[name] for name in client.map.sets(client.map.partition(key))[0]]
    ahead = [record for record in stored.values() if record and record.stamp.counter > client.registers.wall_us()]
    return [record for record in ahead if any(not replica or replica.stamp < record.stamp for replica in replicas)]


def _is_from_clock_ahead(host: Host, record: Record, writes: dict[int | None, _Write]) -> bool:
    """Return whether clocks that differ explain why ``record`` is ahead. Only then does the manual allow a lost write.

    The stamp must be a time that an earlier client has seen. That time is the product's own estimate, so the
    machines' true clocks must also allow two clients to differ by more than the time since the write.
    """
    if record.value is None:  # the check accepts a miss anyway
        return False
    earlier = writes[_number(record)]
    clocks = [host.clock, *(server.clock for server in nodes_of(host).servers.values())]
    times_s = [clock.wall() for clock in clocks]
    skew_s = max(times_s) - min(times_s) + 2 * UNCORRECTED_S
    is_of_earlier_client = earlier.client is not client_of(host)
    is_from_its_clock = record.stamp.counter <= earlier.latest_us + TIES_US
    is_within_skew = host.environment.scheduler.now - earlier.ended_at < skew_s
    return is_of_earlier_client and is_from_its_clock and is_within_skew


def _left_unnoticed(host: Host, keys: list[str], deployed: StoreMap) -> list[tuple[str, int | None]]:
    """Return the keys and values that stay on a node, since the client ends before it notices that a write was lost.

    Unless a marker or a hint shows the gap, only the routine repair finds it, as the manual says.
    """
    left: list[tuple[str, int | None]] = []
    for name, lost_keys in client_of(host).unnoticed_losses.items():
        if not _is_known_to_lag(host, name, deployed):
            records = {key: _stored(host, name, key) for key in keys if key.encode() in lost_keys}
            left += [(key, _number(record)) for key, record in records.items() if record]
    return left


def _is_known_to_lag(host: Host, name: str, deployed: StoreMap) -> bool:
    servers = nodes_of(host).servers
    marker = servers[name].marker
    has_hints = any(servers[holder].execute(ReadHints(name, 0, 1)).records for holder in deployed.nodes)
    return has_hints or (marker is not None and marker.state != SERVING)


def _inspect(host: Host, key: str, allowed: list[int | None]) -> None:
    """Note what each replica would answer if the other one failed, and evict the key's tombstones."""
    map = client_of(host).map
    for name in map.sets(map.partition(key))[0]:
        if record := _stored(host, name, key):
            host.note("replica", node=name, key=key, value=_number(record), allowed=allowed)
            if record.value is None:
                nodes_of(host).servers[name].execute(DropRecords(map.origin, [(_place(host, key), record.stamp)]))


def _stored(host: Host, name: str, key: str) -> Record | None:
    reply = nodes_of(host).servers[name].execute(ReadRecords([_place(host, key)]))
    return reply.records[0] if isinstance(reply, RecordsReply) else None


def _place(host: Host, key: str) -> RecordKey:
    return RecordKey(client_of(host).map.partition(key), key.encode())


def _number(record: Record) -> int | None:
    return None if record.value is None else int(record.value)
