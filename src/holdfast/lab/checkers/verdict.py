"""The result of a checker."""

from collections import Counter
from dataclasses import asdict, dataclass, field
from typing import Any, override

from ..history import Event

SHOWN = 100
"""How many violations a verdict keeps. All are counted."""

WRITTEN = 10
"""The most violations that a test's checker writes to its JSON result, each with the events that prove it."""


@dataclass(frozen=True, slots=True)
class Violation:
    """A broken guarantee of a lock, with the recorded events that prove it."""

    text: str
    events: tuple[Event, ...] = ()
    kind: str = ""
    """A short label for the type of violation, such as "lost update". Violations are counted by this label."""


@dataclass(slots=True)
class Verdict:
    """The result of checking a test's recorded history for one property: how much was checked, and
    which violations were found.
    """

    name: str
    checked: int = 0
    violations: list[Violation] = field(default_factory=list[Violation])
    """The violations that the check found. Only the first ones are stored; the constant `SHOWN` is the limit."""
    counts: Counter[str] = field(default_factory=Counter[str])
    """How many violations of each kind were found. This counts all of them, even if the list
    ``violations`` is cut short.
    """
    undecided: list[str] = field(default_factory=list[str])
    """What the checker could not decide within its limits, and which limit was reached."""
    facts: dict[str, float] = field(default_factory=dict[str, float])
    """Measurements that the check made along the way, such as the longest wait. Each key includes its unit,
    such as ``_s`` for seconds.
    """

    @property
    def ok(self) -> bool:
        """Whether the test passed this correctness check: the check reached a conclusion and found no violation."""
        return not self.counts and not self.undecided

    def add(self, kind: str, text: str, *events: Event) -> None:
        """Record that a test violated a guarantee, such as mutual exclusion.

        ``kind`` classifies the violation, and ``text`` describes it. Any further arguments are the
        logged events that prove it.
        """
        self.counts[kind] += 1
        if len(self.violations) < SHOWN:
            self.violations.append(Violation(text, events, kind))

    def as_json(self) -> dict[str, Any]:
        """Return the result of this correctness check on a test's event log as a JSON-serializable dictionary."""
        return {
            "checker": self.name,
            "ok": self.ok,
            "checked": self.checked,
            "violations": dict(self.counts),
            "undecided": self.undecided,
            "facts": self.facts,
            "first": [asdict(violation) for violation in self.violations[:WRITTEN]],
        }

    @override
    def __str__(self) -> str:
        if self.counts:
            found = ", ".join(f"{count} × {kind}" for kind, count in self.counts.most_common())
            return f"{self.name}: VIOLATED in {self.checked}: {found}"
        if self.undecided:
            return f"{self.name}: undecided: {self.undecided[0]}"
        return f"{self.name}: ok, {self.checked} checked"
