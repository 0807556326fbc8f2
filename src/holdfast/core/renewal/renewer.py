"""The renewer: a loop that renews a client's claims, admitted or waiting, and sends its pending releases."""

from __future__ import annotations

import itertools
import warnings
from collections import deque
from collections.abc import Callable, Coroutine, Iterable, Iterator
from typing import Any

from ... import model
from ..._runtime.interface import Runtime
from ..._util.messages import get_logger
from ...contract import Engine
from ...model import NEVER_S, Signal, State
from ..claim_state import REFUTED, ClaimState, trusted_s
from .due import DueRenewals
from .helper import RenewalHelper
from .log_lines import some_of
from .pacer import Pacer
from .queue import LEAST_CALL_S, RenewalCall
from .registry import ClaimRegistry
from .releases import CLOSE_S, pause_s
from .schedule import AT_ONCE, RenewalSchedule

log = get_logger("holdfast.renewer")

BEHIND_WARNING_EVERY_S = 10.0

CHECKED_CLAIMS, CHECK_PAUSE_S = 100, 0.05
"""After a check of all claims, the next one waits ``CHECK_PAUSE_S`` for every ``CHECKED_CLAIMS`` of them.

A crowd can overflow a queue of signals many times a second. Checking all claims each time would cost the square of
their number.
"""


