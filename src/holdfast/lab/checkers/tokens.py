"""Checks, from a test's recorded events, that each lock's fencing tokens rise strictly and never
repeat, even across restarts.

An acquisition must have a higher token than every earlier one. The events prove that acquisition A was
earlier than B in two cases:

* A and B exclude each other, and A's holder learned of its success first. On a semaphore, they exclude each other if
  together they need more permits than it has.
* A's holder already knew that it had the lock when B was requested.

Only such pairs are compared, so there are no false alarms. The recorded times must meet the assumptions listed
in the module `admission`.

The checker keeps every acquisition in memory. Its running time per event grows with the number of different permit
counts that requests ask for.
"""

from __future__ import annotations

from collections.abc import Iterable

from ..history import Event
from .holders import Holders, Name, capacities, capacity, text
from .verdict import Verdict


def check(events: Iterable[Event]) -> Verdict:
    """Check that the fencing tokens of each lock rise, and none is given out twice."""
    verdict = Verdict("tokens")
    holders = Holders()
    fits = capacities({})
    # `newest[lock][n]` is the acquisition of n permits with the highest fencing token so far. The n matters for
    # semaphores: two holders exclude each other only if together they need more permits than exist.
    newest: dict[Name, dict[int, Event]] = {}
    # For each claim, the earlier acquisition with the highest token, which its own must exceed.
    before: dict[Name, Event] = {}
    seen: dict[tuple[Name, int], Event] = {}
    for event in events:
        what = event["what"]
        if what == "start":
            fits = capacities(event)
        elif what == "ask" and (newest_by_weight := newest.get(event["key"])):
            before[event["id"]] = max(newest_by_weight.values(), key=_token)
        elif what == "gave_up":
            before.pop(event["id"], None)
        began, _ = holders.follow(event)
        earlier = before.pop(event["id"], None) if what == "own" else None
        if began is None or began.token is None:
            continue
        verdict.checked += 1
        key, token, most = began.key, began.token, capacity(fits, began.key)
        newest_by_weight = newest.setdefault(key, {})
        first = [own for weight, own in newest_by_weight.items() if weight + began.weight > most]
        if earlier is not None:
            first.append(earlier)
        highest = max(first, key=_token, default=None)
        twin = seen.setdefault((key, token), event)
        if highest is not None and highest["token"] > token:
            verdict.add(
                "token fell",
                (
                    f"{began.who} acquired {text(key)} with token {token}, although {highest['who']} had "
                    f"already acquired it with the higher token {highest['token']}"
                ),
                highest,
                event,
            )
        elif twin is not event:
            verdict.add("token twice", f"{twin['who']} and {began.who} got token {token} of {text(key)}", twin, event)
        if (best := newest_by_weight.get(began.weight)) is None or best["token"] < token:
            newest_by_weight[began.weight] = event
    return verdict


def _token(own: Event) -> int:
    return int(own["token"])
