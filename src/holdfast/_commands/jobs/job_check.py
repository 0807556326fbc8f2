"""Before a process joins a job: waits for items, its own or those of others, and checks whether any are to be run."""

import contextlib
import math
from collections.abc import Callable

from ..._util.clock import monotonic
from ..._util.numbers import count
from ..._util.pauses import GrowingPause
from ..._util.thread_queue import ThreadQueue
from ...errors import OutcomeUnknown, Unavailable
from .command import JobCommand
from .job_input import JobInput
from .origin import RunOrigin
from .publishing import is_published
from .records import JobRecords
from .report import JobSettings, JobSummary
from .results import dead_items, summarize
from .state import JobCounters, JobState

READ_S = 0.5
"""How long to wait for the rest of the input after its first item.

Most inputs end by then, and a complete one can be compared with the published items in one step.
"""

FAST_ITEMS = 10_000
FAST_S = 30.0
"""While `FAST_ITEMS` arrive in each `READ_S`, the input is probably a file, and is read on for up to `FAST_S`."""

SILENT_S = 5.0
"""After so long without a first item, the user is told."""

POLL_MIN_S = 0.2
POLL_MAX_S = 1.0


class JobCheck:
    """One process's check, which fills in ``summary`` if there is nothing to run. ``summary.signal`` ends its waits."""

    def __init__(
        self,
        *,
        records: JobRecords,
        command: JobCommand,
        settings: JobSettings,
        given: JobInput,
        summary: JobSummary,
        wake: ThreadQueue[None],
        tell: Callable[[str], None],
    ) -> None:
        self._records = records
        self._command = command
        self._settings = settings
        self._given = given
        self._summary = summary
        self._wake = wake
        self._tell = tell
        self.retries_dead = self._settings.retry_dead
        self._seen: JobState | None = None
        self._has_open_lists = False

    @property
    def origin(self) -> RunOrigin:
        """This process's command and folder. It is known after `wait_for_input`."""
        return RunOrigin.here(self._command.digest, has_input=bool(self._given))

    def wait_for_input(self) -> None:
        """Wait for the first item, and then briefly for the rest."""
        given = self._given
        summary = self._summary
        silent_until = monotonic() + SILENT_S
        while not summary.signal and not given.wait_for_items(0.2):
            if silent_until < monotonic():
                silent_until = math.inf
                self._tell(
                    "still waiting for the first item on stdin; with < /dev/null this process joins without items"
                )
        fast_until = monotonic() + FAST_S
        while True:
            items_before = len(given)
            until = monotonic() + READ_S
            while not given.wait_until_complete(0.1) and monotonic() < until and not summary.signal:
                pass
            arrives_fast = len(given) >= items_before + FAST_ITEMS
            if given.is_complete or summary.signal or not arrives_fast or monotonic() > fast_until:
                return

    def has_work(self) -> bool:
        """Return whether there is work, after waiting up to ``settings.wait_s`` for another process to bring some.

        Raises `Misuse` if there is none only because the items were done by another command, or in another folder.
        """
        if self._summary.signal:
            return False
        is_idle = self._is_idle()
        accepts_cut_list = self._has_open_lists and self._settings.accept_incomplete
        expects_items = self._summary.status == "nothing to do" and not accepts_cut_list
        if is_idle and (expects_items or self._settings.wait_finished):
            is_idle = not self._wait()
        if self._has_open_lists and not self._summary.signal:
            is_idle = False  # A member finds out whether those lists lack anything.
        if not is_idle:
            self._summary.status = "finished"
            self._summary.why = ""
            self._summary.failures.clear()
        elif self._seen is not None and not self._summary.signal:
            # Not before the wait, in which another process may restart the job with this command. A process that has
            # work is checked as it joins, under the job's lock.
            if self._settings.accepts_changes:
                self._records.accept_origin(self._seen, self.origin)
            else:
                self._records.check_origin(self._seen, self.origin)
        return not is_idle

    def _is_idle(self) -> bool:
        """Return whether the job has no unfinished items, and this process no new ones."""
        state = self._seen = self._records.state()
        if state is None:
            self._has_open_lists = False
            self._summary.status = "nothing to do"
            return not self._given
        if (self._settings.again and self._given) or self._records.publishers().members():
            return False
        self._records.check_partitions(state, self._settings.partitions)
        self._has_open_lists = bool(self._records.open_lists(state))
        counters = self._records.count(state)
        if counters.failed and self._input_has_skipped_items():
            self.retries_dead = True
        if counters.unfinished or (self.retries_dead and counters.failed):
            return False
        if not self._given.is_complete or not is_published(self._records, state, counters, self._given):
            return False
        self._summary.done_before = counters.done
        self.report_finished(state, counters)
        return True

    def _input_has_skipped_items(self) -> bool:
        """Return whether the input brings back a failed item that an earlier run has left out."""
        return self._given.is_complete and any(
            record["attempts"] == 0 and self._given.has(item.id) for item, record in dead_items(self._records)
        )

    def _wait(self) -> bool:
        """Wait for items. Return False on timeout, or if others have already run them."""
        until = monotonic() + self._settings.wait_s
        if self._settings.wait_s > 0:
            self._tell(
                f"job {self._records.job!r} has nothing to run: waiting for another process to add items "
                "(--wait sets how long)"
            )
        while self._wait_for_change(until):
            if not self._is_idle():
                return True
            if self._summary.status != "nothing to do":
                # Items have come, and are already done.
                break
        return False

    def _wait_for_change(self, until: float) -> bool:
        """Poll until the job's state is not the one last seen. Return False at ``until``, or after an interrupt."""
        pause = GrowingPause(POLL_MIN_S, POLL_MAX_S, factor=1.5)
        polls = 0
        while not self._summary.signal and (left_s := until - monotonic()) > 0:
            self._wake.wait(min(left_s, pause.plain_s(polls)))
            polls += 1
            with contextlib.suppress(Unavailable, OutcomeUnknown):
                if self._records.state() != self._seen:
                    return True
        return False

    def report_finished(self, state: JobState, counters: JobCounters) -> None:
        """Explain in the summary why nothing was run."""
        summary = self._summary
        summary.status = "finished before" if counters.items else "nothing to do"
        summarize(summary, self._records, state, counters, self._given.has if self._given else None)
        if self._settings.again and not self._given:
            summary.why = (
                "nothing was run or deleted: --again needs input items; supply the items to run the job "
                "again from scratch"
            )
        elif counters.items:
            done = count(counters.done, "item was", "items were")
            failed = f", and {summary.failed} failed" if summary.failed else ""
            summary.why = f"nothing was run: {done} already done{failed}; use --again to rerun the whole job"
