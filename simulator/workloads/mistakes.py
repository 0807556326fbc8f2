"""A workload for programs that make mistakes. Each must be refused with a clear error, and must do no harm."""

import contextlib
import inspect
from collections.abc import Callable, Generator
from typing import Any

from holdfast import aio
from holdfast.contract import Capabilities
from holdfast.errors import LeaseLost, Misuse, NoResult

from ..clocks import DRIFT
from ..host import Host
from ..plan import Plan
from .application import Application, Attempt, Call, SimulatedClient, count_under, expect
from .once import keep_s
from .rate_limits import RateLimit


async def _bill(order: object = None, **more: object) -> None:
    """Stand for a function that a lock decorates."""


BAD_ARGUMENTS: dict[str, Callable[[Any], object]] = {
    "use ttl_s": lambda hf: hf.lock("x", expire=10),
    "unexpected option 'fair'": lambda hf: hf.lock("x", fair=True),
    "use try_acquire()": lambda hf: hf.lock("x").acquire(blocking=False),
    "ttl_s must be": lambda hf: hf.lock("x", ttl_s=[10]),
    "timeout_s must be": lambda hf: hf.lock("x").acquire(-1),
    "max_hold_s must be": lambda hf: hf.lock("x", max_hold_s=0),
    "on_busy must be": lambda hf: hf.lock("x", on_busy="fail"),
    "strategy must be": lambda hf: hf.lock("x", strategy="spin"),
    "batch_s=1 is not allowed": lambda hf: hf.lock("x", batch_s=1),
    "payload must be bytes": lambda hf: hf.lock("x", payload="text"),
    "payload must be at most": lambda hf: hf.election("x").campaign(bytes(5000)),
    "on_unsure must be 'stop'": lambda hf: hf.election("x", on_unsure="raise"),
    "sticky is for lock() only": lambda hf: hf.rwlock("x", sticky=True),
    "permits must be": lambda hf: hf.semaphore("x", 0),
    "weight must be a whole number from 1 to permits": lambda hf: hf.semaphore("x", 2, 3),
    "takes a list of names": lambda hf: hf.locks("xy"),
    "is for lock(), not for locks()": lambda hf: hf.locks(["x"], reentrant=True),
    "calls must be": lambda hf: hf.rate_limit("x", 0),
    "parties must be": lambda hf: hf.latch("x", 0),
    "the period must be": lambda hf: hf.once_per("x", 0),
    "the slack must be": lambda hf: hf.once_per("x", 60, slack_s=31),
    "unknown time zone": lambda hf: hf.once_per("x", 60, tz="Europe/Atlantis"),
    "count must be": lambda hf: hf.partitions("x", 0),
    "grace_s needs name=": lambda hf: hf.partitions("x", 2).join(grace_s=5),
    "takes the text that Lease.detach() returned": lambda hf: hf.attach("lock:x"),
    "are not valid": lambda hf: hf.lock("{order")(_bill),
    "is not a parameter of": lambda hf: hf.lock("{0}")(_bill),
    "without an argument for the placeholder": lambda hf: hf.lock("{customer}")(_bill)(),
    "cannot be filled from the arguments": lambda hf: hf.lock("{order.id}")(_bill)(order=7),
    "does not hold lock:w": lambda hf: hf.lock("w").release(),
}
"""Calls that need no engine to be refused, by what their errors must say."""


class Mistakes(Application):
    """In each round a task makes the mistakes of one method of `_Program`."""

    protocol = "mistakes"
    idles = False

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.cells and engine.groups and RateLimit.runs_on(engine)

    def rest_s(self, plan: Plan) -> float:
        return super().rest_s(plan) + 1.02 * keep_s(plan)

    async def round(self, host: Host) -> bool:
        program = _Program(host)
        if host.random.random() < 0.5:
            with Attempt(host, "lock:x") as attempt:
                await program.holder(attempt)
            return attempt.acquired
        with Call(host, "mistake", program.name):
            await host.random.choice((program.wrong_lock, program.no_json, program.second_member))()
        return True


