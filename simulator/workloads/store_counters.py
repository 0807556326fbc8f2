"""Simulator workloads in which clients increment counters in the replicated store, with a check
that no increment is lost.
"""

from collections import Counter
from typing import Any

from holdfast.lab.checkers import Verdict, progress
from holdfast.lab.history import Event
from holdfast.store.data.record import Record
from holdfast.store.protocol.register import WriteItem

from ..backends.store_nodes import CacheNodes
from ..host import Host
from ..plan import Plan
from .store_caches import QUICK_S, StoreCache
from .stores import WITHIN_S, client_of, read, recorded

OF_CLIENTS = {"interrupt", "wall", "pause", "kill"}
"""The kinds of simulated faults that affect only clients.

The test of counters in a cache injects only these, because a cache guarantees atomic updates
only while its nodes answer.
"""


class ReliableNodes(CacheNodes):
    """The simulated nodes of a cache, which have no faults."""

    faults = ()


class StoreCounter(StoreCache):
    """A simulator workload in which clients concurrently increment counters in a cache.

    It checks that no two increments of a counter return the same value. It also checks that the final value equals the
    number of successful increments.
    """

    protocol = "store-counter"

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Adapt the test scenario ``plan`` to counters in a cache, which need nodes that always answer.

        Keep only the faults that affect clients. Make the network so fast that every reply takes less than a second.
        """
        faults = tuple(fault for fault in plan.faults if fault.kind in OF_CLIENTS)
        return plan.but(faults=faults, base_s=min(plan.base_s, QUICK_S))

    async def operate(self, host: Host, key: str, chance: float) -> None:
        if chance < 0.1:
            await read(host, key)
        else:
            await count(host, key)

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [progress.check(events), check_counts(events)]


class StrictCounter(StoreCounter):
    """A simulator workload in which clients concurrently increment counters in a store with majority quorums.

    No increment may be lost, even though nodes fail, lose data and refuse writes.
    """

    protocol = "strict-counter"

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        return plan


async def count(host: Host, key: str) -> bool:
    """Increment the counter stored under ``key``, from the simulated machine ``host``. Return
    whether that certainly succeeded.
    """
    client, total = client_of(host), 0

    def change(found: Record | None) -> WriteItem:
        nonlocal total
        total = 1 + int((found and found.value) or b"0")
        return WriteItem(key.encode(), b"%d" % total)

    async def act() -> dict[str, Any]:
        await client.run(client.registers.update(key.encode(), change, client.now() + WITHIN_S), WITHIN_S)
        return {"total": total}

    return await recorded(host, "count", key, act)


def check_counts(events: list[Event]) -> Verdict:
    """Check a simulation's event log for duplicated or lost increments.

    No two increments of a counter may return the same value. The final value must equal the number of successful
    increments, plus possibly some whose outcome is unknown.
    """
    verdict = Verdict("counts")
    calls: dict[str, Event] = {}
    totals: dict[str, Counter[int]] = {}
    unknown: Counter[str] = Counter()  # For each key, the number of increments that may or may not have taken effect.
    last: dict[str, Event] = {}
    for event in events:
        if event["what"] == "call":
            calls[event["id"]] = event
            if event["op"] == "count":
                unknown[event["key"]] += 1
                last.pop(event["key"], None)
        elif event["what"] in ("done", "failed") and event["id"] in calls:
            call = calls[event["id"]]
            key = call["key"]
            if call["op"] == "read":
                last[key] = event
                continue
            unknown[key] -= 1
            if event["what"] == "done":
                verdict.checked += 1
                counted = totals.setdefault(key, Counter())
                counted[event["total"]] += 1
                if counted[event["total"]] > 1:
                    verdict.add("twice", f"{event['who']} counted {event['total']}, as another one had before", event)
    for key, event in last.items():
        value, sure = event.get("value") or 0, totals.get(key, Counter()).total()
        if event["what"] == "done" and not sure <= value <= sure + unknown[key]:
            verdict.add("lost", f"{key} is {value} after {sure} counts, and {unknown[key]} that are unknown", event)
    return verdict
