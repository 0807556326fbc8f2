"""A queue that lets clients update the same key one at a time, in order of arrival. No I/O.

Concurrent updates are already safe without the queue, because they use CASPaxos. But they make one another's writes
fail, and some clients then cannot tell whether their write took effect. Taking turns avoids such conflicts.

The queue is kept on the key's first working replica. A client's turn expires after `TURN_MS`. The queue is only an
optimization, not a lock: if that replica does not answer, the client goes ahead anyway.
"""

from __future__ import annotations

from typing import NamedTuple

from ...errors import Unavailable
from ..data.record import RecordKey
from ..data.requests import Answers, EndTurn, Operation, Round, TakeTurn
from .polling import OperationRun

TURN_MS = 1000
"""How many milliseconds a client may stay at the front of the queue for updating a key. After that, the next client
goes ahead. An update normally needs only two round trips.
"""

WAIT_MS = 250
"""How many milliseconds a client keeps its place in the queue for updating a key without polling again. So a client
that dies while waiting delays the others by at most this long.
"""

PAUSE_S, MOST_PAUSE_S = 0.001, 0.02
"""A client polls the server while it waits in the queue for updating a key. It pauses between polls for `PAUSE_S`
seconds per client ahead of it, up to about `MOST_PAUSE_S`.
"""


class Turn(NamedTuple):
    """A ticket for a queue in which clients wait to update the same key. They go one at a time, so that
    their writes do not conflict.

    ``node`` is the server that keeps the queue for ``key``. ``client`` is the ID of the ticket's owner.
    """

    node: str
    key: RecordKey
    client: int


def take(run: OperationRun, key: RecordKey) -> Operation[Turn]:
    """Wait for this client's turn to update ``key``, and return a ticket to pass to `end` afterwards. Clients take
    turns to avoid write conflicts.

    ``run`` is the update in progress. Raise `Unavailable` if it times out while waiting.
    """
    context = run.context
    health, names = context.health, context.map.sets(key.partition)[0]
    node = next((name for name in names if health.is_well(name) and name not in health.barred), names[0])
    turn, tries, last = Turn(node, key, context.new_writer()), 0, 0
    while True:
        within_s = max(0.0, min(health.try_s((node,)), run.left_s))
        answers: Answers = yield Round({node: (TakeTurn(key, turn.client, TURN_MS, WAIT_MS),)}, _answered, within_s)
        answer = answers.get(node)
        if answer is None or isinstance(answer, Exception) or not answer[0]:
            return turn
        if run.left_s <= 0:
            yield from end(turn)
            raise Unavailable(
                f"store {context.map.name!r}: nothing was written, since other clients kept changing the key "
                "until the time limit was reached"
            )
        ahead: int = answer[0]
        tries, last = (tries + 1 if ahead == last else 1), ahead
        pause_s = min(MOST_PAUSE_S, PAUSE_S * max(ahead, tries / 2)) * (0.5 + context.random())
        yield from run.sleep(pause_s)


def end(turn: Turn) -> Operation[None]:
    """End this client's turn in the queue of clients that want to update the same key, so
    that the next one can proceed.
    """
    yield Round({turn.node: (EndTurn(turn.key, turn.client),)}, _at_once, 1.0)


def _answered(answers: Answers) -> bool:
    return bool(answers)


def _at_once(answers: Answers) -> bool:
    return True
