"""Ranks candidates: objections exclude some, and criteria rank the rest. No weighted score is computed.

The first criterion splits the candidates into those about as good as the best, and the others. The next one breaks the
tie in the first group, and so on. The second group follows, ranked in the same way. So a single criterion explains why
each candidate is behind the winner.
"""

import math
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

SAME = 1.5
"""Figures that differ by less than this factor count as equal, since they were measured on a shared machine."""


@dataclass(frozen=True)
class Criterion[C]:
    """A measure to rank by, such as latency."""

    title: str
    # None means "not measured", and ranks last.
    figure: Callable[[C], float | None]
    # Formats a measurement for display.
    shown: Callable[[float], str]
    # Whether higher measurements are better, as for throughput.
    more: bool = False
    # Two measurements count as a tie if they differ by at most this factor.
    tolerance: float = 1.0

    def sort_key(self, candidate: C) -> float:
        """Return a key that sorts the best candidate first."""
        figure = self.figure(candidate)
        if figure is None:
            return math.inf
        return -figure if self.more else figure

    def keeps(self, candidate: C, best: C) -> bool:
        """Return whether ``candidate`` ties with ``best``: with a tolerance of 1.5, 14 ms ties with 10 ms."""
        figure = self.figure(candidate)
        best_figure = self.figure(best)
        if figure is None or best_figure is None:
            return figure is best_figure
        return max(figure, best_figure) <= self.tolerance * min(figure, best_figure)

    def format_figure(self, candidate: C) -> str:
        """Return the candidate's figure as text, or "not measured"."""
        figure = self.figure(candidate)
        return "not measured" if figure is None else self.shown(figure)


@dataclass(frozen=True)
class RankedCandidate[C]:
    """A candidate in the ranking. ``behind`` says why it lost, and is empty for the winner."""

    candidate: C
    behind: str


@dataclass(frozen=True)
class RefusedCandidate[C]:
    """A candidate, and the requirements that it fails."""

    candidate: C
    reasons: tuple[str, ...]


@dataclass(frozen=True)
class RankedChoice[C]:
    """The ``ranked`` candidates, best first; the ``refused``, nearest miss first; and the names of the criteria."""

    ranked: tuple[RankedCandidate[C], ...]
    refused: tuple[RefusedCandidate[C], ...]
    criteria: tuple[str, ...]

    @property
    def best(self) -> C | None:
        """The winner, or None if all are refused."""
        return self.ranked[0].candidate if self.ranked else None

    @property
    def runner_up(self) -> RankedCandidate[C] | None:
        """The second best, if there is one."""
        return self.ranked[1] if len(self.ranked) > 1 else None


def choose[C](
    candidates: Sequence[C], objections: Callable[[C], Iterable[str]], criteria: Sequence[Criterion[C]]
) -> RankedChoice[C]:
    """Rank the candidates without ``objections``. ``criteria`` has the most important first. Ties keep their order."""
    judged = [RefusedCandidate(candidate, tuple(objections(candidate))) for candidate in candidates]
    ranked = _ranked([entry.candidate for entry in judged if not entry.reasons], criteria, criteria, "")
    refused = sorted((entry for entry in judged if entry.reasons), key=lambda entry: len(entry.reasons))
    return RankedChoice(tuple(ranked), tuple(refused), tuple(criterion.title for criterion in criteria))


def _ranked[C](
    pool: Sequence[C], criteria: Sequence[Criterion[C]], rest: Sequence[Criterion[C]], behind: str
) -> list[RankedCandidate[C]]:
    """Rank ``pool`` by ``rest``, the ``criteria`` that are yet to be applied. Full ties keep the order of ``pool``."""
    if not pool or not rest:
        tie = behind or "equal in all criteria to the winner, which won only by being listed first"
        return [RankedCandidate(candidate, tie if place else behind) for place, candidate in enumerate(pool)]
    criterion, *others = rest
    best = min(pool, key=criterion.sort_key)
    kept = [candidate for candidate in pool if criterion.keeps(candidate, best)]
    others_left = [candidate for candidate in pool if not criterion.keeps(candidate, best)]
    placed = _ranked(kept, criteria, others, behind)
    for ranked in _ranked(others_left, criteria, criteria, ""):
        why = f"{criterion.title}: {criterion.format_figure(ranked.candidate)} against {criterion.format_figure(best)}"
        placed.append(RankedCandidate(ranked.candidate, behind or why))
    return placed
