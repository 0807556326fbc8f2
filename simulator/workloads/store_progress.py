"""A workload that checks that the maintenance of a store always ends.

Machine 0 is far from the nodes, and is killed every minute. It does one chore that needs several of its lives. The
other machines are near, write without a pause, and do no maintenance. Nothing else fails, so the chore has no excuse.

The chore is a repair, a purge, a move, a fill, ``clear()``, or a purge beside another client's purges. A run fails if:

- the nodes' records do not show the chore as done after ten programs;
- the chore raises an error, since all nodes are up;
- an increment is lost or counted twice.

The check can miss work that is slow, but ends within ten minutes.
"""

import contextlib
from collections.abc import Iterator
from random import Random
from typing import ClassVar

from holdfast.errors import HoldfastError
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.store.client.clearing import delete_all
from holdfast.store.data.map import StoreMap
from holdfast.store.data.marker import BEHIND
from holdfast.store.data.record import GRACE_MS, NONE, Record, RecordKey, WriteStamp
from holdfast.store.data.requests import ChangeState, ReadRecords, WriteRecords
from holdfast.store.maintenance import changes
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.mover import DataMover
from holdfast.store.maintenance.purging import Purge
from holdfast.store.protocol.register import WriteItem

from ..backends.store_nodes import StoreNodes
from ..faults import Fault
from ..host import Host
from ..plan import Plan
from .base import Workload
from .store_counters import check_counts, count
from .stores import WITHIN_S, client_of, nodes_of, read

REPAIR, PURGE, MOVE, CLEAR, FILL, TWO_PURGES = CHORES = ("repair", "purge", "move", "clear", "fill", "two purges")

LIFE_S = 60.0
LIVES = 10
"""How many lives a chore may take. The longest needs about six."""

NEAR_S, FAR_S = 0.02, 0.1
"""The least delay of a message of the writers, and of the machine that does the chore."""

PAGE = 4
OLD_KEYS = {REPAIR: 100, PURGE: 80, MOVE: 160, CLEAR: 160, FILL: 120, TWO_PURGES: 60}
"""How many keys the store has at the start. With pages of `PAGE` records, they stand for tens of thousands."""

COUNTER, TAKEN = "counter", "taken"
"""The hot keys: one is incremented, and on the other a compare-and-set keeps failing, which raises only its fence."""


class StoreProgress(Workload):
    """Each seed has one of the `CHORES`. The nodes' records show whether it is done."""

    protocol = "store-progress"
    fair = False
    tasks: ClassVar[tuple[int, ...]] = (1,)

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        random = Random(f"{plan.seed}:lives")
        ends = [life * LIFE_S - random.uniform(0, 3) for life in range(1, LIVES + 1)]
        return plan.but(
            hosts=3,
            nodes=4,
            rates=(1.0,) * 7,
            tame=True,
            base_s=NEAR_S,
            faults=tuple(Fault(round(at, 6), "kill", 0, 0.5) for at in ends),
            constants=(("store.maintenance.repair.PAGE", PAGE), ("store.client.scan.PAGE", PAGE)),
        )

    def patience_s(self, plan: Plan) -> float:
        return 10.0

    def rest_s(self, plan: Plan) -> float:
        return 0.0

    def start(self, host: Host) -> None:
        if host.index == 0 and host.starts == 1:
            _set_up(host)
        host.runtime.spawn(self.work(host), "work")
        if host.index == 0:
            host.runtime.spawn(_do_chore(host), "chore")
        elif host.index == 1 and _chore(host) == TWO_PURGES:
            host.runtime.spawn(_keep_purging(host), "rival")

    async def work(self, host: Host) -> None:
        """Keep a key hot until the chore is done. Machine 0 only watches for that."""
        files = host.environment.files
        while not files.get("done"):
            if host.index == 0:
                await host.runtime.sleep(2.0)
                if _is_done(host):
                    files["done"] = True
                    host.note("chore done", lives=host.starts)
            elif host.index == 1:
                await count(host, COUNTER)
            else:
                await _fail_to_take(host)
        if host.index == 1:
            await read(host, COUNTER)
        host.environment.finished(host.index)

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        chore = CHORES[plan.seed % len(CHORES)]
        verdict = Verdict("maintenance")
        verdict.checked += 1
        if not any(event["what"] == "chore done" for event in events):
            verdict.add("never ends", f"the {chore} has not ended after {LIVES} programs of {LIFE_S:.0f} s each")
        for event in events:
            if event["what"] == "chore failed":
                verdict.add("fails", f"the {chore} failed while all nodes were up: {event['why']}", event)
        return [verdict] if chore == CLEAR else [verdict, check_counts(events)]


def _chore(host: Host) -> str:
    return CHORES[host.plan.seed % len(CHORES)]


