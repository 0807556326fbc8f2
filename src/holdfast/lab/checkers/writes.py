"""Check that no acknowledged write is lost, in counters that are read, raised and written back, and in sets.

**Counters** have calls of ``incr``, and ``done`` may have the ``value`` that was written. The ``final`` value (``of`` =
"counter") must be at least the number of acknowledged calls, and at most that number and the calls of unknown outcome.
Two calls that wrote one value are a lost update, which shows without a final value.

**Sets** are checked as in Jepsen's set test. There are calls of ``add`` with a ``value``, and ``read`` and ``final``
(``of`` = "set") return all elements as a list. There are four kinds of violations:

* lost: the element was acknowledged, and is missing in the final read;
* stale: the element was acknowledged before a read began that lacks it, and is in the final read;
* duplicate: the element is in one read more than once;
* unexpected: no process tried to add the element, or adding it was refused or failed.

An event costs O(1), and a read the size of the set. The elements of one set must be different from each other.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from typing import Any

from ..history import OUTCOMES, Event
from .holders import Name, text
from .models import freeze
from .verdict import Verdict


def check(events: Iterable[Event]) -> Verdict:
    """Check that counters and sets have kept all acknowledged writes, and no unexplained values appear."""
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
    for key, one in sets.items():
        one.judge(reads.get(key, []), verdict)
    return verdict


class _Counter:
    """A tally of the increments of one counter during a test, with the counter's final value,
    used to detect lost updates.
    """

    def __init__(self, key: Name) -> None:
        self.key = key
        self.tried = self.done = self.surely_not = 0
        self.written: dict[int, Event] = {}
        self.final: Event | None = None

    def end(self, end: Event, verdict: Verdict) -> None:
        """Count one finished increment of the counter; ``end`` is the event that records its outcome. If an earlier
        increment produced the same value, report a lost update to ``verdict``.
        """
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
                f"{text(self.key)} was raised to {value} twice: one of the two updates is lost",
                first,
                end,
            )

    def judge(self, verdict: Verdict) -> None:
        """Add a violation to ``verdict`` if the counter's final value is below the number of acknowledged increments,
        or above the number that can have succeeded.
        """
        if self.final is None:
            return
        verdict.checked += self.done
        value, most = self.final["value"], self.tried - self.surely_not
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
    """The elements that processes added to one set, and the set's final contents."""

    def __init__(self, key: Name) -> None:
        self.key = key
        # Maps each element of the set to the recorded event of the call that added it.
        self.added: dict[Any, Event] = {}
        self.ends: dict[Any, Event] = {}
        self.final: Event | None = None

    def add(self, call: Event) -> None:
        self.added[freeze(call.get("value"))] = call

    def end(self, call: Event, end: Event) -> None:
        self.ends[freeze(call.get("value"))] = end

    def judge(self, reads: list[tuple[Event, Event]], verdict: Verdict) -> None:
        """Check the recorded reads and the final contents of the set under test, and add any violations to ``verdict``.

        Violations include acknowledged elements that are missing, and elements that nobody added.
        """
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
                        f"{call['who']} read {text(self.key)} without {text(element)}, which was acknowledged before",
                        end,
                        call,
                        read,
                    )

    def _contents(self, read: Event, verdict: Verdict) -> set[Any]:
        """Return the elements that a recorded read of the set returned.

        Duplicates, and elements that no process successfully added, are reported to ``verdict`` as violations.
        """
        verdict.checked += 1
        found = Counter(_elements(read))
        for element, count in found.items():
            added, end = self.added.get(element), self.ends.get(element)
            if count > 1:
                verdict.add("duplicate", f"{text(element)} is in {text(self.key)} {count} times", read)
            if added is None or added["at"] > read["at"]:
                verdict.add("unexpected", f"{text(element)} is in {text(self.key)}, but no process had added it", read)
            elif end is not None and end["what"] in ("refused", "failed"):
                outcome = "was refused" if end["what"] == "refused" else "failed"
                verdict.add("unexpected", f"{text(element)} is in {text(self.key)}, but adding it {outcome}", end, read)
        return set(found)


def _elements(read: Event) -> list[Any]:
    """Return the elements that a test process saw when it read a shared set, converted to hashable values.

    ``read`` is the entry for that read operation in the test's recorded history.
    """
    value = read.get("value")
    return [freeze(one) for one in value] if isinstance(value, list) else [] if value is None else [freeze(value)]  # pyright: ignore[reportUnknownVariableType]
