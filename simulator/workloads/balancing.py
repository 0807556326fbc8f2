"""A workload for members of partitions that have wishes: weights, zones, loads, and partitions that they decline."""

import contextlib
from collections.abc import Iterator, Sequence

from holdfast.aio.partitions import PartitionLease, Partitions, Share
from holdfast.contract import Capabilities
from holdfast.core.groups.watch import LOOK_S
from holdfast.core.partitions import balance, intervals, loads, preferences
from holdfast.core.partitions.assignment import Assignment
from holdfast.errors import HoldfastError
from holdfast.lab.checkers import Verdict, owners
from holdfast.lab.history import Event
from holdfast.model import Signal

from ..host import Host
from ..plan import Plan
from .application import Application, Call, SimulatedClient

KEY = "partitions:x"
STEPS, STEP_S = 4, 0.5
DECLINED_S = 2.0


def _count(plan: Plan) -> int:
    return 1 + plan.seed * 7 % 10


def _load(plan: Plan, partition: int) -> float | None:
    """Return the load that each owner reports for a partition. A third of the runs have loads."""
    return None if plan.seed % 3 else (0.0, 1.0, 1.0, 2.0, 5.0, 30.0, None)[(plan.seed + partition * partition) % 7]


def _has_releases(plan: Plan) -> bool:
    """Return whether members release partitions by hand. Few runs have that, since it declines them for a minute."""
    return plan.seed % 4 == 1


def _partitions(host: Host) -> Partitions:
    return SimulatedClient(host).partitions("x", _count(host.plan), host.plan.ttl_s)


class _Ownership:
    """Records that a host owns a partition until the lease ends, which may be by force."""

    def __init__(self, host: Host, lease: PartitionLease) -> None:
        claim_state, id = lease._claim_state, host.new_id()
        host.note("ask", key=claim_state.turnstile.address, id=id)
        self._host, self._held = host, host.own(id, claim_state.turnstile.address, claim_state, lease)
        claim_state.watchers.append(self)

    def post(self, signal: Signal) -> None:
        if self._held.claim_state.ended:
            self.end()

    def end(self) -> None:
        self._host.write_lost(self._held)


class Member:
    """A member of the partitions, and what it knows of its own wishes."""

    share: Share

    def __init__(self, host: Host) -> None:
        self.host = host
        self._ownerships: dict[int, _Ownership] = {}
        self.weights = {host.random.choice((1, 1, 2, 5))}
        """The weight that it last asked for. While that is not confirmed, the ones before it as well."""
        self.declined: dict[int, float] = {}
        """When it began to decline each partition for good, if that was confirmed."""
        self.may_decline: set[int] = set()
        """The partitions that it may still refuse at the end of the run."""

    async def join(self) -> None:
        host, random = self.host, self.host.random
        name = host.name if host.plan.tasks == 1 and random.random() < 0.5 else None
        self.share = await _partitions(host).join(
            on_assigned=self._assigned, on_revoked=random.choice((self._revoked, None)), name=name,
            weight=min(self.weights), zone=random.choice(("", "east", "west")),
            grace_s=host.plan.ttl_s if name else 0.0, revoke_timeout_s=host.plan.ttl_s,
        )  # fmt: skip

    def _assigned(self, partition: int, lease: PartitionLease) -> None:
        if lease.remaining_s > 0:  # `is_held` is False for a partition that is revoked, but still owned
            self._ownerships[partition] = _Ownership(self.host, lease)
            if (load := _load(self.host.plan, partition)) is not None:
                lease.report_load(load)

    async def _revoked(self, partition: int) -> None:
        """Finish the work on a partition. Some callbacks fail, and some hang."""
        host, chance = self.host, self.host.random.random()
        if chance < 0.05:
            raise RuntimeError("the application's callback has a bug")
        await host.runtime.sleep(1e6 if chance < 0.1 else host.plan.ttl_s * chance / 10)

    async def act(self) -> None:
        """Wait for a while or for a change of the share, and then state a wish."""
        host, random = self.host, self.host.random
        await self.share.wait_change(STEP_S)
        owned = dict(self.share.owned)
        wish = random.choice(("work", "work", "weight", "decline", "decline for a while", "release", "rebalance"))
        if wish == "release" and not _has_releases(host.plan):
            wish = "work"
        if wish == "work" or (not owned and wish not in ("weight", "rebalance")):
            await host.runtime.sleep(STEP_S)
            return
        partition = random.choice(sorted(owned)) if owned else -1
        with Call(host, wish, KEY, member=self.share.member_id, partition=partition):
            match wish:
                case "weight":
                    self.weights.add(weight := random.randint(1, 4))
                    await self.share.change_weight(weight)
                    self.weights = {weight}
                case "decline":
                    began = host.environment.scheduler.now
                    self.may_decline.add(partition)
                    await owned[partition].decline(why="it cannot")
                    self.declined[partition] = began
                case "decline for a while":
                    self.declined.pop(partition, None)
                    await owned[partition].decline(DECLINED_S)
                case "release":
                    self.declined.pop(partition, None)
                    if partition in self._ownerships:
                        self._ownerships[partition].end()
                    await owned[partition].release()
                case _:
                    try:
                        await _partitions(host).rebalance()
                    finally:
                        host.environment.files["rebalanced"] = host.environment.scheduler.now


