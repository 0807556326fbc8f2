"""A simulated workload in which a group of clients divides a set of partitions among its members.

Each partition has a stored counter. The partition's current owner increments it to simulate saving progress.
"""

from collections.abc import Sequence

from holdfast.contract import Capabilities
from holdfast.core.claim_state import ClaimState
from holdfast.core.groups.watch import LOOK_S
from holdfast.core.locks.lease import LeaseBase
from holdfast.core.partitions.assignment import Assignment
from holdfast.core.partitions.intervals import RANK_S, RANKS
from holdfast.core.partitions.membership import member_info, member_turnstile
from holdfast.core.partitions.share import ShareBase
from holdfast.engines.memory import CAPABILITIES
from holdfast.errors import HoldfastError, Misuse
from holdfast.lab.checkers import Verdict, owners
from holdfast.lab.history import Event
from holdfast.model import Turnstile

from ..host import Exposed, Held, Host, Interrupted
from ..plan import Plan
from . import graces
from .application import check_promises, expect
from .base import Workload
from .locks import read_modify_write

LEAST_STAY_S = 0.5
"""The minimum time in seconds that a simulated client stays in the group that shares the partitions.

A client that left sooner would rarely be assigned any partition.
"""

MOST_COUNT = 12

REQUESTS_AT_ONCE = "engines.document.links.AT_ONCE"
"""The constant that limits how many renewals of one batch a document store gets in parallel."""

ROUND_TRIP = 4
"""About how long a request and its reply take on average, as a multiple of the least delay."""


def group(plan: Plan) -> Turnstile:
    """Return the identifier of the group whose members share the partitions in this simulated run.

    Its ``capacity`` field holds the number of partitions, which depends on the run's random seed.
    """
    return member_turnstile(CAPABILITIES, "x", 1 + plan.seed % MOST_COUNT, plan.ttl_s)


class Member:
    """A simulated member of a group that divides partitions of work among its members.

    It tracks which partitions it owns. It learns of changes either through callbacks or from a stream of events.
    """

    def __init__(self, host: Host) -> None:
        plan, random = host.plan, host.random.random
        self._host = host
        self._held: dict[int, Held] = {}
        self._busy: set[int] = set()
        self._started: set[int] = set()  # the partitions that it was told to start on, and not yet to stop
        self._assigned_until: dict[int, float] = {}  # when it last finished handling the gain of each partition
        # Once true, the member starts no work on newly assigned partitions. Running work would delay handing them over.
        self.rests = False
        self._streams = random() < 0.5
        self.is_named = plan.tasks == 1 and random() < 0.5
        grace_s = plan.ttl_s * random() if self.is_named else 0.0
        self.share = ShareBase[LeaseBase](
            host.session, group(plan), plan.ttl_s,
            member_info(host.name if self.is_named else None, 1, "", grace_s, b""), self._own,
            None if self._streams else self._assigned, None if self._streams else self._revoked,
        )  # fmt: skip

    async def join(self) -> None:
        """Join the group of clients that share the partitions."""
        await self.share.start()
        if self._streams:
            self.share.start_stream()
            self._host.runtime.spawn(self._read(), "stream")

    def _own(self, _: object, partition: int, claim_state: ClaimState) -> LeaseBase:
        """Record that this member owns a partition, and return its lease."""
        host, key, id = self._host, claim_state.turnstile.address, self._host.new_id()
        host.note("ask", key=key, id=id)
        lease = LeaseBase(host.session, claim_state)
        self._held[partition] = held = host.own(id, key, claim_state, lease)
        claim_state.on_lost.append(lambda: self._lost(partition, held))
        return lease

    def _lost(self, partition: int, held: Held) -> None:
        """Check what the share shows of a lost lease. Record its end if the member has not heard of its beginning."""
        expect(self._host, self.share.owned.get(partition) is not held.lease, "a lost partition is not listed as owned")
        if partition not in self._started and self._held.get(partition) is held:
            self._host.write_lost(self._held.pop(partition))

    async def _assigned(self, partition: int, _: LeaseBase) -> None:
        """Handle the assignment of a partition to this member. In half of the cases, simulate
        some work on it right away.
        """
        expect(self._host, partition not in self._started, "a partition is revoked before it is assigned again")
        self._started.add(partition)
        if not self.rests and self._host.random.random() < 0.5:
            await self._save(partition)
        self._assigned_until[partition] = self._host.environment.scheduler.now

    def _revoked(self, partition: int) -> None:
        """Record in the run's event log that this member gives up a partition. This is called just
        before its lease is released.
        """
        expect(self._host, partition in self._started, "only an assigned partition is revoked")
        self._started.discard(partition)
        if (held := self._held.pop(partition, None)) is not None:
            # A callback waits for that of its own partition, and an event for the reader of all.
            handled = [at for other, at in self._assigned_until.items() if self._streams or other == partition]
            self._host.write_told(held, "REVOKED" if self._streams else "on_revoked", ready_at=max(handled, default=0))
            self._host.write_lost(held)

    async def _read(self) -> None:
        """Read this member's event stream until it ends, and handle each partition that is assigned or revoked."""
        while (event := await self.share.read(None)) is not None:
            if event.kind == "REVOKED":
                self._revoked(event.partition)
            else:
                await self._assigned(event.partition, event.lease)

    async def use(self, stay_s: float) -> None:
        """Simulate work for ``stay_s`` seconds. At random intervals, pick a partition that this member owns
        and increment its counter.
        """
        runtime, random = self._host.runtime, self._host.random.random
        until = runtime.now() + stay_s
        while runtime.now() < until:
            await runtime.sleep(stay_s / 4 * random())
            if idle := sorted(self._held.keys() - self._busy):
                await self._save(idle[int(random() * len(idle))])

    async def _save(self, partition: int) -> None:
        """Simulate saving progress by incrementing a partition's counter. Do nothing if another
        task is already doing that.
        """
        held = self._held.get(partition)
        if held is not None and partition not in self._busy:
            self._busy.add(partition)
            try:
                await read_modify_write(self._host, held)
            except Misuse:
                if not self._host.session.lifecycle.closing:  # a callback may still run when its host closes the client
                    raise
            finally:
                self._busy.discard(partition)


