"""A workload for group commit: waves of callers submit items to ``batched``, beside plain callers of the same lock.

The callers of a wave differ in their work, so that several batches compete within one client. They wait, time out, are
cancelled, or are refused by ``max_waiters``. A batch increments a fenced counter and an unfenced one. It then returns a
result or an error for each item, raises, or returns too many results. `checks.batches` judges each item.
"""

from collections.abc import Iterator
from functools import partial
from random import Random
from typing import Any, cast

from holdfast import aio
from holdfast.core.claim_state import ClaimState
from holdfast.core.contention.local_queue import NUDGE
from holdfast.errors import AcquireTimeout, HoldfastError, LeaseLost
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import NEVER_S

from ..checks import batches
from ..checks.agreement import Difference, Queues, check_acquired, settle_s
from ..constants import OVERLOAD
from ..host import Exposed, Host, Interrupted
from ..plan import Plan
from ..scheduler import Task
from .application import Application, Attempt, SimulatedClient, count_under
from .locks import read_modify_write

NAME = "x"
ADDRESS = f"lock:{NAME}"

MOST_CALLERS = 10
"""How many callers one wave has at most, on one host."""

FAILURE_CHANCE = 0.15
"""The chance that a function fails for one item, and also that it fails for its whole batch."""

# Each wave draws one of each.
WORKS = (("tea",), ("tea",), ("tea", "rice"), ("tea", "rice", "salt"))
MAX_SIZES = (1, 2, 3, 500, 500)
MAX_WAITERS = (None, None, None, 1, 2, 5)
PLAIN_SHARES = (0.0, 0.2, 0.5)
IMPATIENT_SHARES = (0.0, 0.3, 0.8)
GAPS = (0.0, 0.1, 1.0, 3.0)  # the longest time between two arrivals, in turns of the lock


class SoldOut(Exception):
    """The error of a single item, which is its argument."""


class Batches(Application):
    """Each round is a wave of callers for one lock. Most of them submit an item, and the others hold the lock."""

    protocol = "batches"
    tasks = (1,)
    most_rounds = 2
    ttls_s = (1.0, 3.0, 10.0)
    idles = False
    fits_slow_store = False  # with batches of one, a wave is a rush

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        random = Random(f"{plan.seed}:batches")
        work_s = random.choice((0.01, 0.05, 0.2))
        lasts_s = plan.rounds * plan.hosts * MOST_CALLERS / 3 * (work_s + 8 * plan.base_s)
        faults = [fault._replace(at=round(random.uniform(0, lasts_s), 6)) for fault in plan.faults]
        thresholds = [(key, random.choice(values)) for key, values in OVERLOAD.items()]
        return plan.but(
            work_s=work_s,
            think_s=random.choice((0.0, 0.0, 2.0)),
            keys=1,
            faults=tuple(sorted(faults)),
            constants=(*plan.constants, *thresholds),
        )

    def patience_s(self, plan: Plan) -> float:
        callers = plan.hosts * plan.rounds * MOST_CALLERS
        return super().patience_s(plan) + callers * (2 * plan.work_s + 100 * plan.base_s + self.backend.notice_s)

    def begin(self, host: Host) -> None:
        host.memory["untaken"] = {}
        cast(Any, host.session).release = partial(_release_noting_end, host)

    async def round(self, host: Host) -> bool:
        random = host.random
        runtime = host.runtime
        wave = _Wave(host)
        callers = random.randint(3, MOST_CALLERS)
        for _ in range(callers):
            runtime.spawn(wave.call(), "caller")
            if random.random() < 0.6:
                await runtime.sleep(wave.gap_s * random.random())
        for _ in range(callers):
            await runtime.wait_signal(wave.ends, NEVER_S)
        return True

    def differences(self, host: Host, queues: Queues) -> Iterator[Difference]:
        """Yield the items that wait for a lock without claims. The common comparison sees only claims."""
        if ADDRESS in queues and queues[ADDRESS].claims:
            return
        turn = sum(event["what"] in ("own", "gave_up", "answered") for event in host.environment.events)
        for id in _untaken(host):
            yield Difference("waits for a free lock", ADDRESS, host.name, id, settle_s(host.plan), turn)

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), batches.check(events)]


def _untaken(host: Host) -> dict[str, None]:
    """Return the items whose callers are waiting for a batch to take them."""
    return cast(dict[str, None], host.memory["untaken"])


