"""The result of a checker."""

from __future__ import annotations

from collections import Counter
from dataclasses import asdict, dataclass, field
from typing import Any

from ..history import Event

SHOWN = 100
"""How many violations a verdict keeps. All are counted."""

WRITTEN = 10
"""How many of the kept violations are written to JSON, with their events."""


@dataclass(frozen=True, slots=True)
class Violation:
    """A broken guarantee of a lock, with the recorded events that prove it."""

    text: str
    events: tuple[Event, ...] = ()
    kind: str = ""
    """One or two words under which violations of this kind are counted."""


@dataclass(slots=True)
class Verdict:
    """The result of checking a test's recorded history for one property: how much was checked, and
    which violations were found.
    """

    name: str
    checked: int = 0
    violations: list[Violation] = field(default_factory=list[Violation])
    """The first `SHOWN` violations."""
    counts: Counter[str] = field(default_factory=Counter[str])
    """The number of violations of each kind, including those that are not kept."""
    undecided: list[str] = field(default_factory=list[str])
    """What the checker could not decide within its limits, and which limit was reached."""
    facts: dict[str, float] = field(default_factory=dict[str, float])
    """Other results, such as the longest wait. The names include the units."""

    @property
    def ok(self) -> bool:
        """Whether the check could be completed and found no violation."""
        return not self.counts and not self.undecided

    def add(self, kind: str, text: str, *events: Event) -> None:
        """Record a violation that a checker has found.

        ``kind`` is its type, and ``text`` describes it. Any further arguments are the recorded events that prove it.
        """
        self.counts[kind] += 1
        if len(self.violations) < SHOWN:
            self.violations.append(Violation(text, events, kind))

    def as_json(self) -> dict[str, Any]:
        """Return the result of the check as a dictionary, to be stored as JSON."""
        return {
            "checker": self.name,
            "ok": self.ok,
            "checked": self.checked,
            "violations": dict(self.counts),
            "undecided": self.undecided,
            "facts": self.facts,
            "first": [asdict(violation) for violation in self.violations[:WRITTEN]],
        }

    def __str__(self) -> str:
        if self.counts:
            found = ", ".join(f"{count} × {kind}" for kind, count in self.counts.most_common())
            return f"{self.name}: VIOLATED in {self.checked}: {found}"
        if self.undecided:
            return f"{self.name}: undecided: {self.undecided[0]}"
        return f"{self.name}: ok, {self.checked} checked"
