"""What a job notes beside its state: its command, and which failed items not to retry."""

import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import NamedTuple

from .state import JobState

MOST_IDS = 2000
"""The most ids in each list of `JobNotes`."""

MOST_PAIRS = 500
"""The most pairs in `JobNotes.failed_in_lists`. The notes must fit into one value on every engine."""


class JobNotes(NamedTuple):
    """The notes of one generation of a job."""

    generation: int
    command: str = ""
    """The digest of the last command that the job accepted; empty in the stored jobs of releases without notes."""
    failed: Mapping[str, int] = {}
    """The exit codes of the items that stopped the job, by id."""
    session: int = 0
    """The run for which ``unlisted`` holds. Other runs ignore it."""
    unlisted: Sequence[str] | None = None
    """The failed items that are no longer in the input; None until that is known."""
    failed_in_lists: Sequence[Sequence[str]] = ()
    """Pairs of the key of a list that was cut short, and the id of a failed item of that list."""

    @staticmethod
    def load(data: bytes | None, state: JobState) -> JobNotes:
        """Decode ``data``. The notes are empty if it is missing, or from another generation."""
        if data and (fields := json.loads(data))["generation"] == state.generation:
            return JobNotes(**{name: fields[name] for name in JobNotes._fields if name in fields})
        return JobNotes(state.generation)

    def dump(self) -> bytes:
        return json.dumps(self._asdict()).encode()

    def left_out(self, state: JobState) -> frozenset[str]:
        """Return the ids of the failed items that the current run does not retry."""
        return frozenset(self.unlisted or ()) if self.session == state.session else frozenset()

    def with_failures(self, codes: Mapping[str, int]) -> JobNotes:
        failures = list({**self.failed, **codes}.items())
        return self._replace(failed=dict(failures[-MOST_IDS:]))

    def with_cut_list(self, key: str, has: Callable[[str], bool]) -> JobNotes:
        """Return a copy that says which failed items the list ``key`` has."""
        pairs = [*self.failed_in_lists, *((key, id) for id in self.failed if has(id))]
        return self._replace(failed_in_lists=pairs[-MOST_PAIRS:])

    def compared(self, session: int, dead: Iterable[str], is_wanted: Callable[[str], bool]) -> JobNotes:
        """Return a copy that leaves out the failed and ``dead`` items for which ``is_wanted(id)`` is false."""
        if self.session == session and self.unlisted is not None:
            # An item is left out only if no member wants it.
            candidates = self.unlisted
        else:
            candidates = tuple(dict.fromkeys([*self.failed, *dead]))
        left = tuple(id for id in candidates if not is_wanted(id))
        return self._replace(session=session, unlisted=left[:MOST_IDS])