async def _release_noting_end(host: Host, claim_state: ClaimState) -> None:
    """Do as `Session.release` does, and record when that is over."""
    try:
        await type(host.session).release(host.session, claim_state)
    finally:
        host.note("release_ends", key=ADDRESS, claim=claim_state.claim.id)


def _describe(outcome: object) -> str:
    """Return an item's result or error as the history has it."""
    if isinstance(outcome, SoldOut):
        return repr(outcome)
    return type(outcome).__name__ if isinstance(outcome, BaseException) else str(outcome)


async def _sell(lease: aio.Lease, items: tuple[str, ...], host: Host, work: str) -> list[str | Exception]:
    """Run one batch, and record what its callers should get."""
    claim_state = lease._claim_state
    id = host.new_id()
    for item in items:
        _untaken(host).pop(item, None)
    # Only now is it known that the claim serves a batch. Its token must be above all that were held when it was sent.
    host._record(host.session.first_sent_at[claim_state.claim.id], "ask", key=ADDRESS, id=id, weight=1)
    check_acquired(host, claim_state)
    held = host.own(id, ADDRESS, claim_state, lease)
    host.note("batch", key=ADDRESS, id=id, claim=claim_state.claim.id, work=work, items=list(items))
    try:
        await read_modify_write(host, held)
    finally:
        host.write_lost(held)
    random = host.random
    results = [SoldOut(item) if random.random() < FAILURE_CHANCE else f"receipt {item}" for item in items]
    if random.random() >= FAILURE_CHANCE:
        host.note("batch_ends", id=id, due=dict(zip(items, map(_describe, results), strict=True)))
        return results
    if random.random() < 0.3:
        host.note("batch_ends", id=id, due=dict.fromkeys(items, "Misuse"))
        return [*results, "one too many"]
    host.note("batch_ends", id=id, due=dict.fromkeys(items, "BatchFailed"))
    raise random.choice((SoldOut(items[0]), AcquireTimeout("a wait inside the function has timed out")))


class _Wave:
    """The callers of one round, and the habits that they have in common."""

    def __init__(self, host: Host) -> None:
        random = host.random
        self._host = host
        self._client = SimulatedClient(host)
        self._turn_s = host.plan.work_s + 8 * host.plan.base_s
        self._ttl_s = host.ttl_s()
        self._works = random.choice(WORKS)
        self._max_size = random.choice(MAX_SIZES)
        self._max_waiters = random.choice(MAX_WAITERS)
        self._plain_share = random.choice(PLAIN_SHARES)
        self._impatient_share = random.choice(IMPATIENT_SHARES)
        self.gap_s = self._turn_s * random.choice(GAPS)
        self.ends = host.runtime.mailbox()
        """Gets a signal from each caller that has ended."""

    async def call(self) -> None:
        """Submit an item, or hold the lock."""
        host = self._host
        random = host.random
        scheduler = host.environment.scheduler
        options = {"ttl_s": self._ttl_s, "timeout_s": None, "max_waiters": self._max_waiters}
        if random.random() < self._impatient_share:
            waits_s = self._turn_s * random.choice((0, 1, 3, 10)) * random.random()
            if random.random() < 0.6:
                options["timeout_s"] = waits_s
            else:
                scheduler.at(scheduler.now + waits_s, host.process, self._cancel, scheduler.task)
        await (self._hold(options) if random.random() < self._plain_share else self._submit(options))
        self.ends.post(NUDGE)

    def _cancel(self, task: Task) -> None:
        if task in self._host.exposed:
            task.interrupt(Interrupted())

    async def _hold(self, options: dict[str, Any]) -> None:
        with Attempt(self._host, ADDRESS) as attempt:
            async with self._client.lock(NAME, **options) as lease:
                with attempt.holding(lease) as held:
                    await count_under(self._host, held)

    async def _submit(self, options: dict[str, Any]) -> None:
        host = self._host
        id = host.new_id()
        work = host.random.choice(self._works)
        batched = self._client.batched(NAME, max_size=self._max_size, **options)
        host.note("submits", key=ADDRESS, id=id, work=work, max_size=self._max_size, timeout_s=options["timeout_s"])
        _untaken(host)[id] = None
        outcome: object
        try:
            with Exposed(host):
                outcome = await batched.call(_sell, id, host, work)
        except (HoldfastError, SoldOut, Interrupted) as error:
            outcome = error
        _untaken(host).pop(id, None)
        saved = {"result": _describe(outcome.result)} if isinstance(outcome, LeaseLost) and outcome.has_result else {}
        host.note("answered", id=id, outcome=_describe(outcome), **saved)
