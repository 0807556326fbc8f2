"""Checks that the events recorded by a test are complete and consistent in themselves.

Ids must be unique, and every outcome must belong to a recorded request. The recording must also have its opening
``start`` event and its closing ``end`` event.

A violation here is a bug in the program that recorded the events, not in the locks. The other checkers cannot be relied
on in that case. The check takes constant time per event.
"""

from collections.abc import Iterable

from ..history import ENDS, Event
from .holders import Name
from .verdict import Verdict


def check(events: Iterable[Event]) -> Verdict:
    """Check that a test's event log is well-formed, and return a `Verdict` that lists any problems.

    Each claim, read and write must have a unique id. Each result must belong to a logged request, and no
    request may have two results.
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
        # Every reply in the log needs a matching request. Check this only after reading the whole log, because the two
        # can be logged out of order.
        if name not in begun:
            verdict.add(
                "no beginning",
                (
                    f"the event {event['what']!r} with the id {event['id']!r} has no beginning: no request with that "
                    "id was recorded"
                ),
                event,
            )
    missing = [what for what in ("start", "end") if what not in seen]
    if missing:
        verdict.undecided.append(
            f"the test's recorded history has no {' and no '.join(missing)} event: check that it is complete"
        )
    return verdict
