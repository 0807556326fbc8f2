"""The questions of `holdfast choose lock`, and the answers to them."""

from __future__ import annotations

from dataclasses import dataclass

from .deployments import DEPLOYMENTS, FAULTS
from .question import Question

QUESTIONS = (
    Question(
        "machines",
        "Where do the programs run that use the lock?",
        {"one": "all on one machine, or in containers that share one of its folders", "many": "on several machines"},
    ),
    Question(
        "double",
        (
            "After a lease has expired, two programs may hold the lock for a moment. What would that do to your "
            "application?"
        ),
        {
            "waste": "some work is done twice, which does no harm",
            "cell": "it corrupts data that is small enough to keep in a cell, holdfast's own fenced storage",
            "token": "it corrupts data, but my storage can check fencing tokens to refuse a former holder's writes",
            "unguarded": "it corrupts data, and my storage cannot check fencing tokens",
        },
    ),
    Question(
        "survive",
        "After which faults must locks work again without human help?",
        FAULTS,
        frozenset[str](),
        multiple=True,
    ),
    Question(
        "sites",
        "In how many data centres can the engine's servers run?",
        {
            "1": "in one",
            "2": "in two",
            "3": "in three or more, of which one needs only a small server",
        },
        "1",
    ),
    Question(
        "site_loss",
        "If a whole data centre is lost, what must happen?",
        {"stop": "locking may be unavailable until an operator steps in", "continue": "locks must go on by themselves"},
        "stop",
    ),
    Question(
        "running",
        "Which of these do you run already? (Others would have to be set up.)",
        {one.key: one.title for one in DEPLOYMENTS if one.servers},
        frozenset[str](),
        multiple=True,
    ),
    Question(
        "recipe",
        "What do you need?",
        {
            "lock": "one holder at a time",
            "rwlock": "many readers or one writer",
            "semaphore": "up to N at a time",
            "partitions": "partitions of work that the members of a group share, with one owner each",
        },
        "lock",
        interactive=False,
    ),
    Question(
        "contenders",
        "How many programs want the same lock at the same moment, at a busy time?",
        default=2,
        whole=True,
        least=1,
        most=1e6,
    ),
    Question("hold_ms", "For how many milliseconds is the lock usually held?", default=100.0, most=1e8),
    Question(
        "fair",
        "Must programs get the lock in the order in which they requested it?",
        {"yes": "first come, first served", "no": "any order is fine"},
        "no",
    ),
    Question(
        "again",
        "Which process usually takes the lock next?",
        {"same": "the process that had it last", "any": "any of them"},
        "any",
        interactive=False,
    ),
    Question(
        "takeover_s",
        "If the holder dies, after how many seconds at most must another program get the lock?",
        default=30.0,
        most=1e6,
    ),
    Question(
        "latency_ms",
        "What is your limit, in milliseconds, for acquiring and releasing a free lock? (0: no limit)",
        default=0.0,
    ),
    Question(
        "round_trip_ms",
        "How many milliseconds does a network round trip between your machines take?",
        default=0.5,
        most=1e5,
        interactive=False,
    ),
    Question(
        "prefer",
        "If several engines are suitable, which do you prefer?",
        {
            "simple": "the one that needs the least additional setup",
            "fast": (
                "the fastest one, judged by throughput if programs compete for the lock, and otherwise by latency"
            ),
            "available": "the one that survives the most faults, and is least likely to lose locks or data",
        },
        "simple",
        interactive=False,
    ),
)


@dataclass(frozen=True, slots=True)
class LockAnswers:
    """The answers to `holdfast choose lock`."""

    machines: str
    double: str
    survive: frozenset[str]
    sites: str
    site_loss: str
    running: frozenset[str]
    recipe: str
    contenders: int
    hold_ms: float
    fair: str
    again: str
    takeover_s: float
    latency_ms: float
    round_trip_ms: float
    prefer: str

    @property
    def must_be_right(self) -> bool:
        """Whether two holders at once would do real harm."""
        return self.double != "waste"

    @property
    def contended(self) -> bool:
        """Whether several programs compete for the lock."""
        return self.contenders > 1
