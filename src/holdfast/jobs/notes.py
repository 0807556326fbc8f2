"""Defines `JobNotes`, extra data that a batch job stores on the server next to its main state.

The notes record the job's command and its failed items. A user may remove a failed item from the input and run the job
again. The notes list such items too, so that they are not retried.

Older versions of holdfast neither read nor change the notes.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from .state import JobState

MOST_IDS = 2000
"""The maximum length of each list of item ids in `JobNotes`: the items that failed, and the items to skip."""


class JobNotes(NamedTuple):
    """Extra data that a batch job keeps on the server: a hash of its command line, and a list of its failed work items.

    ``generation`` goes up each time the user restarts the job from scratch. Notes from before a restart are ignored.
    """

    generation: int
    command: str = ""
    """A hash of the command with which the job was last started from scratch. It is empty if an older version
    of holdfast started the job.
    """
    failed: Mapping[str, int] = {}
    """Maps the id of a failed item to its command's exit code. Only failures that made the
    whole job stop are listed.
    """
    session: int = 0
    """Which run of the batch job chose the failed items to skip. Runs are numbered, and each run ignores
    the choices of the others.
    """
    unlisted: tuple[str, ...] | None = None
    """The ids of previously failed items to skip, because the user did not supply them again in this run of the job.

    None means that this has not been worked out yet. An empty tuple means that nothing is skipped.
    """

    @staticmethod
    def load(data: bytes | None, state: JobState) -> JobNotes:
        """Decode the JSON ``data`` into a `JobNotes` object, a batch job's record of its command
        and its failed work items.

        Return an empty record if there is no data, or if ``state`` shows that the job has since
        been restarted from scratch.
        """
        if data:
            fields = json.loads(data)
            if fields["generation"] == state.generation:
                unlisted = fields["unlisted"]
                return JobNotes(
                    state.generation,
                    fields["command"],
                    fields["failed"],
                    fields["session"],
                    None if unlisted is None else tuple(unlisted),
                )
        return JobNotes(state.generation)

    def dump(self) -> bytes:
        """Encode all fields of this object as JSON bytes, for storage on the server."""
        return json.dumps(self._asdict()).encode()

    def has_other_command(self, command: str) -> bool:
        """Return whether ``command``, the hash of a command line, differs from the hash that was saved when this batch
        job started. Return False if none was saved.
        """
        return self.command not in ("", command)

    def left_out(self, state: JobState) -> frozenset[str]:
        """Return the ids of the work items that the current run of a batch job must skip. They failed in an earlier
        run, and the user has not resubmitted them.
        """
        return frozenset(self.unlisted or ()) if self.session == state.session else frozenset()

    def with_failures(self, codes: Mapping[str, int]) -> JobNotes:
        """Return a copy of these notes on a batch job, with more work items recorded as having made the job abort.

        ``codes`` maps the id of each such item to its command's exit code.
        """
        return self._replace(failed=dict(list({**self.failed, **codes}.items())[-MOST_IDS:]))

    def compared(self, session: int, dead: Iterable[str], is_wanted: Callable[[str], bool]) -> JobNotes:
        """Work out which failed items a rerun of a batch job will skip. Return a copy of these
        notes with that skip list.

        A failed item is skipped if ``is_wanted(id)`` is false. Failed items are those in these notes, plus the
        permanently failed ones whose ids are in ``dead``. ``session`` is the rerun's number.
        """
        if self.session == session and self.unlisted is not None:
            # An item is skipped only if every worker agrees to skip it. Another worker has already saved its skip list
            # in `unlisted`, so only the items on that list can still be skipped.
            candidates = self.unlisted
        else:
            candidates = tuple(dict.fromkeys([*self.failed, *dead]))
        left = tuple(one for one in candidates if not is_wanted(one))
        return self._replace(session=session, unlisted=left[:MOST_IDS])
