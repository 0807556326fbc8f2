"""Deletes the queues that other clients have left behind: those of short or killed processes.

A client that creates a queue later looks at others, in random order, until it has met a few that have to stay. So the
clients that add documents remove more than they add, and a client that only reuses names pays nothing.
"""

from __future__ import annotations

import functools
import json
from collections.abc import Callable, Container

from ...model import NEVER_S
from . import cleaning
from .contents import QUEUE, from_text, name_in
from .documents import Documents
from .requests import Deadline
from .stamps import QueueState, judged
from .steps import Steps
from .store import Document
from .timing import EXACT, ROUGH

SWEEP_S = 60.0
"""How long after it has created a queue a client sweeps, unless it closes before."""

MISSES = 3
"""How many queues that have to stay end a sweep."""

FULL_LIST = 100
"""A list of this many keys may have more behind it."""


class Sweeper:
    """The sweep that one client owes. Its next step is due at the time ``at``."""

    def __init__(self, documents: Documents, prefix: str, random: Callable[[], float]) -> None:
        self.at = NEVER_S
        self._documents = documents
        self._prefix = prefix
        self._random = random
        self._created = ""
        self._misses = 0
        self._keys: list[str] | None = None

    def owe(self, key: str, *, is_left: bool = False) -> None:
        """Plan a sweep, because the queue ``key`` was created. If it ``is_left`` to others, the sweep gets longer."""
        self._created, self._misses = key, max(MISSES, self._misses + MISSES * is_left)
        self.at = min(self.at, self._documents.timing.now() + SWEEP_S)

    def step(self, until: Deadline, own: Container[str], rest_s: float) -> Steps[None]:
        """List the queues, or look at one that is not among ``own``. An error ends the sweep."""
        keys, self._keys, self.at = self._keys, None, NEVER_S
        if keys is None:
            found = set((yield from self._documents.ask(until, "list", self._prefix, "")))
            if len(found) >= FULL_LIST:
                found.update((yield from self._documents.ask(until, "list", self._prefix, self._created)))
            keys = [key for key in sorted(found) if key not in own]
            keys.sort(key=lambda _: self._random())
        elif not (yield from self.delete(keys.pop(), until, rest_s)):
            self._misses -= 1
        if keys and self._misses > 0:
            self._keys, self.at = keys, self._documents.timing.now()
        else:
            self._misses = 0

    def delete(self, key: str, until: Deadline, rest_s: float | None) -> Steps[bool]:
        """Delete a queue without live claims, and return whether it is gone.

        Its token and tombstones must be ``rest_s`` seconds old, unless that is None.
        """
        documents, timing = self._documents, self._documents.timing
        ask = functools.partial(documents.ask, until)
        found: Document | None = yield from ask("read", key)
        if found is None:
            return True
        state = from_text(QUEUE, name_in(found.text), found.text, found.version, None, timing).state
        assert state is not None
        if self._cutoff(state, found.text, rest_s) is None:
            return False
        yield from documents.read_clock(until)  # a reading counts only if it is newer than the document
        if (cutoff := self._cutoff(state, found.text, rest_s)) is None:
            return False
        yield from documents.floor.cover(ask, state.last_token, cutoff)
        return bool((yield from ask("delete", key, found.version)))

    def _cutoff(self, state: QueueState, text: str, rest_s: float | None) -> int | None:
        """Return None if the queue has to stay, and otherwise a floor that serves others of its age too."""
        timing = self._documents.timing
        reading, shift_s, now = timing.reading(), timing.shift_s(), timing.now()
        queue = judged(state, reading, shift_s, now).queue
        if queue is not None and any(entry.ends_at > now for entry in queue.claims.values()):
            return None
        has_clock = reading.clock in (EXACT, ROUGH)
        date = reading.earliest(now) if has_clock else now + shift_s
        if rest_s is not None:
            # Dates that a client's wall clock has written, or judges, get a wide margin.
            ages = [(state.last_token / 1e6, rest_s if has_clock else cleaning.SPARE_S)]
            margin_s = cleaning.SPARE_S * (reading.clock != EXACT)
            ages += [(end, margin_s) for end, _ in json.loads(text).get("tombstones", {}).values()]
            if any(at + least_s > date for at, least_s in ages):
                return None
        return int((date - (rest_s or 0.0)) * 1e6) if has_clock else 0
