"""Keeps track of the latest run of each APScheduler job in an in-memory job store.

The leading scheduler saves these times on the server. The next leader loads them and continues the schedule from there.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection

KEPT = 500
"""A limit on how many absent jobs keep their last run time. A job is absent if this scheduler does not have it: it may
be a finished one-off job, or not have been added here yet.
"""

RANDOM_ID = re.compile("[0-9a-f]{12}4[0-9a-f]{19}")
"""A pattern for the random ids that APScheduler generates when the user gives a job no id. Such an id never
exists in another process.
"""


class LastRuns:
    """The scheduled time of each job's most recent run, as a Unix timestamp by job id."""

    def __init__(self) -> None:
        self._all: dict[str, float] = {}
        self._elsewhere: dict[str, float] = {}
        """Maps a job's id to the time at which another process last ran that job. An entry is removed once this process
        has rescheduled the job from that time, or has run the job itself.
        """

    def note(self, job_id: str, at: float) -> None:
        """Record that this process ran the APScheduler job ``job_id``, which was due at the Unix time
        ``at``. Any thread may call this.
        """
        if not RANDOM_ID.fullmatch(job_id):
            self._all[job_id] = at
        self._elsewhere.pop(job_id, None)

    def load(self, stored: bytes | None) -> None:
        """Load the times at which scheduled jobs last ran from ``stored``, the JSON that the previous leader saved. If
        a job's time is already known, keep the later of the two.
        """
        for job_id, at in json.loads(stored or b"{}").items():
            # Use the loaded time only if it is later than the one already known. This process may have run the job more
            # recently without managing to save the time.
            if at > self._all.get(job_id, 0.0):
                self._all[job_id] = self._elsewhere[job_id] = at

    def take(self, job_id: str) -> float | None:
        """Return the Unix time at which another process last ran the job ``job_id``, or None if no new run is known.

        The caller computes the job's next run from that time. A second call returns None, until a
        later run has been loaded.
        """
        return self._elsewhere.pop(job_id, None)

    def dump(self, present: Collection[str], max_bytes: int) -> bytes:
        """Serialize the jobs' last run times as JSON, for the scheduler that becomes leader next.

        ``present`` contains the ids of the jobs in this process's memory. If the result would exceed ``max_bytes``, the
        jobs that ran longest ago are left out, and the next leader starts their schedules afresh.
        """
        absent = [job_id for job_id in self._all.copy() if job_id not in present]
        if len(absent) > KEPT:
            for job_id in sorted(absent, key=self._all.__getitem__)[:-KEPT]:
                del self._all[job_id]
                self._elsewhere.pop(job_id, None)
        stored = self._all.copy()
        while len(record := json.dumps(stored).encode()) > max_bytes:
            latest = sorted(stored, key=stored.__getitem__)[len(stored) // 10 + 1 :]
            stored = {job_id: stored[job_id] for job_id in latest}
        return record
