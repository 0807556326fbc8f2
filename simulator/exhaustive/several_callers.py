"""A client whose callers wait for the lock together, and pass its claim on.

A caller that another one wakes does not run at once. So the search also tries everything that can come between the two
halves of a hand-over: a cancellation, a message, a close, or time.
"""

import contextlib
from collections.abc import Coroutine
from dataclasses import dataclass
from typing import Any

from holdfast._insides.threads_and_tasks import ThreadOrTask
from holdfast.aio.lease import Lease, StickyLease
from holdfast.core.claim_state import ClaimState
from holdfast.core.locks import lease as leases
from holdfast.core.locks.kept_lease import StickyUse
from holdfast.core.locks.options import QUEUE, LockSpec
from holdfast.core.locks.sticky import StickyLeases
from holdfast.errors import HoldfastError

from .fingerprint import fingerprint
from .parts import LOCK, STAYS_ENDED, Client, ClientView, Input, Program
from .runtime import RENEWER, TTL_S, Interrupt, Task


@dataclass(eq=False)
class Caller:
    """One task of the application, which acquires the lock once."""

    name: str
    thread_or_task: ThreadOrTask
    lease: Lease | None = None
    has_released: bool = False


class SharedClient(Client):
    """A real session with ``program.callers`` callers."""

    def __init__(self, name: str, program: Program) -> None:
        super().__init__(name, program)
        self.callers: list[Caller] = []
        self.tokens: list[tuple[str, int]] = []

    def take(self, event: Input) -> tuple[tuple[int, Input], ...]:
        sent = super().take(event)
        is_finished = not self._callers() and not self._holders()
        if self.program.sticky and is_finished and "close" not in self.did:  # or else it keeps its lease for ever
            sent += super().take(("close",))
        return sent

    # -- What the application does

    def start(self, text: str) -> None:
        self.did.add("start")
        for _ in range(self.program.callers if self.program.come_together else 1):
            self.join()

    def join(self) -> None:
        self.callers.append(caller := Caller(f"caller {len(self.callers) + 1}", ThreadOrTask(self)))
        self._run_as(caller, self._acquire_sticky(caller) if self.program.sticky else self._acquire(caller))

    def release(self) -> None:
        caller = self._holders()[0]
        caller.has_released = True
        assert caller.lease is not None
        self._run_as(caller, caller.lease.release())

    def cancel(self, name: str) -> None:
        self.runtime.stalled.discard(name)
        self.runtime.resume(next(task for task in self._callers() if task.side == name), Interrupt())
        self._hold_back_woken()

    def _run_as(self, caller: Caller, work: Coroutine[Any, Any, None]) -> None:
        async def call() -> None:
            with contextlib.suppress(HoldfastError, Interrupt):
                await work

        self.runtime.tasks.append(task := Task(call(), caller.name, caller.thread_or_task))
        self.runtime.resume(task)
        self._hold_back_woken()

    def _hold_back_woken(self) -> None:
        self.runtime.stalled.update(task.side for task in self._callers() if self.runtime.is_ready(task))

    async def _acquire(self, caller: Caller) -> None:
        claim_state = leases.new_claim_state(self.session, LockSpec(LOCK, ttl_s=TTL_S))
        self.claims.append(claim_state)
        lease = Lease(self.session, claim_state)
        # A client's first caller shares nothing. This stands for one that has come and gone, and saves its states.
        self.session.sole_callers[LOCK.address] = "another caller"
        await leases.acquire(self.session, claim_state, QUEUE, self.program.timeout_s)
        self._begin_to_hold(caller, lease)

    async def _acquire_sticky(self, caller: Caller) -> None:
        spec = LockSpec(LOCK, ttl_s=TTL_S, sticky=True)
        sticky_leases = self.session.parts[StickyLeases]
        use = StickyUse()
        lease = StickyLease(self.session, use)
        if not sticky_leases.reuse(use, spec):
            await sticky_leases.acquire(use, spec, self.program.timeout_s)
        self._begin_to_hold(caller, lease)

    def _begin_to_hold(self, caller: Caller, lease: Lease) -> None:
        caller.lease = leases.hand_out(lease)
        self.tokens.append((lease._claim_state.claim.id, lease.token))

    # -- What the search asks

    def _holders(self) -> list[Caller]:
        return [caller for caller in self.callers if caller.lease is not None and not caller.has_released]

    def _is_done(self) -> bool:
        return super()._is_done() and not self._holders()

    def key(self) -> object:
        return self.view() if self._has_ended() else fingerprint(self)

    def view(self) -> ClientView:
        held = [caller.lease._claim_state for caller in self.callers if caller.lease and caller.lease.is_held]
        view = super().view()
        is_revived = any(caller.lease and caller.lease.is_held for caller in self.callers if caller.has_released)
        return view._replace(
            holds=tuple((claim_state.claim.id, claim_state.token) for claim_state in held),
            tokens=tuple(self.tokens),
            waiting=self._waiting(),
            failure=f"{STAYS_ENDED}: a lease is held after its release" if is_revived else view.failure,
        )

    def _waiting(self) -> tuple[str, ...]:
        sides = {task.side for task in self._callers()}
        return tuple(caller.name for caller in self.callers if caller.name in sides)

    def _choices(self) -> set[str]:
        if "start" not in self.did:
            return {"start"}
        if self._is_done():
            return set()
        is_open = "close" not in self.did
        can = {
            "join": is_open and len(self.callers) < self.program.callers,
            "release": bool(self._holders()),
            "interrupt": bool(self._waiting()),
            "close_beside": is_open,
            "stall": RENEWER not in self.runtime.stalled,
        }
        return {verb for verb, is_possible in can.items() if is_possible}

    def _is_forgotten(self, one: ClaimState) -> bool:
        was_closed_beside_holder = one in self.session.registry.withheld and one.admitted
        return one.heir is None and not was_closed_beside_holder and super()._is_forgotten(one)
