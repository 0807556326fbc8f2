"""A workload for the keyed entries of a cell: each put changes several of them and the value, all or none."""

import json
from collections.abc import Mapping

from holdfast.aio.cell import Cell, OpenCell
from holdfast.contract import Capabilities
from holdfast.errors import OutcomeUnknown, StaleToken
from holdfast.model import Change

from ..host import Host
from .application import Application, Attempt, Call, SimulatedClient, expect
from .base import do_work

KEYS = ("a", "b", "v", "head")


class CellEntries(Application):
    """Holders change entries, and store in the value what the entries must then be. Anyone reads and compares them.

    A holder goes on after it has lost its lease, and after a put whose outcome is unknown.
    """

    protocol = "cell-entries"

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.cells

    async def round(self, host: Host) -> bool:
        client, name = SimulatedClient(host), host.key()
        cell = client.cell(f"lock:{name}")
        await _read(host, cell, name)
        with Attempt(host, f"lock:{name}") as attempt:
            async with client.lock(name, ttl_s=host.ttl_s(), cancel_on_lost=False) as lease:
                with attempt.holding(lease):
                    opened = await cell.open(lease)
                    for _ in range(host.random.randint(1, 4)):
                        await do_work(host)
                        await _change(host, opened)
        await _read(host, cell, name)
        return attempt.acquired


def _listed(entries: Mapping[str, bytes]) -> bytes:
    return json.dumps({key: value.decode() for key, value in entries.items()}, sort_keys=True).encode()


async def _change(host: Host, cell: OpenCell) -> None:
    """Read the entries through a holder's handle, and then set, create or delete some."""
    random = host.random
    entries = dict(await cell.entries())
    expect(host, _listed(entries) == (cell.value or b"{}"), "a holder reads the entries that go with its value")
    changes: list[Change] = []
    due: list[bool] = []
    for key in random.sample(KEYS, random.randint(1, 3)):
        change = (
            Change(key, None) if random.random() < 0.3 else Change(key, host.new_id().encode(), random.random() < 0.4)
        )
        changes.append(change)
        due.append(key in entries if change.value is None else not (change.create and key in entries))
        if change.value is None:
            entries.pop(key, None)
        elif due[-1]:
            entries[key] = change.value
    try:
        applied = await cell.put(_listed(entries), changes)
    except OutcomeUnknown, StaleToken:
        return
    expect(host, list(applied) == due, "a put says which changes it applied", applied=list(applied), due=due)


async def _read(host: Host, cell: Cell, name: str) -> None:
    with Call(host, "compare", f"entries of {name}"):
        found = await cell.read()
        expect(host, _listed(found.entries) == (found.value or b"{}"), "a read sees all of a put or nothing")