class Partitions(Workload):
    """A simulated workload in which clients join a group, work on the partitions assigned to them, and leave again.

    Some clients remain in the group until the run ends.
    """

    protocol = "partitions"
    records_asks = False
    idles = False  # members that stay would renew their leases through all those hours
    fair = False
    tasks = (1, 1, 1, 2)
    most_rounds = 2
    ttls_s = (1.0, 1.0, 3.0)
    round_s = LEAST_STAY_S
    settle_s = LOOK_S + RANKS * RANK_S + 2.0

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.groups

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Keep the default of `REQUESTS_AT_ONCE` if the drawn value could not renew a member's claims in time."""
        constants = dict(plan.constants)
        if REQUESTS_AT_ONCE in constants:
            claims = 1 + group(plan).capacity  # a member that is alone has all partitions, and its own claim
            batch_s = claims / constants[REQUESTS_AT_ONCE] * ROUND_TRIP * plan.base_s
            if batch_s > plan.ttl_s / 3:
                del constants[REQUESTS_AT_ONCE]
        return plan.but(constants=tuple(constants.items()))

    async def round(self, host: Host) -> bool:
        plan, random = host.plan, host.random.random
        member, id, key = Member(host), host.new_id(), group(plan).address
        host.note("call", id=id, op="join", key=key)
        try:
            with Exposed(host):
                await member.join()
        except HoldfastError, Interrupted:
            host.note("failed", id=id)
            return False
        host.note("done", id=id)
        member_id = member.share.member_id
        grace: graces.Grace | None = host.memory.pop("grace", None)
        is_in_time = grace is not None and host.environment.scheduler.now < grace.until
        await member.use(LEAST_STAY_S + 3 * plan.work_s * random())
        if grace and is_in_time and member.is_named:
            graces.note_return(host, key, member_id, grace)
        if host.rounds_left <= plan.tasks and random() < 0.5:
            member.rests = True
            host.memory.setdefault("stays", []).append(member)
            return True
        host.memory["grace"] = graces.begun(host, key, member.share.member_id)
        id = host.new_id()
        host.note("call", id=id, op="leave", key=key)
        try:
            with Exposed(host):
                await member.share.leave()
        except Interrupted:
            host.note("unknown", id=id)  # The client finishes leaving in the background.
        else:
            host.note("done", id=id)
        return True

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), owners.check(events), graces.check(plan, events), check_promises(events)]

    def check_final_state(self, hosts: Sequence[Host]) -> list[Verdict]:
        """Check that, once the simulated run is over, all partitions are divided evenly among the
        group's remaining members.
        """
        verdict = Verdict("settled")
        stay: dict[str, Member] = {}
        for host in hosts:
            if host.process is not None and not host.session.lifecycle.closing:
                stay |= {member.share.member_id: member for member in host.memory.get("stays", ())}
        if not stay:
            return [verdict]
        turnstile = group(hosts[0].plan)
        stored = hosts[0].backend.cell(turnstile.address)
        assigned = Assignment.load(stored) if stored else Assignment.new(turnstile.capacity)
        sizes = [len(assigned.of(id)) for id in stay]
        verdict.checked += 1
        if sum(sizes) != turnstile.capacity or max(sizes) - min(sizes) > 1:
            verdict.add("unshared", f"the shares of {turnstile.capacity} partitions are {sizes}")
        for id, member in stay.items():
            verdict.checked += 1
            if (owned := set(member.share.owned)) != (due := assigned.of(id)):
                verdict.add("unsettled", f"{id} owns {sorted(owned)}, but {sorted(due)} are assigned to it")
        return [verdict]
