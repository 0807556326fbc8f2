"""A workload for ``campaign()`` on tasks: leaders work in a block, which the loss of their lease cancels."""

import contextlib
from typing import get_args

from holdfast.aio.election import Leadership
from holdfast.contract import Capabilities
from holdfast.core.election import OnUnsure
from holdfast.errors import HoldfastError, LeaseLost

from ..host import Host, Interrupted
from ..task_tools import Cancelled
from . import defaults
from .application import Application, Attempt, SimulatedClient, expect
from .base import do_work

STEPS = 8
"""How many steps of work a leader does in one TTL. No whole step may follow the loss of its leadership."""


class _WorkFailed(Exception):
    """An error of the leader's own code."""


class LostLeaders(Application):
    """Candidates lead for a while, and campaign again. Their work may fail, resign, or ignore its cancellation."""

    protocol = "lost-leaders"
    work_shares = (0.1, 0.4, 1.0, 2.0)
    favoured = ("mute", "deaf", "pause", "interrupt")

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.cells

    async def round(self, host: Host) -> bool:
        on_unsure = defaults.on_unsure_or_default(host, host.random.choice(get_args(OnUnsure)))
        election = SimulatedClient(host).election("x", host.ttl_s(), on_unsure)
        cancels = host.random.random() < 0.85
        options = defaults.as_written(host, {"cancel_on_lost": cancels}, defaults.CAMPAIGN)
        stops = defaults.stops_when_unsure(host, on_unsure)
        with Attempt(host, "election:x") as attempt:
            leadership = await election.campaign(**options)
            await _Term(host, leadership, cancels=cancels, stops_when_unsure=stops).run(attempt)
        return attempt.acquired


class _Term:
    """One leadership, from the election to the end of its block."""

    def __init__(self, host: Host, leadership: Leadership, *, cancels: bool, stops_when_unsure: bool) -> None:
        self._host = host
        self._leadership = leadership
        self._cancels = cancels
        self._stops_when_unsure = stops_when_unsure
        self._holding = contextlib.ExitStack()
        self._was_cancelled = False
        self._was_lost = False
        """Whether the work ended without an error, but after the loss."""

    async def run(self, attempt: Attempt) -> None:
        self._holding.enter_context(attempt.holding(self._leadership))
        if self._host.random.random() < 0.2:  # so the leadership may be lost before its block begins
            with contextlib.suppress(Interrupted):
                await do_work(self._host)
        try:
            async with self._leadership:
                with self._holding:
                    await self._work()
        except (HoldfastError, Cancelled, Interrupted, _WorkFailed) as error:
            self._check_end(error)
            if isinstance(error, HoldfastError):
                raise
        else:
            self._check_end(None)

    async def _work(self) -> None:
        host, leadership = self._host, self._leadership
        ending = host.random.choice(("returns", "returns", "fails", "resigns", "ignores"))
        try:
            await self._lead()
            if ending == "resigns":
                self._holding.close()
                await leadership.resign()
                await do_work(host)
        except Cancelled:
            expect(host, self._cancels, "a leader is cancelled only with cancel_on_lost")
            expect(host, leadership.state == "LOST", "only a loss cancels a leader", lease=repr(leadership))
            if ending != "ignores":
                self._was_cancelled = True
                raise
        if ending == "fails":
            raise _WorkFailed
        self._was_lost = leadership.state == "LOST"

    async def _lead(self) -> None:
        host, leadership = self._host, self._leadership
        step_s = leadership._claim_state.claim.ttl_s / STEPS
        for _ in range(1 + int(2 * host.plan.work_s * host.random.random() / step_s)):
            was_leader = leadership.is_leader
            if self._stops_when_unsure:
                expect(host, leadership.state != "UNSURE", "a leader that has to stop when unsure does not go on")
            await host.runtime.sleep(step_s)
            if not was_leader:
                expect(host, not self._cancels, "the loss of a leadership cancels its block within one step")
            elif host.random.random() < 0.1:
                await leadership.update(b"busy")

    def _check_end(self, error: BaseException | None) -> None:
        host, claim_state = self._host, self._leadership._claim_state
        if self._was_cancelled:
            is_told = isinstance(error, LeaseLost) and isinstance(error.__cause__, Cancelled)
            expect(host, is_told, "a cancelled block raises LeaseLost from its cancellation", error=repr(error))
        elif self._was_lost:
            expect(host, isinstance(error, LeaseLost), "a block that outlives its leadership raises LeaseLost")
        expect(host, not self._leadership.is_leader, "a leadership ends with its block")
        is_gone = claim_state.footprint.first_sent is None or claim_state.is_over(host.clock.now())
        is_going = claim_state.claim.id in host.session.registry.unreleased
        expect(host, is_gone or is_going, "the claim of a former leader is removed, unless it has expired")
