"""The faults that holdfast is known to have. Once one is mended, delete its entry here, and nothing else."""

from __future__ import annotations

from dataclasses import dataclass

from .plan import Check


@dataclass(frozen=True)
class Fault:
    """A known fault. Only a program with all words of one of its ``combinations`` can show it."""

    name: str
    breaks: Check
    combinations: tuple[str, ...]
    seed: int = 1


FAULTS = (
    Fault("inner release", Check.OWN_RELEASE, ("reentrant lease-release",)),
    Fault("late release", Check.OWN_RELEASE, ("lock-release elsewhere", "exit-stack elsewhere")),
    Fault("sticky", Check.EXCLUSION, ("sticky handler",)),
    Fault("detached", Check.DETACHED, ("detach ctrl-c", "detach time-limit")),
    Fault("child", Check.EXCLUSION, ("blocking-in-tasks reentrant",)),
    Fault("cancel", Check.KEPT, ("cancel-all",)),
    Fault("close", Check.TOLD, ("close on-lost",)),
)


def avoided() -> list[frozenset[str]]:
    return [frozenset(words.split()) for fault in FAULTS for words in fault.combinations]
