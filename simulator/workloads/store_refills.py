"""Workloads in which clients fill keys from a database, while others change the database and delete the keys."""

from typing import Any, ClassVar

from holdfast.lab.checkers import Verdict, progress
from holdfast.lab.history import Event
from holdfast.store.client.operations import StoreOperations
from holdfast.store.data.record import WriteStamp

from ..host import Host
from ..plan import Plan
from .store_caches import QUICK_S
from .stores import WITHIN_S, Store, client_of, new_value, read, recorded

MOST_FILL_S = 3.0


class StrictRefills(Store):
    """Clients use a strict store as `get_or_fill` does. No read may return a row older than a finished deletion."""

    protocol = "strict-refills"
    stale_s: ClassVar[float] = 0.0
    """How long after a deletion a read may still return the old value."""

    async def operate(self, host: Host, key: str, chance: float) -> None:
        if chance < 0.35:
            await read(host, key)
        elif chance < 0.75:
            await _fill(host, key)
        else:
            await _change_row(host, key)

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [progress.check(events), _check_rows(events, self.stale_s)]


class CacheRefills(StrictRefills):
    """The same in a cache, which promises this only while its nodes answer and the clocks agree."""

    protocol = "cache-refills"
    stale_s = 1.0  # a deletion returns when one node has it, and the other gets it within this time

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        faults = tuple(fault for fault in plan.faults if fault.kind in ("interrupt", "pause", "kill"))
        return plan.but(faults=faults, base_s=min(plan.base_s, QUICK_S))


async def _fill(host: Host, key: str) -> None:
    client = client_of(host)
    operations = StoreOperations(client.registers, client.health, spread=False)

    async def act() -> dict[str, Any]:
        found = await client.run(operations.begin_fill(client.now() + WITHIN_S, key), WITHIN_S)
        if isinstance(found, WriteStamp):
            row = host.environment.files.get(f"row {key}", 0)
            await host.runtime.sleep(MOST_FILL_S * host.random.random())
            await client.run(operations.end_fill(client.now() + WITHIN_S, key, b"%d" % row, None, found), WITHIN_S)
        return {}

    await recorded(host, "fill", key, act)


async def _change_row(host: Host, key: str) -> None:
    """Give the key's row a higher number, and delete the key as `delete` does, or as Django's ``delete`` does."""
    client = client_of(host)
    operations = StoreOperations(client.registers, client.health, spread=False)
    row = host.environment.files[f"row {key}"] = new_value(host)
    delete = host.random.choice((operations.delete, operations.remove))

    async def act() -> dict[str, Any]:
        await client.run(delete(client.now() + WITHIN_S, key), WITHIN_S)
        return {}

    await recorded(host, "change", key, act, row=row)


def _check_rows(events: list[Event], stale_s: float) -> Verdict:
    """Check that no read returned a row that had been changed, and its key deleted, ``stale_s`` before."""
    verdict = Verdict("rows")
    calls = {event["id"]: event for event in events if event["what"] == "call"}
    done = [(calls[event["id"]], event) for event in events if event["what"] == "done"]
    changes = [(call, end) for call, end in done if call["op"] == "change"]
    for call, end in done:
        if call["op"] != "read" or end["value"] is None:
            continue
        verdict.checked += 1
        for change, deleted in changes:
            is_earlier = change["key"] == call["key"] and deleted["at"] < call["at"] - stale_s
            if is_earlier and change["row"] > end["value"]:
                verdict.add("outdated", f"{end['who']} read row {end['value']} after row {change['row']}", deleted, end)
                break
    return verdict