async def _fail_to_take(host: Host) -> None:
    """Try to create a key that exists, as a client does that waits for it. Now and then write a new key."""
    client = client_of(host)
    taken = WriteItem(TAKEN.encode(), b"2")
    new = WriteItem(b"new %d" % host.random.randrange(8), b"2")
    with contextlib.suppress(HoldfastError):
        await client.run(client.registers.cas(taken, None, client.now() + WITHIN_S), WITHIN_S)
        if host.random.random() < 0.1:
            await client.run(client.registers.set(new, client.now() + WITHIN_S), WITHIN_S)


def _old_keys(host: Host, map: StoreMap) -> Iterator[RecordKey]:
    for name in (COUNTER, TAKEN, *(f"old {number}" for number in range(OLD_KEYS[_chore(host)]))):
        yield RecordKey(map.partition(name), name.encode())


def _set_up(host: Host) -> None:
    """Set the distances, and store the records that the chore has to deal with."""
    environment, nodes, chore = host.environment, nodes_of(host), _chore(host)
    for ways in (environment.request_routes, environment.reply_routes):
        for index, routes in enumerate(ways):
            for route in routes:
                route.base_s = NEAR_S if index else FAR_S
                route.slowest = 1.5
    map = nodes.map_cell.map
    lagging = list(map.nodes)[-1]
    for routes in environment.reply_routes[1:]:
        # No quorum of the writers waits for the nodes that need copies, so only maintenance can bring them.
        for number in {list(nodes.servers).index(lagging), len(nodes.servers) - 1}:
            routes[number].base_s = 1.6 * NEAR_S
    for key in _old_keys(host, map):
        record = Record(WriteStamp(0, 1, 2**40), b"0")
        if chore in (PURGE, TWO_PURGES) and key.key.startswith(b"old"):
            record = record._replace(value=None, expires_ms=nodes.servers[lagging].now_ms() - 2 * GRACE_MS)
        for name in map.sets(key.partition)[0]:
            if name != lagging or chore != REPAIR:
                nodes.servers[name].execute(WriteRecords(map.origin, [(key, record)]))
    server = nodes.servers[lagging]
    if chore == FILL:
        server.stop(wipe=True)
        server.start()
    elif chore in (REPAIR, PURGE):
        assert server.marker is not None
        server.execute(ChangeState(map.origin, server.marker.incarnation, BEHIND))


async def _do_chore(host: Host) -> None:
    """Do what a program does in each of its lives. Half of the repairs and purges run in the background."""
    client, chore = client_of(host), _chore(host)
    is_in_background = chore in (REPAIR, PURGE) and host.plan.seed // len(CHORES) % 2 == 0
    try:
        if chore == FILL or is_in_background:
            await client.maintainer.run()
        elif chore == TWO_PURGES:
            await _keep_purging(host)
        elif chore == MOVE:
            await _move(host)
        elif chore == CLEAR:
            await delete_all(client)
            host.environment.files["cleared"] = True
        else:
            await _repair(host)
    except HoldfastError as trouble:
        host.note("chore failed", why=str(trouble))


async def _repair(host: Host) -> None:
    maintainer = StoreMaintainer(client_of(host), founds=False)
    await maintainer.probe()
    await maintainer.repair()


async def _keep_purging(host: Host) -> None:
    """Purge again and again, without asking for the repair lease."""
    client = client_of(host)
    while not host.environment.files.get("done"):
        try:
            await client.maintainer.probe()
            await Purge(client, client.maintainer.reachable, client.sleep).run(client.now_ms() - GRACE_MS)
        except HoldfastError as trouble:
            host.note("chore failed", why=str(trouble))
        await host.runtime.sleep(1.0)


async def _move(host: Host) -> None:
    """Replace a node by the spare one, or remove a node if there is none to spare."""
    client = client_of(host)
    cell = client.open_map_cell()
    mover = DataMover(client, cell, wall=host.runtime.wall)
    if cell.map.epoch == host.environment.files.setdefault("first epoch", cell.map.epoch):
        after = dict(cell.map.nodes) | dict(client.known)
        await mover.begin(changes.remove_node(after, "a"))
    await mover.carry_out()


def _is_done(host: Host) -> bool:
    nodes, chore = nodes_of(host), _chore(host)
    map = nodes.map_cell.map
    if chore == MOVE and (map.moving or len(map.nodes) != 3 or "d" not in map.nodes):
        return False
    if chore == CLEAR and not host.environment.files.get("cleared"):
        return False
    if chore in (REPAIR, FILL) and not nodes.is_whole:
        return False
    for key in _old_keys(host, map):
        records = _records(nodes, key)
        if chore in (PURGE, TWO_PURGES):
            is_done = not key.key.startswith(b"old") or all(record.highest == NONE for record in records)
        elif chore == CLEAR:
            is_done = sum(record.value == b"0" for record in records) < map.write
        else:
            is_done = all(record.value is not None for record in records)
        if not is_done:
            return False
    return True


def _records(nodes: StoreNodes, key: RecordKey) -> list[Record]:
    names = nodes.map_cell.map.sets(key.partition)[0]
    return [nodes.servers[name].execute(ReadRecords([key])).records[0] for name in names]
