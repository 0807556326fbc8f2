"""Recommends whether to queue for a lock each time or to keep it, and shows by figures why not to poll."""

from collections.abc import Iterator
from enum import Enum
from functools import partial
from typing import NamedTuple

from ..._util.numbers import duration, number
from . import shipped
from .choice import SAME, Criterion, RankedChoice, choose
from .deployments import Deployment
from .lock_figures import LockFigures
from .lock_questions import LockAnswers

BATCH_MS = 5.0


class LockingMode(Enum):
    """How a process takes a lock again and again.

    QUEUE queues for each use. STICKY keeps the lock until another process wants it, and BATCH for 5 ms beyond that.
    """

    QUEUE = ""
    STICKY = "sticky=True"
    BATCH = "sticky=True, batch_s=0.005"

    @property
    def title(self) -> str:
        """The name that is printed."""
        return {"QUEUE": "wait in the queue each time", "STICKY": "sticky", "BATCH": "sticky, in batches of 5 ms"}[
            self.name
        ]


class ModeOnDeployment(NamedTuple):
    """The figures of one mode on one deployment. What was not measured is None."""

    mode: LockingMode
    pair_s: float | None
    """The time to acquire and release the lock again, if nobody has taken it in between."""
    turns_per_s: float | None
    longest_wait_s: float | None


def may_be_sticky(answers: LockAnswers, deployment: Deployment) -> bool:
    is_reused = answers.again == "same" or not answers.contended
    return answers.recipe == "lock" and is_reused and not _lacks_sticky_tokens(answers, deployment)


def _lacks_sticky_tokens(answers: LockAnswers, deployment: Deployment) -> bool:
    return answers.double == "token" and not deployment.has_sticky_tokens


def choose_mode(
    answers: LockAnswers,
    deployment: Deployment,
    *,
    pair_s: float | None,
    turns_per_s: float | None,
    figures: LockFigures | None,
) -> RankedChoice[ModeOnDeployment]:
    """Rank the modes. ``pair_s`` is the time to acquire and release a free lock, and ``turns_per_s`` how often it can
    change hands. Both include the network.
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
    return choose(found, partial(objections, answers, deployment), criteria(answers))


def objections(answers: LockAnswers, deployment: Deployment, candidate: ModeOnDeployment) -> Iterator[str]:
    """Yield each reason for which the answers exclude a mode, such as a wish for fairness if it jumps the queue."""
    if candidate.mode is not LockingMode.QUEUE:
        if answers.recipe != "lock":
            yield "only lock() can be sticky"
        if _lacks_sticky_tokens(answers, deployment):
            yield (
                "on this engine, a lock that is kept between uses (sticky) has no fencing token, so your storage "
                "could not refuse late writes"
            )
    if candidate.mode is LockingMode.STICKY and answers.again == "any" and answers.contended:
        yield "another process usually takes the lock next, so keeping it between uses gains nothing"
    if candidate.mode is LockingMode.BATCH:
        if answers.fair == "yes":
            yield "a thread or task may take the lock again while other programs wait"
        if not answers.contended:
            yield "nobody else wants the lock, so keeping it while others wait (batch_s=) gains nothing"
        elif answers.hold_ms >= BATCH_MS:
            yield (
                f"you hold the lock for {answers.hold_ms:g} ms at a time, so keeping it for up to "
                f"{BATCH_MS:g} ms (batch_s=) leaves no time to reuse it"
            )
    yield from slowness(answers, candidate.pair_s)


def slowness(answers: LockAnswers, pair_s: float | None) -> Iterator[str]:
    """Yield an objection if ``pair_s``, the time to acquire and release a free lock, exceeds the user's limit."""
    if pair_s is not None and 0 < (limit_ms := answers.latency_ms) < pair_s * 1e3:
        yield f"acquiring and releasing a free lock takes {duration(pair_s)}, but your limit is {limit_ms:g} ms"


def criteria(answers: LockAnswers) -> list[Criterion[ModeOnDeployment]]:
    """Return the criteria for modes, the most important first."""
    again = Criterion[ModeOnDeployment](
        "time to take it again", lambda candidate: candidate.pair_s, duration, tolerance=SAME
    )
    turns = Criterion[ModeOnDeployment](
        "holders per second", lambda candidate: candidate.turns_per_s, number, more=True, tolerance=SAME
    )
    return [again, turns] if answers.again == "same" or not answers.contended else [turns]


def strategies() -> tuple[int, dict[str, float]]:
    """Return the most waiters that were measured on Redis, and each strategy's hand-overs per second with them."""
    table = shipped.table("waiting", "Measured")
    most = max(int(name.partition(",")[0]) for name in table.rows)
    rows = (name for name in table.rows if name.startswith(f"{most}, "))
    return most, {name.partition(", ")[2]: table.figure(name, "hand-overs/s") or 0.0 for name in rows}
