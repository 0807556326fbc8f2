"""Polls an engine's status, also through outages, and reports what changes.

A change that is undone between two polls goes unnoticed.
"""

from collections import deque
from collections.abc import Awaitable, Callable
from dataclasses import replace

from ... import model
from ..._util.numbers import duration
from ...errors import HoldfastError, Misuse, Unsupported
from ...model import Turnstile
from ..core_access import Session
from .events import StatusEvent, changes
from .members import LeaseLengths
from .overview import GroupStatus, Overview, gather
from .recovery_delay import DelayHistory, read_delay, recorded_delays

PATIENCE_S = 1.0
"""How long the engine may take to answer before an outage is reported."""

MOST_LOCKS = 100
"""How many locks a poll reads: enough to fill a terminal."""

LEAST_S = 0.1
"""The shortest time between two polls, however many signals arrive."""

BUSY_SHARE = 0.2
"""The largest fraction of the time spent on polling, so that watching many locks does not overload the engine."""

MOST_DESERTED = 100
"""How many elections, groups and sets of partitions stay in the status after their last member has gone."""

type GatherOverview = Callable[[LeaseLengths, float], Awaitable[Overview]]
"""Reads the status, given the estimates of TTLs and the timeout of each request in seconds."""

PUBLISHERS = "group:each:publishing:"
"""The prefix of the group of processes that add items to a job. It is empty once they are done, which is no outage."""


class StatusFollower:
    """A poller of the status. ``view`` is what the last `look` has read.

    It has only names that start with ``prefix``, and at most `MOST_LOCKS` locks. ``see`` replaces the function that
    reads the status.
    """

    def __init__(
        self, session: Session, prefix: str = "", every_s: float = 1.0, see: GatherOverview | None = None
    ) -> None:
        self.mailbox = session.runtime.mailbox()
        self.view: Overview | None = None
        self.trouble = ""
        self.out_since: float | None = None  # when the engine stopped answering, in seconds since 1970
        self.remembered: list[str] = []
        """The addresses of what has had members, the most recent first. No listing finds it without members."""
        self._session = session
        self._prefix = prefix
        self._see = see or self._gather
        self._every_s = every_s
        self._lengths = LeaseLengths(session.engine.capabilities.shows_renewals)
        self._delays = DelayHistory()
        self._watched: dict[str, Turnstile] = {}
        self._looked_at = 0.0
        self._took_s = deque[float](maxlen=2)  # the durations of the last polls since an outage

    async def look(self) -> list[StatusEvent]:
        """Read the status, and return the changes since the last call.

        An outage is an event too. Of holdfast's errors, only `Misuse` and `Unsupported` are raised.
        """
        runtime = self._session.runtime
        self._looked_at = runtime.now()
        try:
            view = await self._see(self._lengths, PATIENCE_S)
            await self._watch(view)
        except Misuse, Unsupported:
            raise
        except HoldfastError as trouble:
            self._took_s.clear()
            self.trouble = str(trouble)
            if self.out_since is not None:
                return []
            self.out_since = runtime.wall()
            return [StatusEvent(self.out_since, "", "out", f"the engine cannot be reached, still trying: {trouble}")]
        view = view.with_delay(await read_delay(self._session, self.view.delay if self.view else None))
        self._delays.note(view.delay, runtime.wall())
        view = replace(view, past_delays=(*self._delays.past, *recorded_delays(self._session)))
        self._took_s.append(runtime.now() - self._looked_at)
        before = self.view
        self.view = self._remember(view)
        return [*self._back(), *changes(before, self.view)]

    async def _gather(self, lengths: LeaseLengths, patience_s: float) -> Overview:
        return await gather(self._session, self._prefix, lengths, patience_s, MOST_LOCKS, remembered=self.remembered)

    def _remember(self, view: Overview) -> Overview:
        """Update `remembered`, and return ``view`` with the groups that have lost all members."""
        present = dict.fromkeys(address for address in view.with_members() if not address.startswith(PUBLISHERS))
        deserted = [address for address in self.remembered if address not in present][:MOST_DESERTED]
        self.remembered = [*present, *deserted]
        empty = [GroupStatus(address.partition(":")[2], ()) for address in deserted if address.startswith("group:")]
        return replace(view, groups=tuple(sorted([*view.groups, *empty], key=lambda group: group.name)))

    async def wait(self) -> None:
        """Wait until the engine signals a change, or the next poll is due."""
        runtime = self._session.runtime
        # A single slow poll may have waited for a stalled server, or for retries.
        rest_s = max(LEAST_S, min(self._took_s, default=0.0) / BUSY_SHARE)
        signal = await runtime.wait_signal(self.mailbox, self._looked_at + max(self._every_s, rest_s))
        if signal is not None and signal.kind == model.CHANGED:
            pause_s = self._looked_at + rest_s - runtime.now()
            if pause_s > 0:
                await runtime.sleep(pause_s)
        while signal is not None:
            signal = await runtime.wait_signal(self.mailbox, runtime.now())

    async def _watch(self, view: Overview) -> None:
        """Subscribe to the signals of ``view.announcing``, and of nothing else."""
        if not self._session.engine.capabilities.signals:
            return
        there = {turnstile.address: turnstile for turnstile in view.announcing}
        for address in self._watched.keys() - there.keys():
            await self._session.unwatch(self._watched.pop(address), self.mailbox)
        for address in there.keys() - self._watched.keys():
            await self._session.watch(there[address], self.mailbox)
            self._watched[address] = there[address]

    def _back(self) -> list[StatusEvent]:
        if self.out_since is None:
            return []
        now = self._session.runtime.wall()
        lasted_s = now - self.out_since
        self.out_since = None
        self.trouble = ""
        return [StatusEvent(now, "", "back", f"the engine answers again, after {duration(lasted_s)}")]
