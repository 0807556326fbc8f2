"""Checks, from a test's recorded events, that no acknowledged write to a counter or a set was lost.

**Counters** are incremented by reading the value and writing it back. Each increment is recorded as an operation
``incr``, and its ``done`` event may contain the ``value`` written. The last value is recorded in a ``final`` event
whose field ``of`` is "counter". It must satisfy:

    acknowledged increments <= last value <= acknowledged increments + increments of unknown outcome

If two increments wrote the same value, an update was lost. That is detected even without a ``final`` event.

**Sets** are checked as in Jepsen's set test. An operation ``add`` adds its ``value``, and all values added to one set
must differ. An operation ``read`` returns all elements as a list. So does the ``final`` event, whose field ``of`` is
"set". There are four kinds of violations:

* lost: the element was acknowledged, but is missing at the end;
* stale: the element is there at the end, but a read that began after its acknowledgement did not return it;
* duplicate: one read returned the element more than once;
* unexpected: no process tried to add the element, or adding it was refused or failed.

Each event takes O(1) time, except that a read takes O(size of the set).
"""

from collections import Counter
from collections.abc import Iterable
from typing import Any

from ..history import OUTCOMES, Event
from .holders import Name, text
from .models import freeze
from .verdict import Verdict


def check(events: Iterable[Event]) -> Verdict:
    """Check that every acknowledged write has survived, and that nothing appears that nobody wrote."""
    verdict = Verdict("writes")
    counters: dict[Name, _Counter] = {}
    sets: dict[Name, _Set] = {}
    reads: dict[Name, list[tuple[Event, Event]]] = {}
    calls: dict[Name, Event] = {}
    for event in events:
        what = event["what"]
        if what == "call":
            calls[event["id"]] = event
            if event["op"] == "add":
                sets.setdefault(event["key"], _Set(event["key"])).add(event)
            elif event["op"] == "incr":
                counters.setdefault(event["key"], _Counter(event["key"])).tried += 1
        elif what in OUTCOMES and (call := calls.pop(event["id"], None)) is not None:
            if call["op"] == "incr":
                counters[call["key"]].end(event, verdict)
            elif call["op"] == "add":
                sets[call["key"]].end(call, event)
            elif call["op"] == "read" and what == "done":
                reads.setdefault(call["key"], []).append((call, event))
        elif what == "final" and event.get("of") == "counter":
            counters.setdefault(event["key"], _Counter(event["key"])).final = event
        elif what == "final" and event.get("of") == "set":
            sets.setdefault(event["key"], _Set(event["key"])).final = event
    for counter in counters.values():
        counter.judge(verdict)
    for key, written_set in sets.items():
        written_set.judge(reads.get(key, []), verdict)
    return verdict


class _Counter:
    def __init__(self, key: Name) -> None:
        self.key = key
        self.tried = 0
        self.done = 0
        self.surely_not = 0
        self.written: dict[int, Event] = {}
        self.final: Event | None = None

    def end(self, end: Event, verdict: Verdict) -> None:
        """Count the outcome of an increment, and report a value that was written twice."""
        if end["what"] in ("refused", "failed"):
            self.surely_not += 1
        if end["what"] != "done":
            return
        self.done += 1
        if type(value := end.get("value")) is not int:
            return
        verdict.checked += 1
        first = self.written.setdefault(value, end)
        if first is not end:
            verdict.add(
                "lost update",
                f"{text(self.key)} was incremented to {value} twice: one of the two updates is lost",
                first,
                end,
            )

    def judge(self, verdict: Verdict) -> None:
        if self.final is None:
            return
        verdict.checked += self.done
        value = self.final["value"]
        most = self.tried - self.surely_not
        if value < self.done:
            verdict.add(
                "lost",
                f"{text(self.key)} has the value {value} after {self.done} acknowledged increments: "
                f"{self.done - value} lost",
                self.final,
            )
        elif value > most:
            verdict.add(
                "unexpected",
                f"{text(self.key)} has the value {value}, but at most {most} increments can have succeeded",
                self.final,
            )


class _Set:
    def __init__(self, key: Name) -> None:
        self.key = key
        self.added: dict[Any, Event] = {}
        self.ends: dict[Any, Event] = {}
        self.final: Event | None = None

    def add(self, call: Event) -> None:
        self.added[freeze(call.get("value"))] = call

    def end(self, call: Event, end: Event) -> None:
        self.ends[freeze(call.get("value"))] = end

    def judge(self, reads: list[tuple[Event, Event]], verdict: Verdict) -> None:
        for _, read in reads:
            self._contents(read, verdict)
        if self.final is None:
            return
        there = self._contents(self.final, verdict)
        acknowledged = [(element, end) for element, end in self.ends.items() if end["what"] == "done"]
        for element, end in acknowledged:
            verdict.checked += 1
            if element not in there:
                verdict.add(
                    "lost",
                    f"{text(element)} was added to {text(self.key)} and acknowledged, and is missing at the end",
                    self.added[element],
                    end,
                    self.final,
                )
        for call, read in reads:
            seen = set(_elements(read))
            for element, end in acknowledged:
                if end["at"] >= call["at"]:
                    break
                if element not in seen and element in there:
                    verdict.add(
                        "stale",
                        (
                            f"{call['who']} read the set {text(self.key)} without finding {text(element)}, "
                            "although adding that element was acknowledged before the read began"
                        ),
                        end,
                        call,
                        read,
                    )

    def _contents(self, read: Event, verdict: Verdict) -> set[Any]:
        """Return the elements that ``read`` saw, and report duplicate and unexpected ones."""
        verdict.checked += 1
        found = Counter(_elements(read))
        for element, count in found.items():
            added = self.added.get(element)
            end = self.ends.get(element)
            if count > 1:
                verdict.add("duplicate", f"{text(element)} is in {text(self.key)} {count} times", read)
            if added is None or added["at"] > read["at"]:
                verdict.add("unexpected", f"{text(element)} is in {text(self.key)}, but no process had added it", read)
            elif end is not None and end["what"] in ("refused", "failed"):
                outcome = "was refused" if end["what"] == "refused" else "failed"
                verdict.add("unexpected", f"{text(element)} is in {text(self.key)}, but adding it {outcome}", end, read)
        return set(found)


def _elements(read: Event) -> list[Any]:
    value = read.get("value")
    if isinstance(value, list):
        return [freeze(element) for element in value]  # pyright: ignore[reportUnknownVariableType]
    return [] if value is None else [freeze(value)]
