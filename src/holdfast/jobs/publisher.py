"""The background thread that uploads one process's input items to the server, where all processes of
a batch job can read them.

After the upload, the thread looks for the job's previously failed items in that input. The user may have removed some
of them on purpose. The job skips those instead of retrying them.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Generator

from ..clock import monotonic
from ..errors import LeaseLost, OutcomeUnknown, StaleToken, Unavailable
from .job_input import JobInput
from .partitions import OwnedPartitions
from .publishing import StreamPublisher, publish
from .records import JobRecords
from .results import dead_items

OUTAGE_S = 60.0
"""How many seconds a batch job's process keeps retrying a server that does not answer. After that, the
process fails with the error.
"""

RETRY_S = 1.0

PAUSE_S = 0.25
"""How many seconds to collect a batch job's input lines between two uploads to the server. This applies while the
input is still being read.
"""


class InputPublisher:
    """An uploader that sends work items to the server, where all workers of a batch job can fetch them. ``is_done`` is
    True once it has finished.

    With ``retries_dead=True``, it also marks all failures from the job's earlier runs for retry.
    """

    def __init__(self, records: JobRecords, given: JobInput, partitions: OwnedPartitions, retries_dead: bool) -> None:
        self.is_done = False
        self.had_dead = False  # whether the job's dead-letter list had items when this process joined
        self._records = records
        self._given = given
        self._partitions = partitions
        self._retries_dead = retries_dead

    @contextlib.contextmanager
    def announced(self) -> Generator[None]:
        """Tell the other workers of a batch job that this process is still submitting work, for the
        duration of a ``with`` block.

        The announcement is a lease on the server.
        """
        lease = self._records.publishers().join(ttl_s=self._records.ttl_s)
        try:
            yield
        finally:
            with contextlib.suppress(LeaseLost):
                lease.release()

    def run(self, announced: contextlib.ExitStack) -> None:
        """Upload all of this process's input items for the batch job to the server, retrying after interruptions.

        ``announced`` is an `ExitStack` that holds a lease. The job's other processes see that lease, and know that more
        items are coming. This method releases the lease when the upload ends.
        """
        partitions = self._partitions
        with announced:
            if self._given:
                if self._given.is_complete:
                    self._repeat(
                        lambda: publish(
                            self._records, partitions.state, self._given, self._may_go_on, partitions.reload
                        )
                    )
                else:
                    self._follow_input()
                if self._may_go_on():
                    self._repeat(self._update_skip_list)
        self.is_done = True

    def _may_go_on(self) -> bool:
        return not self._partitions.stopping

    def _follow_input(self) -> None:
        """Upload a batch job's input items to the server while the input is still being read. Return when the input
        ends, or when this process stops working on the job.
        """
        publisher = StreamPublisher(self._records, self._given)
        is_complete = False
        while not is_complete and self._may_go_on():
            is_complete = self._given.wait_until_complete(PAUSE_S)
            self._repeat(lambda: publisher.publish(self._partitions.state, self._may_go_on, self._partitions.reload))

    def _update_skip_list(self) -> None:
        """Update the server's list of failed items that this rerun of a batch job will skip.

        An item that failed earlier stays off the list if the user has supplied it to this process
        again. The job then retries it.
        """
        records, state = self._records, self._partitions.state
        dead = [one.id for one, _ in dead_items(records)] if self.had_dead else []
        if dead or records.notes(state).failed:
            records.change_notes(state, lambda notes: notes.compared(state.session, dead, self._is_wanted))

    def _is_wanted(self, id: str) -> bool:
        """Return whether to retry the item ``id``, which failed in an earlier run of the batch job.

        It is retried if the user gave it to this process as input again, or asked to retry all failed items.
        """
        return self._retries_dead or self._given.has(id)

    def _repeat(self, request: Callable[[], None]) -> None:
        """Call the function ``request``, and retry it for up to `OUTAGE_S` seconds if it fails because the server is
        unreachable or a lock was lost.
        """
        until = monotonic() + OUTAGE_S
        while True:
            try:
                return request()
            except (StaleToken, LeaseLost, Unavailable, OutcomeUnknown):
                if monotonic() > until:
                    raise
                time.sleep(RETRY_S)