class _Program:
    """A program with mistakes. Only it uses the locks and cells that are called ``name``."""

    def __init__(self, host: Host) -> None:
        self._host, self._hf, self._ttl_s = host, SimulatedClient(host), host.ttl_s()
        self.name = host.new_id()

    @contextlib.contextmanager
    def _refused(self, words: str, kind: type[Exception] | tuple[type[Exception], ...] = Misuse) -> Generator[None]:
        try:
            yield
        except kind as error:
            expect(self._host, words in str(error), "a refusal says what is wrong", words=words, error=repr(error))
        else:
            expect(self._host, False, "a mistake is refused", words=words)

    def _lock(self, name: str) -> aio.Lock:
        return self._hf.lock(name, ttl_s=self._ttl_s)

    async def holder(self, attempt: Attempt) -> None:
        """Make bad calls while holding a lock and its cell. Both must be as they were afterwards."""
        host, hf = self._host, self._hf
        async with self._lock("x") as lease:
            with attempt.holding(lease) as held:
                cell = await hf.cell("x").open(lease)
                await self._pass_bad_arguments(lease, cell)
                await count_under(host, held)
                version = cell.version
                await cell.put(self.name.encode())
                expect(host, cell.version == version + 1, "a refused write is not sent with the next one")
                expect(host, not await cell.entries(), "a refused write stores nothing")
        with self._refused("was released before", LeaseLost):
            await hf.cell("x").open(lease)

    async def _pass_bad_arguments(self, lease: aio.Lease, cell: Any) -> None:
        host, hf = self._host, self._hf
        calls: dict[str, Callable[[Any], object]] = {
            **BAD_ARGUMENTS,
            "extend() takes": lambda _: lease.extend(-1),
            "is not a lease": lambda hf: hf.cell("x").open(hf.lock("x")),
            "must be bytes, not str": lambda _: cell.set("key", "text"),
            "must be bytes, not None": lambda _: cell.set("key", None),
        }
        began, claims = host.runtime.now(), set(host.session.claim_states)
        for words in host.random.sample(list(calls), 6):
            with self._refused(words, (Misuse, TypeError)):
                if inspect.iscoroutine(result := calls[words](hf)):
                    await result
        is_local = host.runtime.now() == began and claims == set(host.session.claim_states)
        expect(host, is_local, "a bad argument is refused before any request")

    async def wrong_lock(self) -> None:
        """Write a cell under its lock. Then try other leases on it, and take it for the record of `once_per`."""
        hf, cell = self._hf, self._hf.cell(f"once:{self.name}")
        async with self._lock(self.name) as lease:
            opened = await cell.open(lease)
            await opened.put(b"mine")
        async with self._lock(f"{self.name}/other") as lease:
            with self._refused(f"is protected by lock:{self.name}"):
                await cell.open(lease)
        async with hf.rwlock(self.name, ttl_s=self._ttl_s).read() as lease:
            with self._refused("needs an exclusive lease"):
                await cell.open(lease)
        with self._refused("is used for something else"):
            await hf.once_per(self.name, 60, ttl_s=self._ttl_s).call(_bill)
        found = await cell.read()
        is_same = (found.value, found.version) == (b"mine", opened.version)
        expect(self._host, is_same, "a refused opening leaves a cell as it was", found=repr(found))

    async def no_json(self) -> None:
        """Return from `once` what cannot be stored. The key has had its run, until it is forgotten."""
        host, scheduler, runs = self._host, self._host.environment.scheduler, list[object]()
        once = self._hf.once(self.name, keep_s(host.plan), same_arguments=False, transaction=False, ttl_s=self._ttl_s)
        about = {"key": self.name, "since": scheduler.now}
        kept_until = scheduler.now + keep_s(host.plan) * (1 - DRIFT)

        async def work(result: object) -> object:
            runs.append(result)
            return result

        result = host.random.choice((object(), "x" * 300_000))
        expect(host, await once.call(work, result) is result, "the first caller gets a result that cannot be stored")
        with contextlib.suppress(NoResult):
            await once.call(work, "again")
        if scheduler.now < kept_until:
            expect(host, len(runs) == 1, "a key whose result could not be stored does not run again", **about)
            await once.forget()
            expect(host, await once.call(work, "anew") == "anew", "a key runs again after forget()")

    async def second_member(self) -> None:
        """Join partitions again with the name of a live member, or with another count."""
        host, hf = self._host, self._hf
        count, words = host.random.choice(((2, "already a live member named 'a'"), (3, "2 is used by a (")))
        async with await hf.partitions(self.name, 2, self._ttl_s).join(name="a") as share:
            member, refusal = host.session.claim_states.get(share.member_id), ""
            try:
                await (await hf.partitions(self.name, count, self._ttl_s).join(name="a")).leave()
            except Misuse as error:
                refusal = str(error)
            if member is not None and not member.ended and not member.is_over(host.clock.now()):
                expect(
                    host,
                    words in refusal,
                    "a member that clashes with a live one is refused",
                    key=self.name,
                    error=refusal,
                )
