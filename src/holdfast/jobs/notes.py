"""Extra data that the processes of a batch job store on the server, next to the job's main state.

It records which command the job was started with, and which items have failed. It also lists the failed items that are
skipped because the user removed them from the input.

Older releases of holdfast neither read nor change this data.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from .state import JobState

MOST_IDS = 2000
"""How many items a list in the notes has, at most."""


class JobNotes(NamedTuple):
    """Extra data stored beside a batch job's state: a digest of the command line that the job was started with, and
    the items that have failed.

    The data is discarded when a finished job is run again from scratch. ``generation`` counts these restarts.
    """

    generation: int
    command: str = ""
    """The digest of the command with which this generation began; empty if an older release began it."""
    failed: Mapping[str, int] = {}
    """The items that have stopped the job, by id, with their exit codes."""
    session: int = 0
    """The session in which ``unlisted`` was written."""
    unlisted: tuple[str, ...] | None = None
    """The ids of failed items that are in no input of this session; None if no input was compared yet."""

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
        """Encode this record of a job's command and failed items as JSON for storage."""
        return json.dumps(self._asdict()).encode()

    def has_other_command(self, command: str) -> bool:
        """Return whether the job was started with a different command line.

        ``command`` is the digest of the command line to compare with. Return False if the
        job's original one is unknown.
        """
        return self.command not in ("", command)

    def left_out(self, state: JobState) -> frozenset[str]:
        """Return the ids of the items that the current run of a batch job skips.

        These items failed in an earlier run, and the user has since removed them from the input.
        """
        return frozenset(self.unlisted or ()) if self.session == state.session else frozenset()

    def with_failures(self, codes: Mapping[str, int]) -> JobNotes:
        """Return a copy of this object that also lists the items in ``codes`` as having failed
        and stopped the batch job.

        ``codes`` maps each item's id to the exit code of its command.
        """
        return self._replace(failed=dict(list({**self.failed, **codes}.items())[-MOST_IDS:]))

    def compared(self, session: int, dead: Iterable[str], is_wanted: Callable[[str], bool]) -> JobNotes:
        """Work out which failed items of a batch job to skip. Return a copy of this object with their ids
        in the field ``unlisted``.

        The candidates are the items that stopped the job, and the ids in ``dead``, the job's dead-letter
        list. ``is_wanted(id)`` returns whether this process wants to retry an item, usually because the
        item is still in its input.

        Each process calls this with the same ``session``, the number of the job's current run. An item is skipped only
        if none of them wants to retry it.
        """
        if self.session == session and self.unlisted is not None:
            candidates = self.unlisted
        else:
            candidates = tuple(dict.fromkeys([*self.failed, *dead]))
        left = tuple(one for one in candidates if not is_wanted(one))
        return self._replace(session=session, unlisted=left[:MOST_IDS])
