"""Deletes the queues that clients have left behind: those of short or killed processes, and the records of `once`.

A client that creates a queue later looks at others, page by page and in random order within a page, until it has met a
few that have to stay. So the clients that add documents remove more than they add, and a client that only reuses names
pays nothing.
"""

import contextlib
import functools
import json
from collections.abc import Callable, Container, Iterator

from ...model import NEVER_S
from ..common.full import Full
from . import cleaning
from .contents import QUEUE, from_text
from .documents import Documents
from .requests import Deadline
from .stamps import QueueState, judged
from .steps import Steps
from .store import Document
from .timing import EXACT, ROUGH

SWEEP_S = 60.0
"""How long after it has created a queue a client sweeps, unless it closes before."""

MISSES = 3
"""How many queues that have to stay end a sweep. Each queue that is left to sweeps adds as many, so that they find one
to delete for each new one while a quarter of all queues can go.
"""

MOST_OWED = 100
"""With this many misses to go, a sweep is behind: it is due at once, and releases help with it."""

FULL_LIST = 100
"""A list of this many keys may have more behind it."""

NO_ROOM_S = 1.0
"""For how long a client does not search a full backend again after it has found nothing to delete."""


class Sweeper:
    """The sweep that one client owes. Its next step is due at the time ``at``."""

    def __init__(self, documents: Documents, prefix: str, random: Callable[[], float]) -> None:
        self.at = NEVER_S
        self._documents = documents
        self._prefix = prefix
        self._random = random
        self._created = ""
        self._misses = 0
        self._keys: Iterator[str] = iter(())
        # The next sweep goes on after the last page of this one, or live queues could hide all that follow them.
        self._after = ""
        self._has_read_first_page = False
        self._makes_room_at = -NEVER_S

    @property
    def is_behind(self) -> bool:
        return self._misses >= MOST_OWED

    def owe(self, key: str, *, is_left: bool = False) -> None:
        """Plan a sweep, because the queue ``key`` was created. If it ``is_left`` to others, the sweep gets longer."""
        self._created = key
        self._misses = max(MISSES, self._misses + (MISSES if is_left else 0))
        delay_s = 0.0 if self.is_behind else SWEEP_S
        self.at = min(self.at, self._documents.timing.now() + delay_s)

    def step(self, until: Deadline, own: Container[str], rest_s: float) -> Steps[None]:
        """List a page, or look at one queue that is not among ``own``. An error ends the sweep.

        Several threads may take steps at once, so that the sweep keeps up with what they create.
        """
        goes_on = False
        try:
            if (key := next(self._keys, None)) is not None:
                if not (yield from self.delete(key, until, rest_s)):
                    self._misses -= 1
            elif self._has_read_first_page and not self._after:
                return
            else:
                self.at = NEVER_S
                found = yield from self._next_page(until)
                self._keys = iter(sorted((key for key in found if key not in own), key=lambda _: self._random()))
            goes_on = self._misses > 0
        finally:
            if goes_on:
                self.at = self._documents.timing.now()
            else:
                self._keys = iter(())
                self.at = NEVER_S
                self._misses = 0
                self._has_read_first_page = False

    def make_room(self, until: Deadline, rest_s: float) -> Steps[None]:
        """Sweep the next page at once, for the caller's retry.

        No client can create a queue in a full backend, so none would ever owe a sweep.
        """
        now = self._documents.timing.now
        if now() < self._makes_room_at:
            return
        # This keeps other callers from sweeping at the same time. It also runs out if this sweep raises an error.
        self._makes_room_at = now() + until.left_s + NO_ROOM_S
        yield from self._documents.prepare(until, only_reads=True)
        has_room = False
        for key in sorted((yield from self._next_page(until)), key=lambda _: self._random()):
            # The rest of the time is for the last deletion, whose timeout would look like a failure of the backend.
            if until.left_s < until.timeout_s / 2:
                break
            has_room |= yield from self.delete(key, until, rest_s)
        self._makes_room_at = now() + (0.0 if has_room else NO_ROOM_S)

    def _next_page(self, until: Deadline) -> Steps[list[str]]:
        ask = functools.partial(self._documents.ask, until, "list", self._prefix)
        is_first = not self._after
        found: list[str] = list((yield from ask(self._after)))
        self._after = found[-1] if len(found) >= FULL_LIST else ""
        self._has_read_first_page |= is_first
        if is_first and self._after:
            # A short process gets no further, so it also looks among the names that begin like its own. If those are
            # numbered, the oldest come first.
            words = self._created.removeprefix(self._prefix).split("-")
            found += yield from ask(self._prefix + "-".join(words[: 1 + int(self._random() * len(words))]))
        return sorted(set(found))

    def delete(self, key: str, until: Deadline, rest_s: float | None) -> Steps[bool]:
        """Delete a queue without live claims, and return whether it is gone.

        Its token and tombstones must be ``rest_s`` seconds old, unless that is None.
        """
        documents = self._documents
        timing = self._documents.timing
        ask = functools.partial(documents.ask, until)
        found: Document | None = yield from ask("read", key)
        if found is None:
            return True
        state = from_text(QUEUE, "", found, None, timing).state
        assert state is not None
        if self._cutoff(state, found.text, rest_s) is None:
            return False
        yield from documents.read_clock(until)  # a reading counts only if it is newer than the document
        if (cutoff := self._cutoff(state, found.text, rest_s)) is None:
            return False
        try:
            yield from documents.floor.cover(ask, state.last_token, cutoff)
        except Full:
            if rest_s is None:
                raise
            # Only a deletion makes room for the floor. Until the floor follows, tokens rise because the backend's
            # clock has passed this queue's last token by `rest_s`.
            is_gone = bool((yield from ask("delete", key, found.version)))
            with contextlib.suppress(Full):  # the floor of a later deletion covers this queue too
                yield from documents.floor.cover(ask, state.last_token, cutoff)
            return is_gone
        return bool((yield from ask("delete", key, found.version)))

    def _cutoff(self, state: QueueState, text: str, rest_s: float | None) -> int | None:
        """Return None if the queue has to stay, and otherwise a floor that serves others of its age too."""
        timing = self._documents.timing
        reading = timing.reading()
        shift_s = timing.shift_s()
        now = timing.now()
        queue = judged(state, reading, shift_s, now).queue
        if queue is not None and any(entry.ends_at > now for entry in queue.claims.values()):
            return None
        has_clock = reading.clock in (EXACT, ROUGH)
        date = reading.earliest(now) if has_clock else now + shift_s
        if rest_s is not None:
            # Dates that a client's wall clock has written, or judges, get a wide margin.
            ages = [(state.last_token / 1e6, rest_s if has_clock else cleaning.SPARE_S)]
            margin_s = 0.0 if reading.clock == EXACT else cleaning.SPARE_S
            ages += [(end, margin_s) for end, _ in json.loads(text).get("tombstones", {}).values()]
            if any(at + least_s > date for at, least_s in ages):
                return None
        return int((date - (rest_s or 0.0)) * 1e6) if has_clock else 0
