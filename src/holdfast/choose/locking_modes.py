"""Recommends how a process should acquire a lock that it uses repeatedly, for the command `holdfast choose lock`.

The process can queue for the lock each time, or keep the lock between uses ("sticky"). The module also provides
benchmark results for polling, to show why polling is not recommended.
"""

from __future__ import annotations

from collections.abc import Iterator
from enum import Enum
from typing import NamedTuple

from ..numbers import duration, number
from . import shipped
from .choice import SAME, Criterion, RankedChoice, Rule, choose
from .lock_figures import LockFigures
from .lock_questions import LockAnswers

BATCH_MS = 5.0


class LockingMode(Enum):
    """How a process handles a lock that it needs again and again.

    With QUEUE, it queues on the server for each use. With STICKY, it keeps the lock between uses until another process
    wants it. BATCH is like STICKY, but the process may go on reusing the lock for 5 ms while others wait.
    """

    QUEUE = ""
    STICKY = "sticky=True"
    BATCH = "sticky=True, batch_s=0.005"

    @property
    def title(self) -> str:
        """The text that `holdfast choose` prints for this way of using a lock.

        For example, "sticky" stands for keeping the lock between uses instead of queueing each time.
        """
        return {"QUEUE": "wait in the queue each time", "STICKY": "sticky", "BATCH": "sticky, in batches of 5 ms"}[
            self.name
        ]


class ModeOnDeployment(NamedTuple):
    """Benchmark results for one way of using a lock repeatedly, on one kind of lock server.

    ``mode`` says whether the process releases the lock after each critical section, or keeps it for the next one.
    Values that were not measured are None.
    """

    mode: LockingMode
    pair_s: float | None
    """The seconds that a process needs to acquire and release the lock again, if nobody
    else has taken it in between.
    """
    turns_per_s: float | None
    longest_wait_s: float | None


def may_be_sticky(answers: LockAnswers) -> bool:
    """Return whether the user's requirements, ``answers``, allow a sticky lock. A process keeps such a lock after its
    critical section, so that the next acquisition is faster.
    """
    return answers.recipe == "lock" and answers.double != "token" and (answers.again == "same" or not answers.contended)


def choose_mode(
    answers: LockAnswers, pair_s: float | None, turns_per_s: float | None, figures: LockFigures | None
) -> RankedChoice[ModeOnDeployment]:
    """Recommend whether a process should release a lock after each use, or keep it for reuse. Return
    the alternatives, best first.

    ``answers`` are the user's requirements, and ``figures`` the benchmark results, if any.

    ``pair_s`` is the time to acquire and release a free lock. ``turns_per_s`` is how often per second the lock can
    change hands. Both include network latency.
    """
    hold_s = answers.hold_ms / 1e3
    if figures is None:
        found = [ModeOnDeployment(mode, None, None, None) for mode in LockingMode]
    else:
        found = [
            ModeOnDeployment(LockingMode.QUEUE, pair_s, turns_per_s, figures.longest_wait_s),
            ModeOnDeployment(LockingMode.STICKY, figures.kept_pair_s, turns_per_s, figures.longest_wait_s),
            ModeOnDeployment(
                LockingMode.BATCH,
                figures.kept_pair_s,
                1 / (1 / figures.batched_per_s + hold_s),
                figures.batched_longest_wait_s,
            ),
        ]
    return choose(found, rules(answers), criteria(answers))


def rules(answers: LockAnswers) -> list[Rule[ModeOnDeployment]]:
    """Return rules that exclude unsuitable lock settings, given the user's ``answers`` to a questionnaire.

    For example, if the user wants a fair lock, one rule excludes settings that let a process jump the queue.
    """

    def recipe(one: ModeOnDeployment) -> str | None:
        return "only lock() can be sticky" if one.mode is not LockingMode.QUEUE and answers.recipe != "lock" else None

    def token(one: ModeOnDeployment) -> str | None:
        if one.mode is not LockingMode.QUEUE and answers.double == "token":
            return (
                "a lock that is kept between uses (sticky) keeps the same token, so your storage could not "
                "refuse late writes from an earlier use"
            )
        return None

    def order(one: ModeOnDeployment) -> str | None:
        return (
            "a process may take the lock again while others wait"
            if one.mode is LockingMode.BATCH and answers.fair == "yes"
            else None
        )

    def turns(one: ModeOnDeployment) -> str | None:
        if one.mode is LockingMode.STICKY and answers.again == "any" and answers.contended:
            return "another process usually takes the lock next, so keeping it between uses gains nothing"
        if one.mode is LockingMode.BATCH and not answers.contended:
            return "nobody else wants the lock, so keeping it while others wait (batch_s=) gains nothing"
        if one.mode is LockingMode.BATCH and answers.hold_ms >= BATCH_MS:
            return (
                f"you hold the lock for {answers.hold_ms:g} ms at a time, so keeping it for up to "
                f"{BATCH_MS:g} ms (batch_s=) leaves no time to reuse it"
            )
        return None

    def latency(one: ModeOnDeployment) -> str | None:
        if answers.latency_ms and one.pair_s is not None and one.pair_s * 1e3 > answers.latency_ms:
            return (
                f"acquiring and releasing a free lock takes {duration(one.pair_s)}, but your limit is "
                f"{answers.latency_ms:g} ms"
            )
        return None

    return [Rule("recipe", recipe), Rule("token", token), Rule("order", order), Rule("turns", turns),
            Rule("latency", latency)]  # fmt: skip


def criteria(answers: LockAnswers) -> list[Criterion[ModeOnDeployment]]:
    """Return the performance metrics by which to compare lock configurations, most important first.

    Which metrics matter depends on the user's ``answers`` to a questionnaire.
    """
    again = Criterion[ModeOnDeployment]("time to take it again", lambda one: one.pair_s, duration, tolerance=SAME)
    turns = Criterion[ModeOnDeployment](
        "holders per second", lambda one: one.turns_per_s, number, more=True, tolerance=SAME
    )
    return [again, turns] if answers.again == "same" or not answers.contended else [turns]


class WaitingFigures(NamedTuple):
    """The measured costs of one strategy for waiting for a lock on Redis, such as polling."""

    strategy: str
    waiters: int
    handovers_per_s: float
    longest_wait_s: float
    calls_per_handover: float


def strategies() -> Iterator[WaitingFigures]:
    """Yield the measured costs of each strategy for waiting for a lock, such as polling."""
    table = shipped.table("waiting", "Measured")
    most = max(int(name.partition(",")[0]) for name in table.rows)
    for name in table.rows:
        waiters, _, strategy = name.partition(", ")
        if int(waiters) == most:
            figures = [table.figure(name, column) or 0.0 for column in ("hand-overs/s", "max", "calls per hand-over")]
            yield WaitingFigures(strategy, most, *figures)
