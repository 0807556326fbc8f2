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
        """Set the last run time of the APScheduler job ``job_id``, after this process has run it. ``at`` is the Unix
        time at which the run was due. Any thread may call this.
        """
        if not RANDOM_ID.fullmatch(job_id):
            self._all[job_id] = at
        self._elsewhere.pop(job_id, None)

    def load(self, stored: bytes | None) -> None:
        """Load the last run times of APScheduler jobs from ``stored``, the JSON that was saved before a failover. If a
        job already has a later time here, keep that one.
        """
        for job_id, at in json.loads(stored or b"{}").items():
            # Never move a job's last run time backwards. This process may have run the job again and
            # then failed to save the time.
            if at > self._all.get(job_id, 0.0):
                self._all[job_id] = self._elsewhere[job_id] = at

    def take(self, job_id: str) -> float | None:
        """Remove and return the Unix time at which another process last ran the APScheduler job ``job_id``. Return None
        if no such time is stored, as on a second call.
        """
        return self._elsewhere.pop(job_id, None)

    def dump(self, present: Collection[str], max_bytes: int) -> bytes:
        """Encode each scheduled job's last run time as JSON, dropping the oldest times to fit ``max_bytes``. A
        scheduler that loads the JSON treats a dropped job as new.

        ``present`` has the ids of the existing jobs. Times of deleted jobs are included too, up to `KEPT` of them.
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
