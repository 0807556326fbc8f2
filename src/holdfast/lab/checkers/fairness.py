"""Check that claims are admitted in the order in which they joined the queue, for engines that promise it.

A came before B for certain if the engine had confirmed A's place in the queue (``queued``) before B asked. B overtook A
for certain if B, and others that asked after A, held so much of the capacity that A did not fit beside them while A
still waited. A must then have been admitted with the token that it was queued with. A new token means that A lost its
place, by a pause or because the engine lost its data; such cases are only counted.

Histories without ``queued`` events are not judged. The assumptions are those of `admission`. An admission costs
O(waiters × holders).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field

from ..history import Event
from .holders import Holders, Holding, Name, capacities, capacity, text
from .verdict import Verdict


@dataclass(slots=True)
class _Waiter:
    """The fairness checker's record of a waiting lock request. It lists any later requests
    that were granted ahead of it.
    """

    queued: Event
    weight: int
    place: int
    """How many locks had been requested when this request was known to wait."""
    overtaken_by: list[Event] = field(default_factory=list[Event])


class _Queues:
    """The fairness checker's model of the locks' queues: the order in which requests were made,
    and which of them still wait.
    """

    def __init__(self) -> None:
        self.asked = 0
        self.asks: dict[Name, Event] = {}
        # Maps the id of each lock request to its position in the order in which all requests were made.
        self.number: dict[Name, int] = {}
        self.waiting: dict[Name, dict[Name, _Waiter]] = {}

    def ask(self, ask: Event) -> None:
        """Record that a process requested a lock."""
        self.asked += 1
        self.asks[ask["id"]], self.number[ask["id"]] = ask, self.asked

    def queue(self, queued: Event) -> None:
        """Record that a request for a lock has got a place in the queue."""
        if (ask := self.asks.get(queued["id"])) is not None:
            line = self.waiting.setdefault(queued["key"], {})
            weight = ask.get("weight")
            line.setdefault(queued["id"], _Waiter(queued, 1 if weight is None else weight, self.asked))

    def forget(self, of: Event) -> _Waiter | None:
        """Stop tracking a lock request, because it was granted or abandoned. ``of`` is an event from the test's history
        that identifies the request.

        Return the request's entry in this checker's model of the lock's queue, or None if it was not queued.
        """
        self.asks.pop(of["id"], None)
        return self.waiting.get(of["key"], {}).pop(of["id"], None)

    def note_overtaking(self, began: Holding, holding: list[Holding], most: int) -> None:
        """Check the fairness of the new lock acquisition ``began``: mark each waiting request as overtaken if it is now
        blocked by holders that asked for the lock later than it did.
        """
        # `holding` lists the lock's current holders, and `most` is the lock's capacity.
        number = self.number.get(began.id, 0)
        for waiter in self.waiting.get(began.key, {}).values():
            if waiter.overtaken_by or number <= waiter.place:
                continue
            later = [one for one in holding if self.number.get(one.id, 0) > waiter.place]
            if sum(one.weight for one in later) + waiter.weight > most:
                waiter.overtaken_by = [one.own for one in later]


def check(events: Iterable[Event]) -> Verdict:
    """Check a test's recorded ``events`` for fairness: each lock must be granted in the order
    in which it was requested.
    """
    verdict = Verdict("fairness")
    holders, queues, fits = Holders(), _Queues(), capacities({})
    places_lost = 0
    for event in events:
        what = event["what"]
        began, ended = holders.follow(event)
        for one in ended:
            queues.number.pop(one.id, None)
        if what == "start":
            fits = capacities(event)
        elif what == "ask":
            queues.ask(event)
        elif what == "queued":
            queues.queue(event)
        elif what == "gave_up":
            queues.forget(event)
        elif what == "killed":
            for ask in [ask for ask in queues.asks.values() if ask["who"] == event["who"]]:
                queues.forget(ask)
        elif what == "own":
            waited = queues.forget(event)
            if began is None:
                continue
            if waited is not None:
                verdict.checked += 1
                if waited.queued.get("token") not in (None, began.token):
                    places_lost += 1
                elif waited.overtaken_by:
                    whos = ", ".join(dict.fromkeys(own["who"] for own in waited.overtaken_by))
                    verdict.add(
                        "overtaken",
                        f"{began.who} waited for {text(began.key)} before {whos} asked, and was admitted later",
                        waited.queued,
                        *waited.overtaken_by[:3],
                        event,
                    )
            queues.note_overtaking(began, holders.at(began.key), capacity(fits, began.key))
    if places_lost:
        verdict.facts["places_lost"] = places_lost
    return verdict
