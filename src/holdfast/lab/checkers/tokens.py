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

from collections.abc import Iterable

from ..history import Event
from .holders import Holders, Holding, Name, capacities, capacity, text
from .verdict import Verdict


class _Acquisitions:
    """The acquisitions so far, as far as they bound the tokens of later ones."""

    def __init__(self, verdict: Verdict) -> None:
        self._verdict = verdict
        # `_newest[lock][n]` is the acquisition of n permits with the highest token so far. The n matters for
        # semaphores: two holders exclude each other only if together they need more permits than exist.
        self._newest: dict[Name, dict[int, Event]] = {}
        self._by_token: dict[tuple[Name, int], Event] = {}

    def highest(self, key: Name) -> Event | None:
        """Return the acquisition of ``key`` with the highest token so far."""
        return max(self._newest.get(key, {}).values(), key=_token, default=None)

    def add(self, began: Holding, token: int, permits: int, before_ask: Event | None) -> None:
        """Judge a new acquisition. ``before_ask`` is the highest that was known when this one was requested."""
        self._verdict.checked += 1
        newest = self._newest.setdefault(began.key, {})
        earlier = [own for weight, own in newest.items() if weight + began.weight > permits]
        if before_ask is not None:
            earlier.append(before_ask)
        highest = max(earlier, key=_token, default=None)
        twin = self._by_token.setdefault((began.key, token), began.own)
        if highest is not None and highest["token"] > token:
            message = (
                f"{began.who} acquired {text(began.key)} with token {token}, although {highest['who']} had "
                f"already acquired it with the higher token {highest['token']}"
            )
            self._verdict.add("token fell", message, highest, began.own)
        elif twin is not began.own:
            message = f"{twin['who']} and {began.who} got token {token} of {text(began.key)}"
            self._verdict.add("token twice", message, twin, began.own)
        if began.weight not in newest or newest[began.weight]["token"] < token:
            newest[began.weight] = began.own


def check(events: Iterable[Event]) -> Verdict:
    """Check that the fencing tokens of each lock rise, and none is given out twice."""
    verdict = Verdict("tokens")
    holders = Holders()
    acquisitions = _Acquisitions(verdict)
    permits = capacities({})
    highest_at_ask: dict[Name, Event] = {}
    for event in events:
        what = event["what"]
        began, _ = holders.follow(event)
        if what == "start":
            permits = capacities(event)
        elif what == "ask" and (highest := acquisitions.highest(event["key"])) is not None:
            highest_at_ask[event["id"]] = highest
        elif what == "gave_up":
            highest_at_ask.pop(event["id"], None)
        elif what == "own":
            before_ask = highest_at_ask.pop(event["id"], None)
            if began is not None and began.token is not None:
                acquisitions.add(began, began.token, capacity(permits, began.key), before_ask)
    return verdict


def _token(own: Event) -> int:
    return int(own["token"])
