"""What the members of a job write down beside its state: its command, and failures that no longer count.

Members of older releases neither read nor change these notes.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from typing import NamedTuple

from .state import JobState

MOST_IDS = 2000
"""How many items a list in the notes has, at most."""


class JobNotes(NamedTuple):
    """Extra data stored beside a batch job's state: the command with which the job began, and
    the items that have failed.

    The data applies to one generation of the job. A new generation begins when a finished job is run again.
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

    def is_of_another(self, command: str) -> bool:
        """Return whether the job was started with a different command than the one whose digest is ``command``. Return
        False if the job's command is unknown.
        """
        return self.command not in ("", command)

    def left_out(self, state: JobState) -> frozenset[str]:
        """Return the ids of a batch job's items that failed in an earlier run, and that are not retried because they
        are not in the input of the current run.
        """
        return frozenset(self.unlisted or ()) if self.session == state.session else frozenset()

    def with_failures(self, codes: Mapping[str, int]) -> JobNotes:
        """Return a copy of this record of a batch job, with more failed items added to it.

        ``codes`` maps the id of each item whose failure stopped the job to the exit code of its command.
        """
        return self._replace(failed=dict(list({**self.failed, **codes}.items())[-MOST_IDS:]))

    def compared(self, session: int, dead: Iterable[str], is_wanted: Callable[[str], bool]) -> JobNotes:
        """Find the previously failed items of a batch job that are no longer in its input. Return a copy of this record
        with their ids in ``unlisted``.

        ``dead`` has the ids on the job's dead-letter list. ``is_wanted(id)`` returns whether this process still wants
        to run that item. ``session`` identifies the current run of the job. An item counts as unlisted only if no
        process in that run has wanted it.
        """
        if self.session == session and self.unlisted is not None:
            candidates = self.unlisted
        else:
            candidates = tuple(dict.fromkeys([*self.failed, *dead]))
        left = tuple(one for one in candidates if not is_wanted(one))
        return self._replace(session=session, unlisted=left[:MOST_IDS])
