"""A workload of programs as the manual shows them. They run through all faults, and must then work again.

A program handles only the errors that the manual handles. It never rejoins or reopens to get out of trouble, since
that would hide a client that is stuck.
"""

from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from holdfast.aio.election import Leadership
from holdfast.aio.partitions import PartitionLease, Share
from holdfast.contract import Capabilities
from holdfast.core.partitions import readers
from holdfast.errors import AcquireTimeout, HoldfastError, LeaseLost, OutcomeUnknown, StaleToken, Unavailable
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

from ..checks import resumes
from ..host import Host
from ..plan import Plan
from .application import Application, SimulatedClient, expect

PARTITIONS = 3

STEPS = 4
"""How many steps of work a program does in one TTL."""

LOSSES = (LeaseLost, StaleToken)
OUTAGES = (Unavailable, OutcomeUnknown)


class Service:
    """One process, with the programs that it can run."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._client = SimulatedClient(host)
        self._ttl_s = host.plan.ttl_s
        self._step_s = host.plan.ttl_s / STEPS

    # -- programs that write under one long lease

    async def partition_steps(self) -> None:
        """Have `Share.run` call a step for each partition: the first example of ``docs/partitions.md``."""

        async def step(lease: PartitionLease) -> bool:
            await self._host.runtime.sleep(self._step_s / PARTITIONS)
            await self._process_batch(lease)
            return True

        async def stop() -> None:
            while self._is_running():
                await self._host.runtime.sleep(self._step_s)
            share.stop()

        async with await self._join() as share:
            self._host.runtime.spawn(stop(), "stop")
            await share.run(step)

    async def partition_tasks(self) -> None:
        """Run a task for each partition, which callbacks start and stop."""
        working: set[int] = set()

        async def work(lease: PartitionLease) -> None:
            while lease.is_held and self._is_running():
                with suppress(*LOSSES, *OUTAGES):
                    await self._process_batch(lease)
                await lease.wait_lost(self._step_s)
            working.discard(lease.partition)

        def start(partition: int, lease: PartitionLease) -> None:
            working.add(partition)
            self._host.runtime.spawn(work(lease), "partition")

        async def stop(partition: int) -> None:
            while partition in working:
                await self._host.runtime.sleep(self._step_s / 4)

        async with await self._join(start, stop):
            while self._is_running():
                await self._host.runtime.sleep(self._ttl_s)

    async def partition_loop(self) -> None:
        """Loop over `Share.owned`, or over a copy of it. Join anew now and then, so that partitions keep moving."""
        random = self._host.random
        while self._is_running():
            leave_at = self._host.runtime.now() + self._ttl_s * random.uniform(2, 6)
            async with await self._join() as share:
                while self._is_running() and self._host.runtime.now() < leave_at:
                    began_at = self._host.runtime.now()
                    for lease in random.choice((iter, list))(share.owned.values()):
                        await self._process_kept(lease, began_at)
                    if random.random() < 0.5:
                        await share.wait_change(self._step_s)
                    await self._host.runtime.sleep(self._step_s / PARTITIONS)

    async def _process_kept(self, lease: PartitionLease, round_began_at: float) -> None:
        """Process a batch, and check that its partition was not released before the limit for readers."""
        await self._host.runtime.sleep(self._step_s / PARTITIONS)
        with suppress(*LOSSES, *OUTAGES):
            await self._process_batch(lease)
        is_released = lease._claim_state.ended == "released"
        is_overdue = self._host.runtime.now() >= round_began_at + readers.KEEP_S
        expect(self._host, not is_released or is_overdue, "a partition stays during its batch")

    async def leader_with_cell(self) -> None:
        """Write a cell in a leader's job: the example of ``election.run`` in ``docs/election.md``."""

        async def schedule(leadership: Leadership) -> None:
            progress = await self._client.cell("progress").open(leadership)
            while self._is_running() and not await leadership.wait_lost(self._step_s):
                await progress.put(b"tick")
                self._note_advance("election:x")

        await self._lead(schedule)

    async def leader_with_payload(self) -> None:
        """Publish a payload in a leader's job. The election keeps it in a cell of its own."""

        async def publish(leadership: Leadership) -> None:
            while self._is_running() and not await leadership.wait_lost(self._step_s):
                await leadership.update(b"tick")
                self._note_advance("election:x")

        await self._lead(publish)

    async def long_lock(self) -> None:
        """Write a cell for as long as a lock is held, and then wait for the lock again."""

        async def hold() -> None:
            async with self._client.lock("x", ttl_s=self._ttl_s) as lease:
                offset = await self._client.cell("offset").open(lease)
                while self._is_running() and not await lease.wait_lost(self._step_s):
                    await offset.put(_incremented(offset.value))
                    self._note_advance("lock:x")

        await self._repeat("lock:x", hold)

    # -- programs in which each host has to be served

    async def counter(self) -> None:
        """Count in a cell, under a lock for each count: the example of ``docs/fencing.md``."""

        async def count() -> None:
            async with self._client.lock("y", ttl_s=self._ttl_s) as lease:
                cell = await self._client.cell("count").open(lease)
                await cell.put(_incremented(cell.value))
                self._note_advance(self._host.name)

        await self._repeat(self._host.name, count)

    async def semaphore(self) -> None:
        """Take one of two permits for each step."""

        async def use() -> None:
            async with self._client.semaphore("y", 2, ttl_s=self._ttl_s):
                self._note_advance(self._host.name)

        await self._repeat(self._host.name, use)

    async def rate_limit(self) -> None:
        """Wait for a rate limit before each step."""
        limit = self._client.rate_limit("y", self._host.plan.hosts, self._ttl_s)

        async def call() -> None:
            await limit.wait()
            self._note_advance(self._host.name)

        await self._repeat(self._host.name, call)

    async def discovery(self) -> None:
        """Join a group once, and list its members. A step succeeds if all hosts are listed."""
        group = self._client.group("y")

        async def list_members() -> None:
            names = {member.payload for member in await group.members()}
            if len(names) == self._host.plan.hosts:
                self._note_advance(self._host.name)

        async with await self._start(partial(group.join, self._host.name.encode(), self._ttl_s)):
            await self._repeat(self._host.name, list_members)

    # -- their steps

    async def _lead(self, job: Callable[[Leadership], Awaitable[None]]) -> None:
        """Do as ``election.run`` does, without its cleanup after a cancellation, which needs a real event loop."""
        await self._client.election("x", self._ttl_s)._leader_job(job).run()

    async def _join(
        self,
        on_assigned: Callable[[int, PartitionLease], object] | None = None,
        on_revoked: Callable[[int], object] | None = None,
    ) -> Share:
        partitions = self._client.partitions("x", PARTITIONS, self._ttl_s)
        return await self._start(partial(partitions.join, on_assigned=on_assigned, on_revoked=on_revoked))

    async def _start[T](self, join: Callable[[], Awaitable[T]]) -> T:
        """Repeat a program's first call through an outage, as a supervisor would restart the program."""
        while True:
            try:
                return await join()
            except (*OUTAGES, LeaseLost):
                await self._host.runtime.sleep(self._step_s)

    async def _process_batch(self, lease: PartitionLease) -> None:
        piece = f"partition:x/{lease.partition}"
        try:
            await lease.save(_incremented(await lease.load()))
        except (*LOSSES, *OUTAGES) as error:
            self._note_setback(piece, error)
            raise
        self._note_advance(piece)

    async def _repeat(self, piece: str, step: Callable[[], Awaitable[None]]) -> None:
        while self._is_running():
            try:
                await step()
            except (*LOSSES, *OUTAGES, AcquireTimeout) as error:
                self._note_setback(piece, error)
            await self._host.runtime.sleep(2 * self._step_s)

    def _is_running(self) -> bool:
        return self._host.environment.scheduler.now < resumes.watched_until(self._host.plan)

    def _note_advance(self, piece: str) -> None:
        self._host.note("advanced", work=piece)

    def _note_setback(self, piece: str, error: HoldfastError) -> None:
        self._host.note("setback", work=piece, error=repr(error))


