"""The last run of each in-memory job, which the leader saves in a cell for the next leader."""

import json
import re
from collections.abc import Collection

KEPT = 500
"""How many last runs are kept of jobs that this scheduler lacks: they may have finished, or not be added yet."""

RANDOM_ID = re.compile("[0-9a-f]{12}4[0-9a-f]{19}")
"""The ids that APScheduler gives to jobs without one. They never exist in another process."""


class LastRuns:
    """The scheduled time of each job's most recent run, as a Unix timestamp by job id."""

    def __init__(self) -> None:
        self._all: dict[str, float] = {}
        self._elsewhere: dict[str, float] = {}
        """The last runs by other processes, until this one has rescheduled or run the job."""

    def note(self, job_id: str, at: float) -> None:
        """Note a run by this process that was due at the Unix time ``at``. Any thread may call this."""
        if not RANDOM_ID.fullmatch(job_id):
            self._all[job_id] = at
        self._elsewhere.pop(job_id, None)

    def load(self, stored: bytes | None) -> None:
        """Take in the result of another leader's `dump`."""
        for job_id, at in json.loads(stored or b"{}").items():
            # This process may have run the job again, and failed to save that.
            if at > self._all.get(job_id, 0.0):
                self._all[job_id] = self._elsewhere[job_id] = at

    def take(self, job_id: str) -> float | None:
        """Remove and return when another process last ran the job, or None."""
        return self._elsewhere.pop(job_id, None)

    def dump(self, present: Collection[str], max_bytes: int) -> bytes:
        """Return the last runs as JSON, without the oldest if they exceed ``max_bytes``. Those jobs then count as new.

        Of the jobs that are not ``present``, up to `KEPT` are included.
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