class Renewer(ClaimRegistry):
    """The background loop of a session.

    ``behind`` is true while leases close to expiry still wait for their renewal. The client then makes no new claims.
    """

    def __init__(self, engine: Engine, runtime: Runtime, *, patience_s: float) -> None:
        super().__init__(engine, runtime, patience_s=patience_s)
        self.behind = False
        self._orphans: deque[tuple[ClaimState | None, Callable[[], object] | None]] = deque()
        self._started = itertools.count()
        self._schedule = RenewalSchedule()
        self._renewals = DueRenewals(patience_s)
        self.enters = Pacer(runtime, patience_s)
        # The later requests of waiters, to check a claim or to leave, do not queue behind newcomers.
        self.follow_ups = Pacer(runtime, patience_s)
        self._warn_behind_at = 0.0
        self._may_check_at = -NEVER_S
        self._owes_check = False

    async def _run(self) -> None:
        if next(self._started):
            # Two threads may have started this loop at the same time, but one is enough.
            return
        while not self.closing:
            await self.runtime.wait_signal(self._mailbox, self._wake_at)
            try:
                await self._release_orphans()
                await self._round()
            except Exception:
                log.exception("the background loop that renews leases failed; it will try again")
                self._wake_at = self.runtime.now() + 0.1

    async def _round(self) -> None:
        """End the leases that have expired, and send the renewals and releases that are due."""
        if self.runtime.now() >= self._wake_at:
            # Otherwise other threads would assume that the loop is about to wake, and not wake it for a new lease.
            self._wake_at = NEVER_S
        if self.helper is not None:
            self.helper.beat()
        if self._owes_check and self.runtime.now() >= self._may_check_at:
            self.check_all()
        await self._update_schedule()
        now = self.runtime.now()
        while taken := self._take_due(now):
            if taken >= AT_ONCE:
                await self._pause()
        await self._update_schedule()
        if not self.closing:
            await self._send_renewals()
            if batch := self._releases.next_batch():
                await self._run_beside(self._releases.send(batch), "holdfast-release")
        self.warnings.write()
        self._wake_at = min(self._wake_at, self._schedule.next_at, self.warnings.due_at)
        if self._owes_check:
            self._wake_at = min(self._wake_at, self._may_check_at)

    def check_all(self) -> None:
        """Ask the engine about every claim that may have missed a signal. Any thread may call this."""
        now = self.runtime.now()
        if now < self._may_check_at:
            self._owes_check = True
            self.wake()
            return
        self._owes_check = False
        self._may_check_at = now + len(self.claim_states) // CHECKED_CLAIMS * CHECK_PAUSE_S
        self.signals_missed_at = now
        for claim_state in list(self.claim_states.values()):
            if claim_state.deadline == NEVER_S and not claim_state.admitted:
                continue  # its `enter` is under way, and a renewal that overtook it would be answered "gone"
            if not claim_state.admitted:
                claim_state.check_at = now
            elif claim_state.observer is not None and claim_state.is_renewed:
                # The signal that another client waits may be lost. The reply to a renewal says so too.
                claim_state.due = min(claim_state.due, now)
            else:
                continue
            self.reschedule(claim_state)

    def _take_due(self, now: float) -> int:
        """Handle some of the claims that are due, and return how many."""
        taken = self._schedule.take(now)
        # Mark them for rescheduling first, so that none drops out of the schedule if handling one raises an error.
        self._changed.update(dict.fromkeys(taken))
        for claim_state in taken:
            self._handle_due(claim_state, now)
        return len(taken)

    async def _pause(self) -> None:
        """Send the renewals that are ready, and let other tasks run.

        Beside a crowd every pause is long, and a round over thousands of claims has dozens of them.
        """
        if not self.closing:
            await self._send_renewals()
        await self.runtime.sleep(0.0)

    async def _update_schedule(self) -> None:
        if len(self._schedule) > 4 * (len(self.claim_states) + len(self.unreleased)) + 1000:
            # Most entries of the schedule are outdated, so begin a new one.
            self._schedule = RenewalSchedule()
            for claim_state in [*self.claim_states.values(), *self.unreleased.values()]:
                claim_state.scheduled_at = NEVER_S
                self._changed[claim_state] = None
        takes = True  # only in the first pass, or a busy client's round might never end
        while self._changed:
            changed = list(self._changed)
            for start in range(0, len(changed), AT_ONCE):
                if start:
                    if takes:
                        self._take_due(self.runtime.now())
                    await self._pause()
                batch = changed[start : start + AT_ONCE]
                for claim_state in batch:
                    # Remove it first: another thread may add it again meanwhile, and that must not be lost.
                    self._changed.pop(claim_state, None)
                self._schedule.add(claim_state for claim_state in batch if self._has(claim_state))
            takes = False

    def _has(self, claim_state: ClaimState) -> bool:
        id = claim_state.claim.id
        return self.claim_states.get(id) is claim_state or self.unreleased.get(id) is claim_state

    def _handle_due(self, claim_state: ClaimState, now: float) -> None:
        if self.unreleased.get(claim_state.claim.id) is claim_state:
            self._releases.attend_to(claim_state, now)
        elif self.claim_states.get(claim_state.claim.id) is not claim_state:
            return
        elif claim_state.is_over(now):
            if claim_state.helper_deadline is not None and claim_state.helper_deadline() == REFUTED:
                self.mark_refuted(claim_state)
            else:
                self.lose(claim_state, "no renewal succeeded in time")
        elif now >= claim_state.hold_until:
            limit = f"its option max_hold_s={claim_state.max_hold_s}" if claim_state.extenders is None else "extend()"
            self.lose(claim_state, f"the lock was held for longer than {limit} allows")
            self.release_later(claim_state, now)
        elif (
            now >= claim_state.release_at
            and claim_state.observer is not None
            and claim_state.observer.may_release(claim_state)
        ):
            self.release_unused(claim_state)
        elif claim_state.is_due(now):
            claim_state.under_way = "renewal"
            self._renewals.add(claim_state)

    def promote(self, claim_state: ClaimState) -> None:
        """Renew a claim as a holder's from now on, although it became due while it waited."""
        self._renewals.promote(claim_state)
        self.wake()

    async def _run_beside(self, protocol: Coroutine[Any, Any, None], name: str) -> None:
        """Run ``protocol`` in a new thread or task, or here if none can be started."""
        try:
            self.runtime.spawn(protocol, name)
        except RuntimeError:
            await protocol

    def _call_ended(self, claim_states: Iterable[ClaimState]) -> None:
        self._changed.update(dict.fromkeys(claim_states))
        self.wake()

    async def _send_renewals(self) -> None:
        while call := self._renewals.next_call(self.runtime.now()):
            await self._run_beside(self._send(call), "holdfast-renewal")
        self._check_behind()

    async def _send(self, call: RenewalCall[ClaimState]) -> None:
        answered = False
        if call.claims[0].admitted:  # waiters never hurry, which would delay the holders
            call.lag_s = self.runtime.now() - call.sent
        try:
            answered = await self._renew(call.claims, call.until)
        except Exception:
            log.exception("a background request to renew leases failed, and will be retried")
            for claim_state in call.claims:
                claim_state.due = self.runtime.now() + 0.1
        finally:
            self._renewals.over(call, self.runtime.now(), answered=answered)
            for claim_state in call.claims:
                if claim_state.under_way == "renewal":
                    claim_state.under_way = ""
            self._call_ended(call.claims)

    async def _renew(self, due: list[ClaimState], until: float) -> bool:
        """Renew ``due``, and return whether every renewal was answered by ``until``."""
        for claim_state in due:
            # A release in the meantime then tells the engine to reject this renewal, which could revive the claim.
            claim_state.renewing = True
        try:
            left = [claim_state for claim_state in due if claim_state.claim.id in self.claim_states]
            return not left or await self._renew_all(left, until)
        finally:
            for claim_state in due:
                claim_state.renewing = False

    async def _renew_all(self, due: list[ClaimState], until: float) -> bool:
        sent = self.runtime.now()
        # Another thread may replace a claim before the reply arrives, and the reply would not apply to the new one.
        claims = [claim_state.claim for claim_state in due]
        requests = list(self.engine.renew([(one.turnstile, claim) for one, claim in zip(due, claims, strict=True)]))
        answered: set[str] = set()
        # The claims that the engine renewed although the client had ended them.
        ended: set[str] = set()
        error: Exception | None = None
        for reply in await self.runtime.call_many(requests, max(LEAST_CALL_S, until - sent)):
            if isinstance(reply, Exception):
                error = reply
                continue
            answered.update(reply)
            for claim_id, status in reply.items():
                if claim_state := self.claim_states.get(claim_id):
                    self.handle_reply(claim_state, status, sent)
                elif status.state is not State.GONE:
                    ended.add(claim_id)
        now = self.runtime.now()
        again_at = now + pause_s(self.runtime, due[0])
        for claim_state, claim in zip(due, claims, strict=True):
            if claim_state.claim.id != claim.id:
                continue
            if claim.id not in answered and not claim_state.ended:
                # The renewal may still reach the engine, even after a release.
                claim_state.unknown = True
                if sent + trusted_s(claim.ttl_s) < claim_state.deadline < NEVER_S:
                    continue  # a later renewal has succeeded meanwhile
                if claim_state.admitted and not claim_state.is_renewed and sent <= claim_state.admitted_at:
                    continue  # it was renewed only for as long as it waited
                claim_state.due = again_at
                claim_state.check_at = NEVER_S
                self.mark_unsure(claim_state, error)
            elif claim.id in ended and claim_state.ended == "lost":
                # The lease was given up as lost, yet renewed. It would block others until it expires.
                claim_state.deadline = sent + claim_state.claim.ttl_s
                self.release_later(claim_state, now)
        return error is None

    def _check_behind(self) -> None:
        now = self.runtime.now()
        behind = self._renewals.is_behind(now)
        if behind and now >= self._warn_behind_at:
            log.warning("%s", self.behind_message())
            self._warn_behind_at = now + BEHIND_WARNING_EVERY_S
        self.behind = behind
        self.enters.hold_back(behind)

    def behind_message(self) -> str:
        return (
            f"renewals are late: this client cannot keep up with renewing the {len(self.claim_states):,} "
            f"locks that it holds or waits for on {self.engine.capabilities.engine}. It takes no more locks "
            "for now; hold fewer, or give them a longer ttl_s"
        )

    def orphan(self, claim_state: ClaimState | None, leave: Callable[[], object] | None = None) -> None:
        """Schedule the release of a lease whose object was garbage-collected.

        ``leave`` runs first. If it returns None, the lease is kept, for example for reuse.
        """
        self._orphans.append((claim_state, leave))
        self._mailbox.post(Signal(model.NUDGE))

    async def _release_orphans(self) -> None:
        """Release the leases whose objects were garbage-collected, and warn about them."""
        addresses: list[str] = []
        while self._orphans:
            for _ in range(min(AT_ONCE, len(self._orphans))):
                claim_state, leave = self._orphans.popleft()
                kept = leave is not None and leave() is None
                if claim_state is not None and (kept or self._release_orphan(claim_state)):
                    addresses.append(claim_state.turnstile.address)
            if self._orphans:
                await self.runtime.sleep(0.0)
        if not addresses:
            return
        others = f", nor were those on {some_of(addresses[1:])}" if len(addresses) > 1 else ""
        try:
            warnings.warn(
                f"a lease on {addresses[0]} was never released{others}; holdfast cleans up such leases at "
                "garbage collection, but your code should call release() or use a 'with' block",
                ResourceWarning,
                stacklevel=2,
            )
        except ResourceWarning:
            # The application may turn warnings into errors, which must not stop the renewer.
            log.exception(
                "a lease was garbage-collected without being released, so holdfast releases it now; the "
                "ResourceWarning below names the lock"
            )

    def _release_orphan(self, claim_state: ClaimState) -> bool:
        if not self.remove(claim_state):
            return False
        self.end_and_release(claim_state, self.runtime.now(), "its handle was garbage-collected")
        return True

    async def close(self) -> None:
        """Release all claims, and stop the loop."""
        self.closing = True
        self._mailbox.post(Signal(model.NUDGE))
        self.enters.close()
        claims = reversed(list(self.claim_states.values()))  # an attached lease has to end before its ticket
        try:
            while self._end_some(claims):
                await self.runtime.sleep(0.0)
        finally:
            while self._end_some(claims):
                pass
        await self._releases.send_all()
        self.warnings.write_all()
        if self.helper is not None:
            await self._stop_helper(self.helper)

    def _end_some(self, claims: Iterator[ClaimState]) -> bool:
        batch = list(itertools.islice(claims, AT_ONCE))
        now = self.runtime.now()
        for claim_state in batch:
            if self.remove(claim_state):
                self.end_and_release(claim_state, now, "its client was closed")
                claim_state.mailbox.post(Signal(model.GONE, claim_state.claim.id))
        return len(batch) == AT_ONCE

    async def _stop_helper(self, helper: RenewalHelper) -> None:
        helper.dismiss()
        kill_at = self.runtime.now() + CLOSE_S
        until = kill_at + CLOSE_S
        while not helper.has_ended(kill=(now := self.runtime.now()) >= kill_at) and now < until:
            await self.runtime.sleep(0.002)

    def abandon(self, why: str) -> None:
        """Mark all leases as lost in a forked child process, because they belong to its parent."""
        for claim_state in self.claim_states.values():
            claim_state.ended, claim_state.why = "lost", why
            claim_state.deadline, claim_state.helper_deadline = -NEVER_S, None
            # The child must neither release the parent's lease nor report events about it.
            claim_state.handle = claim_state.life = None
        self.claim_states.clear()
        self._releases.clear()
        self._changed.clear()
        self._renewals.clear()
        self._schedule = RenewalSchedule()
        self.closing = True
        if self.helper is not None:
            self.helper.abandon()
