"""Ranks the candidates, such as lock engines, that the command `holdfast choose` could recommend.

First, rules exclude the candidates that do not meet the user's requirements. Then criteria, such as speed, rank the
rest in order of importance. No weighted score is computed.

The first criterion splits the candidates into two groups: those that are about as good as the best one, and the others.
The next criterion breaks the tie within the first group, and so on. The second group comes behind the first, and is
ranked by the same procedure.

As a result, a single criterion explains why each candidate is behind the winner.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

C = TypeVar("C")

SAME = 1.5
"""Benchmark results that differ by less than this factor count as equal. They are noisy, because they were
measured on a shared machine.
"""


@dataclass(frozen=True)
class Rule(Generic[C]):
    """A user's requirement, used to rule out lock engines or hashing algorithms before one is recommended.

    ``broken`` is a function that checks one engine or algorithm. It returns why the requirement is
    not met, or None if it is.
    """

    title: str
    broken: Callable[[C], str | None]


@dataclass(frozen=True)
class Criterion(Generic[C]):
    """A measure, such as latency, for ranking lock engines or hashing algorithms in order to recommend one."""

    title: str
    # Returns a measurement, such as a lock engine's latency. None means "not measured", and ranks last.
    figure: Callable[[C], float | None]
    # Formats a measurement for display.
    shown: Callable[[float], str]
    # Whether higher measurements are better, as for throughput.
    more: bool = False
    # Two measurements count as a tie if they differ by at most this factor.
    tolerance: float = 1.0

    def sort_key(self, candidate: C) -> float:
        """Return a sort key that puts the best ``candidate`` first, for example the lock engine with the lowest
        latency. Candidates that were not measured come last.
        """
        figure = self.figure(candidate)
        if figure is None:
            return math.inf
        return -figure if self.more else figure

    def keeps(self, candidate: C, best: C) -> bool:
        """Return whether ``candidate`` scores close enough to ``best`` to count as a tie in a ranking.

        For example, if ``self.tolerance`` is 1.5, a latency of 14 ms ties with one of 10 ms.
        """
        figure, best_figure = self.figure(candidate), self.figure(best)
        if figure is None or best_figure is None:
            return figure is best_figure
        better, worse = (figure, best_figure) if self.more else (best_figure, figure)
        larger, smaller = max(abs(figure), abs(best_figure)), min(abs(figure), abs(best_figure))
        return worse <= better or larger <= self.tolerance * smaller

    def format_figure(self, candidate: C) -> str:
        """Format a candidate's result on this criterion for display, such as the latency of a lock engine.

        Return "not measured" if the result is unknown.
        """
        figure = self.figure(candidate)
        return "not measured" if figure is None else self.shown(figure)


@dataclass(frozen=True)
class RankedCandidate(Generic[C]):
    """One entry in a ranked list of lock engines or hashing algorithms to recommend to a user.

    ``behind`` says why it lost to the winner, and is empty for the winner itself.
    """

    candidate: C
    behind: str


@dataclass(frozen=True)
class RefusedCandidate(Generic[C]):
    """A lock engine or hashing algorithm that cannot be recommended to a user. ``reasons`` says which of the
    user's requirements it fails.
    """

    candidate: C
    reasons: tuple[str, ...]


@dataclass(frozen=True)
class RankedChoice(Generic[C]):
    """The result of comparing several candidates, such as lock engines, in order to recommend one to a user.

    ``ranked`` has those that meet the user's requirements, best first. ``refused`` has the others, nearest miss first.
    ``criteria`` names what was compared, such as speed.
    """

    ranked: tuple[RankedCandidate[C], ...]
    refused: tuple[RefusedCandidate[C], ...]
    criteria: tuple[str, ...]

    @property
    def best(self) -> C | None:
        """The lock engine or hashing algorithm to recommend, or None if none meets the user's requirements."""
        return self.ranked[0].candidate if self.ranked else None

    @property
    def runner_up(self) -> RankedCandidate[C] | None:
        """The second-best lock engine or hashing algorithm to recommend, or None if fewer than two
        meet the user's requirements.
        """
        return self.ranked[1] if len(self.ranked) > 1 else None


def choose(candidates: Sequence[C], rules: Sequence[Rule[C]], criteria: Sequence[Criterion[C]]) -> RankedChoice[C]:
    """Rank ``candidates``, such as lock engines, in order to recommend one. Those that break one of
    the ``rules`` are excluded.

    ``criteria`` are the measures to rank by, most important first. Candidates that are equal in
    all of them keep their order.
    """
    left: list[C] = []
    refused: list[RefusedCandidate[C]] = []
    for candidate in candidates:
        broken = tuple(reason for rule in rules if (reason := rule.broken(candidate)) is not None)
        if broken:
            refused.append(RefusedCandidate(candidate, broken))
        else:
            left.append(candidate)
    refused.sort(key=lambda one: len(one.reasons))
    return RankedChoice(
        tuple(_ranked(left, criteria, criteria, "")), tuple(refused), tuple(criterion.title for criterion in criteria)
    )


def _ranked(
    pool: Sequence[C], criteria: Sequence[Criterion[C]], rest: Sequence[Criterion[C]], behind: str
) -> list[RankedCandidate[C]]:
    if not pool:
        return []
    if not rest:
        first = RankedCandidate(pool[0], behind)
        why = behind or "equal in all criteria to the winner, which won only by being listed first"
        return [first, *(RankedCandidate(one, why) for one in pool[1:])]
    criterion, *others = rest
    best = min(pool, key=criterion.sort_key)
    kept = [one for one in pool if criterion.keeps(one, best)]
    others_left = [one for one in pool if not criterion.keeps(one, best)]
    placed = _ranked(kept, criteria, others, behind)
    for one in _ranked(others_left, criteria, criteria, ""):
        why = (
            behind
            or f"{criterion.title}: {criterion.format_figure(one.candidate)} against {criterion.format_figure(best)}"
        )
        placed.append(RankedCandidate(one.candidate, why))
    return placed