class Balancing(Application):
    """Members join, state their wishes, and mostly stay. In the end the shares must follow all wishes that still hold.

    The first host also follows the members and the owners, as ``holdfast status`` does.
    """

    protocol = "balancing"
    records_asks = False
    tasks = (1, 1, 2)
    most_rounds = 1
    ttls_s = (10.0,)  # the run must outlast several reports of loads, which would take many renewals of shorter leases
    round_s = STEPS * STEP_S
    idles = False
    closes = 0.1

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.groups and engine.cells

    def rest_s(self, plan: Plan) -> float:
        """Allow for the reports of loads, which are rarer in a large group."""
        reports_s = (loads.CHECKS + 2) * intervals.report_s(plan.hosts * plan.tasks) if plan.seed % 3 == 0 else 0.0
        return 2 * LOOK_S + (preferences.RELEASED_S if _has_releases(plan) else DECLINED_S) + 3 * plan.ttl_s + reports_s

    def begin(self, host: Host) -> None:
        if not host.index:
            host.runtime.spawn(self._observe(host), "observe")

    async def _observe(self, host: Host) -> None:
        partitions = _partitions(host)
        while not host.session.lifecycle.closing:
            await host.runtime.sleep(LOOK_S)
            with contextlib.suppress(HoldfastError):
                host.memory["seen"] = (
                    await partitions.members(),
                    await partitions.owners(),
                    await partitions.assignment(),
                )

    async def round(self, host: Host) -> bool:
        member = Member(host)
        with Call(host, "join", KEY) as call:
            await member.join()
        if call.error:
            return False
        for _ in range(STEPS):
            await member.act()
        if host.random.random() < 0.7:
            host.memory.setdefault("stays", []).append(member)
        else:
            with Call(host, "leave", KEY):
                await member.share.leave()
        return True

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), owners.check(events)]

    def check_final_state(self, hosts: Sequence[Host]) -> list[Verdict]:
        verdict = Verdict("balanced")
        live = [host for host in hosts if host.process is not None and not host.session.lifecycle.closing]
        members: list[Member] = [member for host in live for member in host.memory.get("stays", ())]
        if members:
            stored = hosts[0].backend.cell(KEY)
            assignment = Assignment.load(stored) if stored else Assignment.new(_count(hosts[0].plan))
            verdict.checked += len(members)
            for kind, text in [*_broken_wishes(members, assignment), *_uneven(members, assignment)]:
                verdict.add(kind, text)
            if hosts[0] in live and not _is_seen(hosts[0], members, assignment):
                verdict.add("unseen", "the observer does not see the final members, owners and assignment")
        return [*super().check_final_state(hosts), verdict]


def _weight(member: Member, assignment: Assignment) -> int:
    id = member.share.member_id
    return assignment.preference(id).weight or next((one.weight for one in assignment.workers if one.id == id), 0)


def _broken_wishes(members: list[Member], assignment: Assignment) -> Iterator[tuple[str, str]]:
    """Yield where the stored assignment differs from what the members own, or from what they asked for."""
    rebalanced_at = members[0].host.environment.files.get("rebalanced", -1.0)
    for member in members:
        id, owned = member.share.member_id, set(member.share.owned)
        declined = set(assignment.preference(id).declined)
        if owned != assignment.of(id):
            yield "unsettled", f"{id} owns {sorted(owned)}, but {sorted(assignment.of(id))} are assigned to it"
        if (weight := _weight(member, assignment)) not in member.weights:
            yield "weight", f"{id} has the weight {weight}, but asked for {sorted(member.weights)}"
        if forced := owned & {partition for partition, at in member.declined.items() if at > rebalanced_at}:
            yield "forced", f"{id} owns {sorted(forced)}, which it declined"
        if declined - member.may_decline:
            yield "still declined", f"{id} still refuses {sorted(declined - member.may_decline)}"
    for partition in range(len(assignment.places)):
        willing = [one for one in members if partition not in assignment.preference(one.share.member_id).declined]
        if willing and not any(partition in one.share.owned for one in members):
            yield "ownerless", f"partition {partition} has no owner, though {willing[0].share.member_id} would take it"


def _uneven(members: list[Member], assignment: Assignment) -> Iterator[tuple[str, str]]:
    """Yield the members whose shares do not follow their weights. Refusals can make any share uneven."""
    plan, weights = members[0].host.plan, {member: _weight(member, assignment) or 1 for member in members}
    for partition in (partition for member in members for partition in member.share.owned):
        if (stored := assignment.load_of(partition)) != _load(plan, partition):
            yield "load", f"partition {partition} has the stored load {stored}, not {_load(plan, partition)}"
    if assignment.declined():
        return
    if not any(assignment.loads):
        for member, weight in weights.items():
            due, has = len(assignment.places) * weight / sum(weights.values()), len(member.share.owned)
            if abs(has - due) >= 1:
                yield "unshared", f"{member.share.member_id} has {has} partitions, but {due:.1f} are its due"
        return
    sizes = balance.counted(assignment.loads)
    shares = {member: [sizes[partition] for partition in member.share.owned] for member in members}
    for giver, share in shares.items():
        if share and max(share) * balance.NEARLY_ALONE < sum(share):
            best = min((sum(shares[taker]) + min(share)) / weight for taker, weight in weights.items())
            if sum(share) / weights[giver] > best * balance.UNEVEN * 1.001:
                yield "overloaded", f"{giver.share.member_id} keeps the loads {share}, though another has room"


def _is_seen(observer: Host, members: list[Member], assignment: Assignment) -> bool:
    listed, owned_by, assigned = observer.memory.get("seen", ([], {}, None))
    return (
        {one.id: one.weight for one in listed} == {one.share.member_id: _weight(one, assignment) for one in members}
        and owned_by == {partition: one.host.name for one in members for partition in one.share.owned}
        and assigned is not None
        and sorted(map(sorted, assigned.by_name().values())) == sorted(sorted(one.share.owned) for one in members)
    )
