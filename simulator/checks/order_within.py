"""Checks that the callers of one process get a lock in their order, also if they wait inside the process.

It reads three events besides the usual ones:

- ``options`` follows the ``ask`` of each caller that is willing to wait, and excludes its like.
- ``waits`` says that hooks were told of the caller's wait.
- ``races`` lists the claims that were sent while the caller's own was on its way to the engine. They may arrive first.
"""

from __future__ import annotations

from collections.abc import Sequence

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event


def check(events: Sequence[Event]) -> Verdict:
    """Check that nobody is served after a caller of its host that has equal options, and asked while it waited."""
    verdict = Verdict("order within")
    asks: dict[str, Event] = {}
    waiting: set[str] = set()
    ahead_of: dict[str, list[str]] = {}
    overtaken_by: dict[str, list[Event]] = {}
    races: set[tuple[str, str]] = set()
    for event in events:
        what = event["what"]
        id = event.get("id", "")
        if what == "options":
            asks[id] = event
            ahead_of[id] = [other for other in waiting if _are_alike(asks[other], event)]
        elif what == "waits" and id in asks:
            waiting.add(id)
        elif what == "races":
            races.update((id, claim) for claim in event["claims"])
        elif what == "gave_up":
            waiting.discard(id)
        elif what == "own" and id in asks:
            verdict.checked += id in waiting
            waiting.discard(id)
            for other in ahead_of[id]:
                overtaken_by.setdefault(other, []).append(event)
            for rival in (own for own in overtaken_by.get(id, ()) if (id, own["claim"]) not in races):
                text = f"{id} waited before {rival['id']} asked with equal options, but was served later"
                verdict.add("overtaken", text, asks[id], rival, event)
    return verdict


def _are_alike(first: Event, second: Event) -> bool:
    return (first["who"], first["options"]) == (second["who"], second["options"])
