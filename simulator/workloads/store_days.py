"""Workloads in which a store outlives its tombstones: keys are deleted, expire and return, while nodes are away.

Times are measured in graces. One node at a time loses its data or is away for long. Two are away only if neither has
missed a deletion before, or in a blackout of all nodes. Of four seeds of `StoreDays`, one has one of the `HARDSHIPS`,
one has clocks that are wrong by up to years, and in one an operator purges without the node that is away.
"""

import contextlib
from collections.abc import Iterable, Iterator
from random import Random
from typing import ClassVar

from holdfast.errors import HoldfastError
from holdfast.lab.checkers import Verdict, linearizable, progress
from holdfast.lab.history import Event, by_time
from holdfast.store.data.map import StoreMap
from holdfast.store.data.record import GRACE_MS
from holdfast.store.maintenance.maintainer import StoreMaintainer

from ..constants import Drawn
from ..faults import SERVER, Fault
from ..host import Host
from ..plan import Plan
from .stores import WITHIN_S, Store, change_nodes, client_of, compare_and_set, new_value, read, under_token, write

KEYS = "klmnpqrs"
GRACE = "store.data.record.GRACE_MS"
OUTAGES = ("long bounce", "long bounce", "long halt", "long part", "long twins")
BLACKOUT = "long blackout"
NEGLECT = "long neglect"
SETBACK = "long setback"
HARDSHIPS = (NEGLECT, BLACKOUT, "long turn", SETBACK)
"""Nobody repairs until late; all nodes are off; a second node loses its data; a node returns with its clock behind."""

WRONG_CLOCK = "wrong clock"
LOSES_DATA = ("bounce", "wipe", "turn")
FILL_S = 30.0
ALL_LARGE = (("store.data.record.SMALL_BYTES", 0), ("lua.SMALL_BYTES", 0))
"""The constants with which nodes free even the few bytes of the values that expire here."""


