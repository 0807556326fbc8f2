"""What a job notes of the lists that are not published to their end.

A process notes its list when it joins, and deletes the note after it has published the last item. So a note that is
left when nobody publishes means that a list was cut short, however its process has ended.
"""

import json
from typing import NamedTuple

from .items import InputFingerprint
from .state import JobState

MOST_LISTS = 1000
"""About so many notes fit into one value on every engine."""


class OpenList(NamedTuple):
    """What the process ``owner`` has read of its list. ``first`` and ``last`` are ids of items."""

    owner: str
    read: InputFingerprint
    first: str = ""
    last: str = ""
    has_ended: bool = False
    """Whether the process has read the whole list."""


type OpenLists = dict[str, OpenList]
"""The open lists of a job, oldest first. Each process draws a random key for its own."""


def load_lists(data: bytes | None, state: JobState) -> OpenLists:
    """Decode ``data``. There are no open lists if it is missing, or from another generation."""
    if not data or (fields := json.loads(data))["generation"] != state.generation:
        return {}
    return {
        key: OpenList(owner, InputFingerprint(*read), *rest) for key, (owner, read, *rest) in fields["lists"].items()
    }


def dump_lists(lists: OpenLists, state: JobState) -> bytes | None:
    """Encode ``lists``, or return None if there are none."""
    notes = list(lists.items())
    if len(notes) > MOST_LISTS:
        # One note stands for all that are dropped. It matches no list, so the job stays incomplete until accepted.
        oldest = notes[0][1]
        notes = [("dropped", OpenList(oldest.owner, InputFingerprint(oldest.read.items))), *notes[1 - MOST_LISTS :]]
    return json.dumps({"generation": state.generation, "lists": dict(notes)}).encode() if notes else None
