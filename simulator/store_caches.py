"""The workload with a cache, and the checks of what it returns."""

from __future__ import annotations

from typing import Any, ClassVar

from holdfast.lab.checkers import Verdict, progress
from holdfast.lab.history import Event
from holdfast.store.maintenance import changes as changes

from .host import Host
from .plan import Plan
from .store_nodes import CacheNodes, StoreNodes
from .stores import Store, change_nodes, new_value, read, write


class StoreCache(Store):
    """A simulated workload with a cache on several servers.

    Every value that is read must have been written. If no data was lost, a value may be outdated by a few seconds at
    most.
    """

    protocol = "store-cache"
    backend: ClassVar[type[StoreNodes]] = CacheNodes

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Return the plan, in every second run without faults that lose data.

        Only without such faults can the checker find outdated values.
        """
        if plan.seed % 2:
            return plan
        kept = [fault for fault in plan.faults if fault.kind in LOSES_NOTHING]
        longer = tuple(fault._replace(for_s=fault.for_s * 4) for fault in kept)
        return plan.but(faults=longer, base_s=min(plan.base_s, QUICK_S))

    async def operate(self, host: Host, key: str, chance: float) -> None:
        if not host.plan.seed % 2:
            chance = min(chance, 0.9)  # the nodes do not change in these runs
        if chance < 0.5:
            await read(host, key)
        elif chance < 0.95:
            await write(host, key, new_value(host) if chance < 0.85 else None)
        else:
            await change_nodes(host)

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [progress.check(events), check_values(events), check_freshness(plan, events)]


def check_values(events: list[Event]) -> Verdict:
    """Check that every value that was read had been written before."""
    verdict = Verdict("values")
    written: dict[str, set[Any]] = {}
    keys: dict[str, str] = {}
    for event in events:
        if event["what"] == "call":
            keys[event["id"]] = event["key"]
            written.setdefault(event["key"], {None}).add(event.get("value"))
        elif event["what"] == "done" and "value" in event:
            verdict.checked += 1
            if event["value"] not in written[keys[event["id"]]]:
                verdict.add("from nowhere", f"{event['who']} read {event['value']}, which no client had written", event)
    return verdict


STALE_S = 5.0
"""The longest time for which a cache may return an outdated value, even if a node refused the new one."""


LOSES_NOTHING = {"refuse", "interrupt", "wall"}
"""Faults that lose no write that a node has accepted, and no request to a node."""


QUICK_S = 0.001
"""The shortest delay of a network on which all messages arrive within `STALE_S`."""


def check_freshness(plan: Plan, events: list[Event]) -> Verdict:
    """Check that no read returns a value that was replaced more than `STALE_S` seconds before.

    Version stamps tell which write is later.
    """
    verdict = Verdict("fresh")
    if plan.seed % 2:
        return verdict
    calls: dict[str, Event] = {}
    written: dict[str, list[Event]] = {}
    for event in events:
        if event["what"] == "call":
            calls[event["id"]] = event
        elif event["what"] == "done":
            call = calls[event["id"]]
            if call["op"] == "write":
                written.setdefault(call["key"], []).append(event)
                continue
            verdict.checked += 1
            for later in written.get(call["key"], ()):
                if later["at"] < call["at"] - STALE_S and later["stamp"] > event["stamp"]:
                    text = f"{event['who']} read {event['value']}, {call['at'] - later['at']:.1f} s after a later write"
                    verdict.add("stale", text, later, event)
                    break
    return verdict