class StoreHours(Store):
    """Clients that maintain the nodes in the background live through some graces, each drawn a few minutes long."""

    protocol = "store-hours"
    tasks: ClassVar[tuple[int, ...]] = (1,)
    graces_s: ClassVar[tuple[int, ...]] = (100, 100, 150)
    graces: ClassVar[int] = 4
    """How many graces a run lasts."""
    pause_graces: ClassVar[float] = 0.06
    """The longest pause between two operations of a client."""
    drift_share: ClassVar[float] = 0.1
    """The share of the usual drift that clocks have. Nothing sets them right during a run."""

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Draw a grace and the outages, and scatter the other faults over the whole run."""
        random = Random(f"{cls.protocol}:{plan.seed}:days")
        grace_s = random.choice(cls.graces_s)
        lasts_s = cls.graces * grace_s
        outages = list(_outages(random, plan.nodes, grace_s, lasts_s))
        if plan.seed % 3 == 1:
            outages = [one._replace(kind=BLACKOUT) if one.for_s > grace_s else one for one in outages]
        faults = list(outages)
        for fault in plan.faults:
            # A client learns most about a node that returns, so half of the faults come just then.
            at = random.choice((random.uniform(0, lasts_s), random.choice(outages).until - fault.for_s / 2))
            if fault.kind == "pause" and fault.on > 0:
                fault = fault._replace(for_s=round(random.choice((0.1, 1.5)) * grace_s, 6))
            is_second = fault.kind in LOSES_DATA and any(one.at < at < one.until + grace_s / 2 for one in outages)
            if not is_second and fault.kind not in ("amnesia", "suspend", "drift", "server drift", "server leap"):
                faults.append(fault._replace(at=round(at, 6)))
        return plan.but(
            faults=tuple(sorted(faults)),
            tame=True,
            constants=(*plan.constants, *_scaled(grace_s * 1000), *(ALL_LARGE if plan.seed % 2 else ())),
            rates=tuple(1 + (rate - 1) * cls.drift_share for rate in plan.rates),
        )

    def patience_s(self, plan: Plan) -> float:
        return super().patience_s(plan) + (self.graces + 1) * grace_of(plan)

    def keys(self, plan: Plan) -> Iterable[str]:
        return KEYS

    async def round(self, host: Host) -> bool:
        """Work until the run is over, and read all keys as soon as a node has returned."""
        plan, scheduler, random = host.plan, host.environment.scheduler, host.random
        grace_s = grace_of(plan)
        returns = [fault.until for fault in plan.faults if fault.kind in (*OUTAGES, *HARDSHIPS)]
        while scheduler.now < max(self.graces * grace_s, plan.calm_at):
            pause_s = random.random() * self.pause_graces * grace_s
            next_s = min((at - scheduler.now for at in returns if at > scheduler.now), default=pause_s)
            await host.runtime.sleep(min(pause_s, next_s + 0.3))
            if next_s < pause_s:
                for key in KEYS:
                    await self.operate(host, key, 0.0)
            else:
                await self.operate(host, random.choice(KEYS), random.random())
        last_ends = max((at for ends in _expiries(host).values() for at in ends), default=0.0)
        await host.runtime.sleep(max(0.0, last_ends + 2 * slack_of(plan) - scheduler.now))
        return True

    async def operate(self, host: Host, key: str, chance: float) -> None:
        now, random, grace_s = host.environment.scheduler.now, host.random, grace_of(host.plan)
        rests = host.environment.files.setdefault("rests", {})
        expiries = _expiries(host).setdefault(key, [])
        if any(abs(at - now) < slack_of(host.plan) + 2 * WITHIN_S for at in expiries):
            return  # clients disagree on whether the value has expired, as their clocks do
        if chance > 0.97:
            await change_nodes(host)
        elif chance < 0.25 or now < rests.get(key, 0.0):
            if chance < 0.25:
                await read(host, key)
        elif chance < 0.45:
            await write(host, key, new_value(host))
        elif chance < 0.55:
            await compare_and_set(host, key)
        elif chance < 0.7:
            host.memory["tokens"] = []  # an old token is refused only until the key's tombstone is purged
            await under_token(host, key)
        else:
            # When a value expires is the one thing that clocks decide, so the checker could not tell with wrong ones.
            may_expire = (
                now < (self.graces - 1) * grace_s and not host.plan.has(WRONG_CLOCK) and not host.plan.has(SETBACK)
            )
            ttl_s = random.choice((0.0, 0.1, 0.3)) * grace_s * may_expire
            rests[key] = now + ttl_s + grace_s * random.choice((0.0, 1.0, 1.0, 1.5)) * random.uniform(1.0, 1.2)
            if ttl_s:
                expiries.append(now + ttl_s)
            await write(host, key, new_value(host) if ttl_s else None, ttl_s)

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [progress.check(events), linearizable.check(by_time([*events, *_expired(events, slack_of(plan))]))]


class StoreDays(StoreHours):
    """Clients with ``keep=False`` live through half a day with the real grace. One repairs at least twice an hour."""

    protocol = "store-days"
    graces_s = (GRACE_MS // 1000,)
    graces = 12
    pause_graces = 0.25
    drift_share = 0.01

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        plan = super().fitted(plan)
        if plan.seed % 4 == 2:
            return plan.but(faults=tuple(sorted((*plan.faults, *_wrong_clocks(plan, cls.graces * grace_of(plan))))))
        if plan.seed % 4:
            return plan
        kind, outages = HARDSHIPS[plan.seed // 4 % len(HARDSHIPS)], (*OUTAGES, BLACKOUT)
        return plan.but(faults=tuple(one._replace(kind=kind) if one.kind in outages else one for one in plan.faults))

    def begin(self, host: Host) -> None:
        host.runtime.spawn(_maintain_rarely(host), "maintainer")


async def _maintain_rarely(host: Host) -> None:
    """Check the nodes once, as each client does. The first machine goes on to do what `holdfast store repair` does."""
    client = client_of(host)
    with contextlib.suppress(HoldfastError):
        await client.maintainer.begin()
    if host.plan.has(NEGLECT):
        await client.sleep(grace_of(host.plan) * StoreDays.graces * 0.75)
    while host.index == 0:
        pause_s = grace_of(host.plan) * host.random.uniform(0.1, 0.4)
        maintainer = StoreMaintainer(client, founds=False)
        try:
            await client.refresh_map()
            await maintainer.round()
            await maintainer.fill_all(FILL_S)
            await maintainer.repair(without=_given_up(host, client.map) if host.plan.seed % 4 == 3 else ())
        except HoldfastError:
            pause_s = FILL_S
        await client.sleep(FILL_S if maintainer.silent and host.random.random() < 0.7 else pause_s)


def _given_up(host: Host, map: StoreMap) -> list[str]:
    """Return the node that is in a long outage of its own, if a purge can leave it out."""
    now, alone = host.environment.scheduler.now, ("long bounce", "long halt", "long part")
    away = ["abcde"[SERVER - one.on] for one in host.plan.faults if one.kind in alone and one.at < now < one.until]
    return [name for name in away if name in map.nodes and not map.moving]


def _wrong_clocks(plan: Plan, lasts_s: float) -> Iterator[Fault]:
    """Yield steps of a minute to three years: of one node's clock, or of all, which clients then follow."""
    random = Random(f"{plan.seed}:clocks")
    for _ in range(6):
        at, by_s = round(random.uniform(0, lasts_s), 6), random.choice((-1, 1)) * round(10 ** random.uniform(1.8, 8))
        for node in random.choice((range(plan.nodes), [random.randrange(plan.nodes)])):
            yield Fault(at, WRONG_CLOCK, SERVER - node, size=by_s)


