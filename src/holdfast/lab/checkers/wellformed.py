"""Check the history itself: ids are unique, every end has a beginning, and there are ``start`` and ``end`` events.

A violation shows a fault of the program that wrote the history, not of the locks. The other checkers cannot be relied
on for such a history. An event costs O(1).
"""

from __future__ import annotations

from collections.abc import Iterable

from ..history import ENDS, Event
from .holders import Name
from .verdict import Verdict


def check(events: Iterable[Event]) -> Verdict:
    """Check that a test's recorded history is well-formed, and return the verdict.

    Each lock request and each operation must have a unique id. One that ends must have a recorded
    beginning, and must end only once.
    """
    verdict = Verdict("wellformed")
    begun: dict[tuple[str, Name], Event] = {}
    ended: dict[tuple[str, Name], Event] = {}
    over: dict[tuple[str, Name], Event] = {}
    seen: set[str] = set()
    for event in events:
        what = event["what"]
        seen.add(what)
        verdict.checked += 1
        if what in ("ask", "call"):
            name = what, event["id"]
            if begun.setdefault(name, event) is not event:
                verdict.add("id twice", f"the id {event['id']!r} is used twice", begun[name], event)
        elif what in ENDS:
            name = ENDS[what], event["id"]
            if ended.setdefault(name, event) is not event:
                verdict.add("two ends", f"{event['id']!r} ended twice", ended[name], event)
        elif what in ("lost", "left"):
            over.setdefault(("ask", event["id"]), event)
    for name, event in (over | ended).items():
        # Report each operation that has an end event but no start event. This can be checked only after all events have
        # been read, because the grant of a partition may be recorded before the request for it.
        if name not in begun:
            verdict.add("no beginning", f"{event['what']!r} of the id {event['id']!r}, which has no beginning", event)
    missing = [what for what in ("start", "end") if what not in seen]
    if missing:
        verdict.undecided.append(f"the history has no {' and no '.join(missing)} event: check that it is complete")
    return verdict
