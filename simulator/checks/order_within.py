"""Checks that the callers of one process get a lock in their order, also if they wait inside the process.

Two exceptions are allowed:

- Under overload, a caller may be passed if its ``timeout_s`` is too near its end: it has used a tenth of its time, and
  has less left than three times the longest turn of its process: a wait in the engine's queue, or a hold in a cohort.
- An evicted waiter has lost its place. It is ahead only of those who call after it has queued again.

The check reads seven events besides the usual ones:

- ``calls`` follows the ``ask`` of each caller that is willing to wait, and excludes its like. It has the ``timeout_s``.
- ``waits`` says that hooks were told of the caller's wait.
- ``sends`` says that a caller first sends or inherits its ``claim``, and whether the lock ``is_overloaded`` then.
- ``held_in_cohort`` says that a caller has released a shared claim, which it has held ``since`` then.
- ``entered`` ends each request that sends the caller's ``claim``, which has a new id after an eviction.
- ``races`` lists the claims that were sent while the caller's own was on its way to the engine. They may arrive first.
- ``expired`` says that the caller sends its claim again, since the lease of its place has run out. It has the ``token``
  of that place. A later caller that passes it only for this reason is a violation of the kind "expired", which has an
  excuse of its own.
"""

from collections import defaultdict
from collections.abc import Sequence

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

LATE_FROM = 0.1
LATE_TURNS = 3


def check(events: Sequence[Event]) -> Verdict:
    """Check that nobody is served after a caller of its host that asked while it waited, unless it was late."""
    verdict = Verdict("order within")
    calls: dict[str, Event] = {}
    waiting: set[str] = set()
    skipped: set[str] = set()
    ahead_of: dict[str, list[str]] = {}
    overtaken_by: dict[str, list[Event]] = {}
    races: set[tuple[str, str]] = set()
    sent_at: dict[str, float] = {}
    first_expired_token: dict[str, int] = {}
    longest_turn_s: dict[str, float] = defaultdict(float)  # by host
    callers = {event["claim"]: event["id"] for event in reversed(events) if event["what"] in ("sends", "entered")}
    evicted: dict[str, str] = {}  # the claim of each evicted caller that has not queued again
    for event in events:
        what = event["what"]
        id = event.get("id", "")
        if what in ("own", "gave_up") and id in sent_at:
            longest_turn_s[event["who"]] = max(longest_turn_s[event["who"]], event["at"] - sent_at.pop(id))
        if what == "calls":
            calls[id] = event
            ahead_of[id] = [other for other in waiting - evicted.keys() if calls[other]["who"] == event["who"]]
        elif what == "fault":
            evicted |= {callers[claim]: claim for claim in event.get("waited", ()) if claim in callers}
            ahead_of = {one: [other for other in ahead if other not in evicted] for one, ahead in ahead_of.items()}
        elif what == "entered" and id in evicted and event["claim"] != evicted[id]:
            del evicted[id]
        elif what == "waits" and id in calls:
            waiting.add(id)
        elif what == "sends":
            sent_at[id] = event["at"]
            callers[event["claim"]] = id
            if event["is_overloaded"] and id in calls:
                turn_s = longest_turn_s[event["who"]]
                late = {other for other in ahead_of[id] if _is_late(calls[other], event["at"], turn_s)}
                ahead_of[id] = [other for other in ahead_of[id] if other not in late]
                skipped |= late & waiting - sent_at.keys()
        elif what == "held_in_cohort":
            longest_turn_s[event["who"]] = max(longest_turn_s[event["who"]], event["at"] - event["since"])
        elif what == "races":
            races.update((id, claim) for claim in event["claims"])
        elif what == "expired":
            first_expired_token.setdefault(id, event["token"])
        elif what == "gave_up":
            waiting.discard(id)
        elif what == "own" and id in calls:
            verdict.checked += id in waiting
            waiting.discard(id)
            for other in ahead_of[id]:
                overtaken_by.setdefault(other, []).append(event)
            for rival in (own for own in overtaken_by.get(id, ()) if (id, own["claim"]) not in races):
                text = f"{id} waited before {rival['id']} asked, and was not late, but was served later"
                was_ahead = id in first_expired_token and first_expired_token[id] < rival["token"]
                verdict.add("expired" if was_ahead else "overtaken", text, calls[id], rival, event)
    verdict.facts["skipped"] = len(skipped)
    return verdict


def _is_late(call: Event, now: float, turn_s: float) -> bool:
    timeout_s: float | None = call["timeout_s"]
    waited_s: float = now - call["at"]
    return timeout_s is not None and waited_s >= LATE_FROM * timeout_s and timeout_s - waited_s <= LATE_TURNS * turn_s
