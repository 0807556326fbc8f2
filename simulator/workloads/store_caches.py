"""A simulator workload that uses the replicated store as a cache, and checks that reads return valid, recent values."""

from typing import Any

from holdfast.lab.checkers import Verdict, progress
from holdfast.lab.history import Event
from holdfast.store.maintenance import changes as changes

from ..host import Host
from ..plan import Plan
from .stores import Store, change_nodes, new_value, read, write


class StoreCache(Store):
    """A simulator workload in which clients read and write a cache that is spread over several servers.

    It checks that reads return only values that some client wrote. In runs where no server loses data, it also checks
    that values are at most a few seconds out of date.
    """

    protocol = "store-cache"

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Adapt the test scenario ``plan`` so that reads can be checked for outdated values. That check
        only works if no data is lost.

        If the plan's seed is even, remove the faults that can lose data, lengthen the others, and make the network
        fast. If it is odd, return the plan unchanged.
        """
        if plan.seed % 2:
            return plan
        kept = [fault for fault in plan.faults if fault.kind in LOSES_NOTHING]
        longer = tuple(fault._replace(for_s=fault.for_s * 4) for fault in kept)
        return plan.but(faults=longer, base_s=min(plan.base_s, QUICK_S))

    async def operate(self, host: Host, key: str, chance: float) -> None:
        if not host.plan.seed % 2:
            # Runs with an even seed must not add or remove nodes, so stay out of the change_nodes branch below.
            chance = min(chance, 0.9)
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
"""For how many seconds a cache may still return a value after it was overwritten.

The limit holds even if a node refused the write, and so still has the old value.
"""


LOSES_NOTHING = {"refuse", "interrupt", "wall"}
"""The kinds of simulated faults that lose no data. Every request still reaches its node, and nodes
keep what they have stored.
"""


QUICK_S = 0.001
"""The highest base latency, in seconds, that the simulated network may have in tests that need fast replies.

With this setting, even unusually slow messages arrive within `STALE_S` seconds.
"""


def check_freshness(plan: Plan, events: list[Event]) -> Verdict:
    """Check that no read from the cache returned a value that had been overwritten for more than `STALE_S` seconds.

    The version numbers of the values show which of two writes is newer.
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
