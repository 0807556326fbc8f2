"""`Item`, one call of ``batched`` in its lock's local queue, and the race that decides who gets it."""

from typing import Any

from ..._insides.threads_and_tasks import ThreadOrTask
from ...model import NEVER_S
from ..claim_state import ClaimState
from ..contention.local_queue import NUDGE, LocalCaller, LocalQueue
from ..session import Session
from ..waiters import ListedCall
from .work import BatchWork

UNANSWERED = object()


class FirstWins(list[object]):
    """A race between threads, which needs no mutex. Asking again after an interrupt gives the same answer."""

    __slots__ = ()

    def is_won_by(self, entrant: object) -> bool:
        """Enter the race, and return whether ``entrant`` was the first to do so."""
        self.append(entrant)
        return self[0] is entrant


class Item(LocalCaller):
    """A caller that waits for a batch to take its ``value``, or for its turn to lead one."""

    __slots__ = ("_race", "enlisters", "has_left", "is_abandoned", "local_queue", "outcome", "value", "waiter", "work")

    keeps_turn = True

    def __init__(
        self,
        session: Session,
        claim_state: ClaimState,
        waiter: ListedCall,
        deadline: float,
        work: BatchWork,
        value: Any,
    ) -> None:
        runtime = session.runtime
        # The mailbox is not the claim's, since that goes to the heir if the item leads and gives up.
        super().__init__(claim_state, waiter.thread_or_task, runtime.mailbox(), runtime.now(), deadline)
        self.options = self.work = work
        self.shares = True
        self.value = value
        self.waiter = waiter
        self.local_queue: LocalQueue | None = None
        self.outcome: Any = UNANSWERED
        self.is_abandoned = False
        """Whether the caller has left without its outcome."""
        self.has_left = False
        """Whether the item needs no place in a local queue any more."""
        self.enlisters = FirstWins()
        """Decides which thread puts an item that has begun alone into a local queue."""
        self._race = FirstWins()

    def keep(self) -> bool:
        """Keep the item from the batches of other leaders. Return False if one has taken it already."""
        return self._race.is_won_by(None)

    def give_to(self, runner: ThreadOrTask) -> bool:
        """Give the item to the batch that ``runner`` runs, unless it has a turn, or its caller has given up."""
        return self.turn_at == NEVER_S and self._race.is_won_by(runner)

    def answer(self, outcome: object) -> None:
        self.outcome = outcome
        self.mailbox.post(NUDGE)