def grace_of(plan: Plan) -> float:
    """Return the grace of a run, in seconds."""
    return dict(plan.constants).get(GRACE, GRACE_MS) / 1000


def slack_of(plan: Plan) -> float:
    """Return by how many seconds clients may disagree on the time of the nodes."""
    return 4.0 + grace_of(plan) / 200


def _scaled(grace_ms: int) -> Drawn:
    """Return the constants that follow from the grace."""
    return (
        (GRACE, grace_ms),
        ("lua.GRACE_MS", grace_ms),
        ("store.maintenance.diagnosis.REPAIR_MS", grace_ms // 6),
        ("store.maintenance.diagnosis.MOST_OVERDUE_MS", grace_ms // 12),
    )


def _outages(random: Random, nodes: int, grace_s: float, lasts_s: float) -> Iterator[Fault]:
    at = random.uniform(0.1, 0.6) * grace_s
    while at < lasts_s - grace_s:
        for_s = grace_s * random.choice((0.15, 0.3, 0.5, 0.9, 1.5, 2.2)) * random.uniform(0.8, 1.2)
        yield Fault(round(at, 6), random.choice(OUTAGES), SERVER - random.randrange(nodes), round(for_s, 6))
        at += for_s + grace_s * random.uniform(0.6, 1.2)


def _expiries(host: Host) -> dict[str, list[float]]:
    """Return for each key the times at which values of it expire."""
    expiries: dict[str, list[float]] = host.environment.files.setdefault("expiries", {})
    return expiries


def _expired(events: list[Event], slack_s: float) -> Iterator[Event]:
    """Yield the expiry of each value as an operation: it deletes the key if the key still has that value."""
    done = {event["id"] for event in events if event["what"] == "done"}
    for event in events:
        if event["what"] == "call" and "ttl_s" in event:
            at, id = event["at"] + event["ttl_s"], f"{event['id']} expires"
            call = {"op": "cas", "key": event["key"], "expects": event["value"], "value": None}
            yield {"at": at - slack_s, "what": "call", "who": "time", "id": id, **call}
            yield {"at": at + slack_s, "what": "done" if event["id"] in done else "unknown", "who": "time", "id": id}
