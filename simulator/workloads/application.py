"""The base of the workloads that are written like applications, against the public API `holdfast.aio`."""

import contextlib
import re
from collections.abc import Generator, Sequence
from functools import partial
from types import TracebackType
from typing import Any, ClassVar, Self

from holdfast import aio, hooks
from holdfast.core.locks.lease import LeaseBase
from holdfast.core.locks.sticky import StickyBase
from holdfast.core.session import Session
from holdfast.errors import AcquireTimeout, HoldfastError, LeaseLost, Misuse, OutcomeUnknown, StaleToken, Unavailable
from holdfast.hooks.event import ENDS, NOT_HELD
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

from ..checks.agreement import check_acquired
from ..host import Exposed, Held, Host, Interrupted
from ..plan import Plan
from ..task_tools import armed_in
from .base import Workload, do_work
from .registers import count_from, read_register

EXPECTED = (AcquireTimeout, LeaseLost, OutcomeUnknown, StaleToken, Unavailable, Interrupted)
"""The errors that faults and rivals cause in a correct program."""

LIFE = re.compile(
    rf"((waiting|held_back|unsure) )*(held ((batch|renewed|unsure|wanted) )*({'|'.join(ENDS)})|{'|'.join(NOT_HELD)})"
)
"""The order of one acquisition's events, as `holdfast.hooks.Event` documents it."""


class SimulatedClient(aio.Client):
    """The asyncio client, on the session of a simulated process."""

    def __init__(self, host: Host) -> None:
        self._engine, self._session = host.session.engine, host.session
        self._held_leases = host.session.held_leases

    @property
    def session(self) -> Session:
        return self._session


class Application(Workload):
    """A workload that uses the public API. It checks the promises of that API with `expect`.

    In half of the runs the clients have a hook, whose events are checked too.
    """

    fair = False  # the checker of fairness needs to know when a claim was queued, which the API does not say
    interrupted_hooks: ClassVar[float] = 0.0
    """The chance that a hook is interrupted, during faults. This stands for Ctrl-C between two awaits."""

    def start(self, host: Host) -> None:
        if host.plan.seed % 2:
            host.session.hooks = (partial(self._hook, host, host.memory.setdefault("lives", {})),)
        super().start(host)

    def _hook(self, host: Host, lives: dict[int, list[hooks.Event]], event: hooks.Event) -> None:
        lives.setdefault(event.life, []).append(event)
        environment = host.environment
        is_exposed = not environment.calm and environment.scheduler.running in host.exposed
        if is_exposed and host.random.random() < self.interrupted_hooks:
            host.note("interrupted", during=event.kind)
            raise Interrupted

    def check_final_state(self, hosts: Sequence[Host]) -> list[Verdict]:
        verdict = Verdict("hooks")
        for host in hosts:
            going_on = {one.reporter._id for one in host.session.claim_states.values() if one.reporter is not None}
            for id, life in host.memory.get("lives", {}).items() if host.process is not None else ():
                kinds = " ".join(event.kind for event in life)
                goes_on = life[-1].kind not in ENDS + NOT_HELD and id in going_on
                verdict.checked += 1
                if not LIFE.fullmatch(f"{kinds} lost" if goes_on else kinds):
                    verdict.add("order", f"the hook of {host.name} saw on {life[0].turnstile.address}: {kinds}")
        return [verdict]

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), check_promises(events)]


def expect(host: Host, is_kept: object, promise: str, **facts: Any) -> None:
    """Record whether a promise of the API was kept. ``facts`` are recorded if it was not.

    A promise that faults can excuse needs the ``key`` that it concerns, and ``since`` if it spans some time.
    """
    if is_kept:
        host.note("kept_promise", promise=promise)
    else:
        host.note("broken_promise", promise=promise, **facts)


def check_promises(events: Sequence[Event]) -> Verdict:
    """Report the promises that `expect` found broken."""
    verdict = Verdict("promises")
    for event in events:
        verdict.checked += event["what"] in ("kept_promise", "broken_promise")
        if event["what"] == "broken_promise":
            verdict.add(event["promise"], f"it is not true on {event['who']} that {event['promise']}", event)
    return verdict


class _Step:
    """A ``with`` block that faults may interrupt. It swallows holdfast's errors, and reports the unexpected ones."""

    def __init__(self, host: Host, key: str) -> None:
        self.host, self.key, self.id = host, key, host.new_id()
        self.error = ""
        """The name of the error that ended the block."""
        self.may_misuse = False
        """Whether `Misuse` is to be expected now."""
        self._exposed = Exposed(host)

    def __enter__(self) -> Self:
        self._exposed.__enter__()
        return self

    def __exit__(self, _: object, error: BaseException | None, __: TracebackType | None) -> bool:
        self._exposed.__exit__()
        if error is not None and not isinstance(error, HoldfastError | Interrupted):
            return False
        may_misuse = self.may_misuse or self.host.session.lifecycle.closing
        if error is not None and not isinstance(error, EXPECTED) and not (may_misuse and isinstance(error, Misuse)):
            expect(self.host, False, "a correct program gets only the documented errors", error=repr(error))
        self.error = "" if error is None else type(error).__name__
        self._record_end()
        return True

    def _record_end(self) -> None:
        raise NotImplementedError


class Call(_Step):
    """A ``with`` block around one call, which is recorded with what the block puts into ``result``."""

    def __init__(self, host: Host, op: str, key: str, **arguments: Any) -> None:
        super().__init__(host, key)
        self.result: dict[str, Any] = {}
        host.note("call", id=self.id, op=op, key=key, **arguments)

    def _record_end(self) -> None:
        if self.error:
            self.host.note("unknown", id=self.id, why=self.error)
        else:
            self.host.note("done", id=self.id, **self.result)


class Attempt(_Step):
    """A ``with`` block that tries to acquire the lock ``key``, use it and release it."""

    def __init__(self, host: Host, key: str, weight: int = 1) -> None:
        super().__init__(host, key)
        self.acquired = False
        host.note("ask", key=key, id=self.id, weight=weight)

    @property
    def succeeded(self) -> bool:
        """Whether the lock was acquired, and the block ended without an error."""
        return self.acquired and not self.error

    @contextlib.contextmanager
    def holding(self, lease: LeaseBase, *, token: bool = True) -> Generator[Held]:
        """Record that the block relies on ``lease``, which has just been acquired."""
        self.acquired = True
        claim_state = lease._claim_state.claim_state if isinstance(lease, StickyBase) else lease._claim_state
        check_acquired(self.host, claim_state)
        held = self.host.own(self.id, self.key, claim_state, lease, token=token)
        try:
            yield held
        finally:
            self.host.write_lost(held)

    def _record_end(self) -> None:
        armed = armed_in(self.host.environment.scheduler.task)
        expect(self.host, not armed, "the loss of a lease cancels no task that has left its block")
        armed.clear()
        if not self.acquired:
            self.host.note("gave_up", key=self.key, id=self.id, why=self.error or "busy")


async def count_under(host: Host, held: Held) -> None:
    """Work under a lease, and add one to a counter that only this lock protects."""
    seen = read_register(host, held)
    await do_work(host)
    count_from(host, held, seen)
