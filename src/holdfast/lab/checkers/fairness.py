"""Checks, from a test's recorded events, that locks were granted first come, first served. This applies
to engines that promise it.

Request B has unfairly overtaken request A if all of these are true:

* A came first: the server had confirmed A's place in the queue (a ``queued`` event) before B's
  client asked for the lock.
* B got the lock while A still waited, and this blocked A. On a semaphore, A counts as blocked if the requests that
  overtook it left too few permits for it.
* A finally got the lock with the same fencing token that it had in the queue.

A different token means that A had lost its place, because its process was paused or the server lost its data. Such
cases are counted, but are not violations.

Nothing is checked if the test recorded no ``queued`` events. All times must come from one clock. A process must really
have held a lock for the whole time that it recorded; see the module `admission`.

Checking one acquisition takes O(waiters × holders) time.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field

from ..history import Event
from .holders import Holders, Holding, Name, capacities, capacity, text
from .verdict import Verdict


@dataclass(slots=True)
class _Waiter:
    """A waiting claim, with the later ones that were admitted ahead of it."""

    queued: Event
    weight: int
    place: int
    """How many claims had been made when this one was confirmed as queued. Any with a higher number came later."""
    overtaken_by: list[Event] = field(default_factory=list[Event])


class _Queues:
    """The fairness checker's model of the locks' queues: the order in which requests were made,
    and which of them still wait.
    """

    def __init__(self) -> None:
        self.asked = 0
        self.asks: dict[Name, Event] = {}
        # The order in which the claims were made, by id.
        self.number: dict[Name, int] = {}
        self.waiting: dict[Name, dict[Name, _Waiter]] = {}

    def ask(self, ask: Event) -> None:
        """Record that a process requested a lock."""
        self.asked += 1
        self.asks[ask["id"]] = ask
        self.number[ask["id"]] = self.asked

    def queue(self, queued: Event) -> None:
        """Record that a request for a lock has got a place in the queue."""
        if (ask := self.asks.get(queued["id"])) is not None:
            line = self.waiting.setdefault(queued["key"], {})
            weight = ask.get("weight")
            line.setdefault(queued["id"], _Waiter(queued, 1 if weight is None else weight, self.asked))

    def forget(self, event: Event) -> _Waiter | None:
        """Remove the request that ``event`` is about, and return it if it was queued."""
        self.asks.pop(event["id"], None)
        return self.waiting.get(event["key"], {}).pop(event["id"], None)

    def note_overtaking(self, began: Holding, holdings: list[Holding], most: int) -> None:
        """Find the waiters that were overtaken when a lock was granted in a test. A waiter is overtaken if later
        arrivals hold the permits that it needs. Store those arrivals in ``waiter.overtaken_by``.

        ``began`` is the new acquisition, and ``holdings`` lists all current ones. ``most`` is
        the lock's number of permits.
        """
        number = self.number.get(began.id, 0)
        for waiter in self.waiting.get(began.key, {}).values():
            if waiter.overtaken_by or number <= waiter.place:
                continue
            later = [holding for holding in holdings if self.number.get(holding.id, 0) > waiter.place]
            if sum(holding.weight for holding in later) + waiter.weight > most:
                waiter.overtaken_by = [holding.own for holding in later]


def check(events: Iterable[Event]) -> Verdict:
    """Check a test's recorded ``events`` for fairness: each lock must be granted in the order
    in which it was requested.
    """
    verdict = Verdict("fairness")
    holders = Holders()
    queues = _Queues()
    permits = capacities({})
    for event in events:
        what = event["what"]
        began, ended = holders.follow(event)
        for holding in ended:
            queues.number.pop(holding.id, None)
        if what == "start":
            permits = capacities(event)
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
            waiter = queues.forget(event)
            if began is None:
                continue
            if waiter is not None:
                _judge(waiter, began, verdict)
            queues.note_overtaking(began, holders.at(began.key), capacity(permits, began.key))
    return verdict


def _judge(waiter: _Waiter, began: Holding, verdict: Verdict) -> None:
    """Report a waiter that has now acquired its lock, if it was overtaken although it kept its place."""
    verdict.checked += 1
    has_kept_its_place = waiter.queued.get("token") in (None, began.token)
    if not has_kept_its_place:
        verdict.facts["places_lost"] = verdict.facts.get("places_lost", 0) + 1
    elif waiter.overtaken_by:
        rivals = ", ".join(dict.fromkeys(own["who"] for own in waiter.overtaken_by))
        message = f"{began.who} waited for {text(began.key)} before {rivals} asked for it, but was overtaken"
        verdict.add("overtaken", message, waiter.queued, *waiter.overtaken_by[:3], began.own)
