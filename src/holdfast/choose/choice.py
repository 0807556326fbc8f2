"""Ranks the candidates, such as lock backends, that the command `holdfast choose` could recommend.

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
    """A requirement that a candidate, such as a lock service, must meet before the command
    `holdfast choose` will recommend it.

    ``broken`` is a function that takes a candidate. It returns why the candidate fails the requirement, or None
    if the candidate meets it.
    """

    title: str
    broken: Callable[[C], str | None]


@dataclass(frozen=True)
class Criterion(Generic[C]):
    """A measure, such as latency, by which `holdfast choose` ranks the candidates that it might recommend.

    ``figure`` returns a candidate's value, or None if it has none; such candidates rank last. ``shown`` formats a value
    as text. If ``more`` is true, higher values are better. Two values count as equal if the larger is at most
    ``tolerance`` times the smaller.
    """

    title: str
    figure: Callable[[C], float | None]
    shown: Callable[[float], str]
    more: bool = False
    tolerance: float = 1.0

    def sort_key(self, candidate: C) -> float:
        """Return a number for sorting ``candidate``, for example a lock backend, by this measure, for example latency.

        Better candidates get lower numbers. A candidate that was not measured sorts last.
        """
        figure = self.figure(candidate)
        if figure is None:
            return math.inf
        return -figure if self.more else figure

    def keeps(self, candidate: C, best: C) -> bool:
        """Return whether ``candidate`` stays in the running when it is compared with ``best``
        on this ranking criterion.

        It stays if it is better than ``best``, or worse by at most the factor ``self.tolerance``. For example, on
        latency, a lock backend stays if it is nearly as fast as the fastest one.
        """
        figure, best_figure = self.figure(candidate), self.figure(best)
        if figure is None or best_figure is None:
            return figure is best_figure
        better, worse = (figure, best_figure) if self.more else (best_figure, figure)
        larger, smaller = max(abs(figure), abs(best_figure)), min(abs(figure), abs(best_figure))
        return worse <= better or larger <= self.tolerance * smaller

    def format_figure(self, candidate: C) -> str:
        """Return the measured value of ``candidate`` as text, for example the latency of a lock backend. Return "not
        measured" if there is no value.
        """
        figure = self.figure(candidate)
        return "not measured" if figure is None else self.shown(figure)


@dataclass(frozen=True)
class RankedCandidate(Generic[C]):
    """One candidate, such as a lock service, in the ranked recommendations of `holdfast choose`.

    ``behind`` explains why it ranks behind the first choice; it is empty for the first choice itself.
    """

    candidate: C
    behind: str


@dataclass(frozen=True)
class RefusedCandidate(Generic[C]):
    """A lock backend or other candidate that `holdfast choose` will not recommend. ``reasons`` says which of the
    user's requirements it fails.
    """

    candidate: C
    reasons: tuple[str, ...]


@dataclass(frozen=True)
class RankedChoice(Generic[C]):
    """The ranked alternatives (lock services or hashing algorithms) from which `holdfast choose` recommends one.

    ``ranked`` lists the candidates that meet all of the user's requirements, best first. ``refused`` lists the others,
    beginning with the one that misses the fewest requirements. ``criteria`` contains the titles of the criteria by
    which the candidates were compared.
    """

    ranked: tuple[RankedCandidate[C], ...]
    refused: tuple[RefusedCandidate[C], ...]
    criteria: tuple[str, ...]

    @property
    def best(self) -> C | None:
        """The highest-ranked candidate, which is recommended to the user; None if no
        candidate meets all requirements.
        """
        return self.ranked[0].candidate if self.ranked else None

    @property
    def runner_up(self) -> RankedCandidate[C] | None:
        """The candidate that ranks second among those that meet all requirements, or None
        if there are fewer than two.
        """
        return self.ranked[1] if len(self.ranked) > 1 else None


def choose(candidates: Sequence[C], rules: Sequence[Rule[C]], criteria: Sequence[Criterion[C]]) -> RankedChoice[C]:
    """Rank ``candidates``, such as lock backends, in order to recommend one. Those that break one of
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
