"""What the actors of a scene do. All of it calls the code that ships."""

from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from typing import Any

from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.store.data import fill_progress
from holdfast.store.data.map import Server
from holdfast.store.data.marker import EMPTY, RETURNED, STALE
from holdfast.store.data.record import GRACE_MS, Record, RecordKey
from holdfast.store.maintenance.copying import NodeCopier
from holdfast.store.maintenance.diagnosis import AGED
from holdfast.store.maintenance.monitor import NodeMonitor
from holdfast.store.maintenance.mover import DataMover
from holdfast.store.maintenance.node_states import begin_again, join
from holdfast.store.maintenance.repair import drop_page
from holdfast.store.maintenance.sending import MapOutdated, send
from holdfast.store.protocol.register import WriteItem

from .actors import ROUND_S, Client
from .nodes import NOW_MS, Restart, Wipe
from .register import FAILED, Call

KEY = b"k"
ROUNDS = 6
"""After how many rounds an operation gives up."""

type Program = Callable[[Client], Coroutine[Any, Any, None]]


def calls(*verbs: str) -> Program:
    """Return a program of "get", "set", "add", "delete" and "expire", which sets a value whose lifetime is over."""

    async def program(client: Client) -> None:
        for number, verb in enumerate(verbs):
            id = f"{client.name} {number}"
            value = id.encode() if verb in ("set", "add") else None
            client.events.append((call := Call(id, verb if verb in ("get", "add") else "set", value),))
            try:
                client.events.append((call, await _operate(client, verb, value)))
            except OutcomeUnknown:
                pass
            except Unavailable:
                client.events.append((call, FAILED))

    return program


async def _operate(client: Client, verb: str, value: bytes | None) -> Any:
    registers, until = client.registers, client.now() + ROUNDS * ROUND_S
    if verb == "get":
        return (await client.execute(registers.get(KEY, until))).value_at(client.now_ms())
    if verb == "add":
        return (await client.execute(registers.cas(WriteItem(KEY, value), None, until)))[0]
    await client.execute(registers.set(WriteItem(KEY, *((b"old", 1) if verb == "expire" else (value,))), until))
    return True


def in_turn(*programs: Program) -> Program:
    """Return a program that runs these one after the other, also if one fails."""

    async def program(client: Client) -> None:
        for one in programs:
            with suppress(Unavailable, MapOutdated):
                await one(client)

    return program


class _NoLease:
    """No guarantee depends on the repair lease, so all actors work without one."""

    async def renew(self, nodes: Iterable[str]) -> None:
        pass


async def _copier(client: Client) -> tuple[NodeCopier, NodeMonitor]:
    monitor, lease = NodeMonitor(client, founds=False), _NoLease()
    await monitor.probe()
    return NodeCopier(client, monitor, lease, 1), monitor  # type: ignore[arg-type]


async def load_map(client: Client) -> None:
    await client.refresh_map()


async def compare(client: Client) -> None:
    await (await _copier(client))[0].compare()


def purge(without: str = "") -> Program:
    async def program(client: Client) -> None:
        await (await _copier(client))[0].purge(without)

    return program


def lose(name: str) -> Program:
    async def program(client: Client) -> None:
        await client.execute(send(name, Wipe()))  # type: ignore[arg-type]
        await join(client, client.map, name, RETURNED)

    return program


def restart(name: str, snapshot: Record | None = None) -> Program:
    """Return a program that restarts the node with all its records, or with an old ``snapshot`` of the key."""

    async def program(client: Client) -> None:
        records = None if snapshot is None else ((RecordKey(0, KEY), snapshot),)
        await client.execute(send(name, Restart(records)))  # type: ignore[arg-type]
        await join(client, client.map, name, RETURNED)

    return program


def empty(name: str) -> Program:
    """Return a program that begins a fill as the releases do that know no progress: it deletes all records."""

    async def program(client: Client) -> None:
        _, monitor = await _copier(client)
        marker = monitor.diagnosis.markers.get(name)
        if marker is None or marker.state != EMPTY:
            return
        if incarnation := await begin_again(client, client.map, name, marker.incarnation, STALE):
            await client.execute(drop_page(client.map, name, lambda _: False, 0, incarnation))

    return program


def fill(name: str) -> Program:
    """Return a program that fills the node if it is empty, or has lost its vote. It goes on with an earlier fill."""

    async def program(client: Client) -> None:
        copier, monitor = await _copier(client)
        for need in monitor.diagnosis.needs:
            if (need.what, need.node) == (AGED, name):
                await begin_again(client, client.map, name, need.detail, RETURNED)
                copier, monitor = await _copier(client)
        if (marker := monitor.diagnosis.markers.get(name)) and marker.state == EMPTY:
            await copier.fill(name, marker.incarnation)

    return program


def at_step(name: str, step: int, *programs: Program) -> Program:
    """Return a program that runs the others only if it finds the fill of the node at this step."""

    async def program(client: Client) -> None:
        _, monitor = await _copier(client)
        progress = fill_progress.unpack(monitor.replies[name].fill)
        if progress is not None and progress.step == step:
            await in_turn(*programs)(client)

    return program


def move(to: str, *meanwhile: Program) -> Program:
    """Return a program that changes the nodes. The others run under the old map, before any node hears of the new."""

    async def program(client: Client) -> None:
        mover = DataMover(client, client, wall=lambda: NOW_MS / 1000, effort=1, patience_s=0)
        before = client.map
        await mover.begin({name: Server(f"redis://{name}") for name in to})
        begun, client.registers.map = client.map, before
        await in_turn(*meanwhile)(client)
        client.registers.map = begun
        await mover.carry_out()

    return program


LATER_MS = 2 * GRACE_MS
"""A clock that is ahead by this much finds everything due."""
