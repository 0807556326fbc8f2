"""Lets the clients of a strict store update the same key one at a time, in order of arrival. No I/O.

CASPaxos is safe without this, but concurrent updates make one another's writes fail, and leave some outcomes unknown.
The queue is kept on the key's first working node. It is no lock: if that node does not answer, the client goes ahead.
"""

from typing import NamedTuple

from ...errors import Unavailable
from ..data.record import RecordKey
from ..data.requests import Answers, EndTurn, Operation, Round, TakeTurn
from .operation_run import OperationContext, OperationRun

TURN_MS = 1000
"""How long a turn lasts at most. An update normally needs only two rounds."""

WAIT_MS = 250
"""How long a waiter keeps its place without asking again, and so how long a dead one delays the others."""

PAUSE_S = 0.001
MOST_PAUSE_S = 0.02
"""A waiter pauses for `PAUSE_S` for each client ahead of it, up to about `MOST_PAUSE_S`."""

NEEDED_ROUNDS = 5
LEAST_NEEDED_S = 0.1
"""The time that a waiter keeps for its update: three round trips, and a margin for late replies."""


class Turn(NamedTuple):
    """A client's place in the queue that ``node`` keeps for ``key``."""

    node: str
    key: RecordKey
    client: int


def needed_s(context: OperationContext, partition: int) -> float:
    """Return the time that an update needs. With less, it would waste its turn, and leave its outcome unknown."""
    return max(LEAST_NEEDED_S, NEEDED_ROUNDS * context.health.slowest_s(context.map.sets(partition)[0]))


def turned_away(store: str) -> Unavailable:
    """Return the error for a caller whose turn has not come in time."""
    return Unavailable(
        f"store {store!r}: nothing was written, since other clients kept changing the key "
        "until the time limit was reached"
    )


def take(run: OperationRun, key: RecordKey) -> Operation[Turn]:
    """Wait for the turn at ``key``, and return it for `end`. Raise `Unavailable` if the time runs out."""
    context = run.context
    health = context.health
    names = context.map.sets(key.partition)[0]
    node = next((name for name in names if health.is_well(name) and name not in health.barred), names[0])
    turn = Turn(node, key, context.new_writer())
    reserve_s = min(needed_s(context, key.partition), run.left_s / 2)
    tries = 0
    last = 0
    while True:
        within_s = max(0.0, min(health.try_s((node,)), run.left_s))
        answers: Answers = yield Round({node: (TakeTurn(key, turn.client, TURN_MS, WAIT_MS),)}, bool, within_s)
        answer = answers.get(node)
        if answer is None or isinstance(answer, Exception) or not answer[0]:
            return turn
        if run.left_s <= reserve_s:
            yield from end(turn)
            raise turned_away(context.map.name)
        ahead: int = answer[0]
        tries = tries + 1 if ahead == last else 1
        last = ahead
        pause_s = min(MOST_PAUSE_S, PAUSE_S * max(ahead, tries / 2)) * (0.5 + context.random())
        yield from run.sleep(pause_s)


def end(turn: Turn) -> Operation[None]:
    """Leave the queue, without waiting for the reply."""
    yield Round({turn.node: (EndTurn(turn.key, turn.client),)}, _at_once, 1.0)


def _at_once(answers: Answers) -> bool:
    return True
