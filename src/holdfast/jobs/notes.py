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
        """Return a copy of this `JobNotes` with more failed work items recorded. ``codes`` maps
        their ids to their exit codes.

        Use it for failures that made the batch job stop.
        """
        return self._replace(failed=dict(list({**self.failed, **codes}.items())[-MOST_IDS:]))

    def compared(self, session: int, dead: Iterable[str], is_wanted: Callable[[str], bool]) -> JobNotes:
        """Return a copy of this `JobNotes` that lists the failed items to skip in run number
        ``session`` of a batch job.

        An item is skipped if ``is_wanted(id)`` is false. ``dead`` has the ids of permanently failed
        items, which are checked too.
        """
        if self.session == session and self.unlisted is not None:
            # Another worker has already listed the items to skip, in `unlisted`. We may only shorten that list, because
            # an item is retried if any worker asks for it.
            candidates = self.unlisted
        else:
            candidates = tuple(dict.fromkeys([*self.failed, *dead]))
        left = tuple(one for one in candidates if not is_wanted(one))
        return self._replace(session=session, unlisted=left[:MOST_IDS])