def _incremented(value: bytes | None) -> bytes:
    return b"%d" % (int(value or b"0") + 1)


type Program = Callable[[Service], Awaitable[None]]


class Writer(NamedTuple):
    """A program that writes under a long lease, and the pieces of work that the hosts share in it."""

    program: Program
    pieces: tuple[str, ...]


_CHECKPOINTS = tuple(f"partition:x/{partition}" for partition in range(PARTITIONS))

WRITERS = (
    Writer(Service.partition_steps, _CHECKPOINTS),
    Writer(Service.partition_tasks, _CHECKPOINTS),
    Writer(Service.leader_with_cell, ("election:x",)),
    Writer(Service.leader_with_payload, ("election:x",)),
    Writer(Service.long_lock, ("lock:x",)),
)

CALLERS: tuple[Program, ...] = (Service.counter, Service.semaphore, Service.rate_limit, Service.discovery)
"""The programs in which each host is a piece of work. Twenty seeds in a row pair each with each of `WRITERS`."""


def writer_of(plan: Plan) -> Writer:
    """Return the program under a long lease that the hosts of a run share."""
    return WRITERS[plan.seed % len(WRITERS)]


class Services(Application):
    """Each host runs one of `WRITERS` and one of `CALLERS`, until well after the last fault."""

    protocol = "services"
    allows_rollbacks = True
    tasks = (1,)
    most_rounds = 1
    ttls_s = (3.0, 10.0)
    work_shares = (0.4, 1.0)
    round_s = 5.0
    idles = False
    fits_slow_store = False  # the programs together write more than three times a second
    closes = 0.0  # the second program may still be in its last step

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.groups and engine.cells

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        return plan.but(think_s=0.0)

    def patience_s(self, plan: Plan) -> float:
        return super().patience_s(plan) + resumes.watched_until(plan) - plan.calm_at

    def writer(self, plan: Plan) -> Writer:
        return writer_of(plan)

    def begin(self, host: Host) -> None:
        host.runtime.spawn(_run(host, CALLERS[host.plan.seed % len(CALLERS)]), "caller")

    async def round(self, host: Host) -> bool:
        await _run(host, self.writer(host.plan).program)
        return True

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        pieces = [*self.writer(plan).pieces, *(f"h{index}" for index in range(plan.hosts))]
        return [*super().judge(plan, events), resumes.check(plan, events, pieces)]


class PartitionLoops(Services):
    """The same, with a loop over `Share.owned` as the writer."""

    protocol = "partition-loops"

    def writer(self, plan: Plan) -> Writer:
        return Writer(Service.partition_loop, _CHECKPOINTS)


async def _run(host: Host, program: Program) -> None:
    """Run a program. An error that ends it is a violation, even if other hosts take over its work."""
    try:
        await program(Service(host))
    except HoldfastError as error:
        expect(host, False, "a program of the manual outlives each fault", error=repr(error))
