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
    """Extra data stored beside a batch job's state: a hash of the job's command line, and the items that have failed.

    A user can rerun a finished job from scratch. Each such rerun gets a new number, the field ``generation``. Data with
    an older number is discarded.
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
        """Decode ``data`` into a `JobNotes` object, which holds a digest of a batch job's command and
        the items that have failed.

        Return an empty object if ``data`` is empty, or if the job's current ``state`` shows that the job was restarted
        from scratch after ``data`` was written.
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
        """Serialize these job notes to JSON bytes, for storing on the server."""
        return json.dumps(self._asdict()).encode()

    def has_other_command(self, command: str) -> bool:
        """Return whether the job was started with a different command line.

        ``command`` is the digest of the command line to compare with. Return False if the
        job's original one is unknown.
        """
        return self.command not in ("", command)

    def left_out(self, state: JobState) -> frozenset[str]:
        """Return the ids of the previously failed items that the current run of a batch job must not retry.

        The server still stores these items, but the user has removed them from the input.
        """
        return frozenset(self.unlisted or ()) if self.session == state.session else frozenset()

    def with_failures(self, codes: Mapping[str, int]) -> JobNotes:
        """Return a copy of this record of a batch job's failures, with more failed items added.

        ``codes`` maps each item's id to the exit code of its command. Pass only failures that made the job stop.
        """
        return self._replace(failed=dict(list({**self.failed, **codes}.items())[-MOST_IDS:]))

    def compared(self, session: int, dead: Iterable[str], is_wanted: Callable[[str], bool]) -> JobNotes:
        """Work out which of a batch job's failed items to skip. Return a copy of this object with their ids
        in the field ``unlisted``.

        An item is skipped only if no process wants to retry it. So each process calls this once, and saves the result
        for the next. If ``is_wanted(id)`` is true for an item, the call takes that item off the list.

        ``session`` is the number of the job's current run. The first call of a run starts with a list of all failed
        items. These are the items that stopped the job, plus ``dead``, the ids in its dead-letter list.
        """
        if self.session == session and self.unlisted is not None:
            candidates = self.unlisted
        else:
            candidates = tuple(dict.fromkeys([*self.failed, *dead]))
        left = tuple(one for one in candidates if not is_wanted(one))
        return self._replace(session=session, unlisted=left[:MOST_IDS])
