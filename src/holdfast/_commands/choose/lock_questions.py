"""The questions of `holdfast choose lock`, and the answers to them."""

from dataclasses import dataclass

from .deployments import DEPLOYMENTS, FAULTS
from .question import ask, questions_of


@dataclass(frozen=True, slots=True)
class LockAnswers:
    """The answers to `holdfast choose lock`."""

    machines: str = ask(
        "Where do the programs run that use the lock?",
        {"one": "all on one machine, or in containers that share one of its folders", "many": "on several machines"},
    )
    double: str = ask(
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
    )
    survive: frozenset[str] = ask(
        "After which faults must locks work again without human help?",
        FAULTS,
        frozenset[str](),
        multiple=True,
    )
    sites: str = ask(
        "In how many data centres can the engine's servers run?",
        {
            "1": "in one",
            "2": "in two",
            "3": "in three or more, of which one needs only a small server",
        },
        "1",
    )
    site_loss: str = ask(
        "If a whole data centre is lost, what must happen?",
        {"stop": "locking may be unavailable until an operator steps in", "continue": "locks must go on by themselves"},
        "stop",
    )
    running: frozenset[str] = ask(
        "Which of these do you run already? (Others would have to be set up.)",
        {deployment.key: deployment.title for deployment in DEPLOYMENTS if deployment.servers},
        frozenset[str](),
        multiple=True,
    )
    recipe: str = ask(
        "What do you need?",
        {
            "lock": "one holder at a time",
            "rwlock": "many readers or one writer",
            "semaphore": "up to N at a time",
            "partitions": "partitions of work that the members of a group share, with one owner each",
        },
        "lock",
        interactive=False,
    )
    contenders: int = ask(
        "How many programs want the same lock at the same moment, at a busy time?",
        default=2,
        whole=True,
        least=1,
        most=1e6,
    )
    hold_ms: float = ask("For how many milliseconds is the lock usually held?", default=100.0, most=1e8)
    fair: str = ask(
        "Must waiting programs take turns at the lock, in the order of their requests?",
        {"yes": "yes; one turn may serve several waiting threads or tasks of a program", "no": "any order is fine"},
        "no",
    )
    again: str = ask(
        "Which process usually takes the lock next?",
        {"same": "the process that had it last", "any": "any of them"},
        "any",
        interactive=False,
    )
    takeover_s: float = ask(
        "If the holder dies, after how many seconds at most must another program get the lock?",
        default=30.0,
        most=1e6,
    )
    latency_ms: float = ask(
        "What is your limit, in milliseconds, for acquiring and releasing a free lock? (0: no limit)",
        default=0.0,
    )
    round_trip_ms: float = ask(
        "How many milliseconds does a network round trip between your machines take?",
        default=0.5,
        most=1e5,
        interactive=False,
    )
    prefer: str = ask(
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
    )

    @property
    def must_be_right(self) -> bool:
        """Whether two holders at once would do real harm."""
        return self.double != "waste"

    @property
    def contended(self) -> bool:
        """Whether several programs compete for the lock."""
        return self.contenders > 1


QUESTIONS = questions_of(LockAnswers)
