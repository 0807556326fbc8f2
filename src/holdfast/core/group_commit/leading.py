"""How the leader of a batch waits for the engine: in its turn, or alone until a second item comes."""

from ...model import NEVER_S, STATE_WAITING, ClaimStatus
from ..claim_state import ClaimState
from ..contention import local_waiting
from ..locks.contended import local_queue_for, pass_place_on, queue_in_turn
from ..locks.options import QUEUE
from ..locks.queueing import wait_alone
from ..session import Session
from .items import Item


def begin_alone(session: Session, item: Item) -> bool:
    """Return whether no other caller waits for the lock. A local queue would then only make the call slower."""
    address = item.claim_state.turnstile.address
    return address not in session.local_queues and session.sole_callers.setdefault(address, item) is item


def enlist_sole_leader(session: Session, address: str) -> None:
    """Put an item that has begun alone into a local queue, with its turn, so that later items wait for its batch."""
    # No mutex is used: a signal handler may wait for a batch, whose runner must not wait for the interrupted code.
    leader = session.sole_callers.get(address)
    if not isinstance(leader, Item) or not leader.enlisters.is_won_by(object()):
        return
    _end_time_alone(session, leader)
    local_queue = leader.local_queue = local_queue_for(session, leader.claim_state.turnstile)
    leader.keep()
    local_queue.add(leader)
    if leader.turn_at == NEVER_S:  # its claim is on its way, whoever else has a turn
        local_queue.give_turn(leader, leader.arrived_at)
    session.local_queues.keep(local_queue, leader.arrived_at)
    # This lists the leader and then reads the flag, while `leave_queue` sets the flag and then looks for the queue. So
    # at least one of the two removes a leader that is leaving in another thread.
    if leader.has_left:
        now = session.runtime.now()
        local_queue.remove(leader, now)
        session.local_queues.forget_if_empty(local_queue, now)


def leave_queue(session: Session, item: Item, error: BaseException | None) -> None:
    """Pass an item's turn on. ``error`` is what has ended its wait, or None if it has the lock."""
    item.has_left = True
    _end_time_alone(session, item)
    local_queue = item.local_queue
    item.local_queue = None
    if local_queue is not None:
        local_waiting.leave(session, local_queue, item, error)


def _end_time_alone(session: Session, item: Item) -> None:
    address = item.claim_state.turnstile.address
    # A race may remove the entry of a newer leader. That one then only runs a batch of its own.
    if session.sole_callers.get(address) is item:
        session.sole_callers.pop(address, None)


class Leading:
    """The strategy of a leader. It keeps its turn after the admission, so that the other items stay inside."""

    __slots__ = ("_has_entered", "_is_alone", "_item", "_session")

    def __init__(self, session: Session, item: Item, *, is_alone: bool) -> None:
        self._session = session
        self._item = item
        self._is_alone = is_alone
        self._has_entered = False

    async def take(self, session: Session, claim_state: ClaimState, deadline: float) -> None:
        if self._has_entered:  # the claim was admitted, but has expired before this thread or task woke
            await QUEUE.take(session, claim_state, deadline)
            return
        self._has_entered = True
        claim_state.may_hold_at_once = True
        item = self._item
        try:
            if self._is_alone:
                item.uses_turn = True
                await wait_alone(session, claim_state, deadline, self._on_entered, self._pass_place_on)
            elif item.local_queue is not None:
                await queue_in_turn(session, item.local_queue, item)
            else:
                await QUEUE.take(session, claim_state, deadline)
        except BaseException as error:
            leave_queue(session, item, error)  # the next item need not wait until the claim is withdrawn
            raise

    def _on_entered(self, status: ClaimStatus) -> None:
        item = self._item
        if status.state is STATE_WAITING:  # later items need to know that the lock is taken
            enlist_sole_leader(self._session, item.claim_state.turnstile.address)
        if item.local_queue is not None:
            item.local_queue.note_entered(item, self._session.runtime.now(), status)

    def _pass_place_on(self) -> None:
        if self._item.local_queue is not None:
            pass_place_on(self._session, self._item.local_queue, self._item)
