"""Operations that send the requests of maintenance, and turn failures and refusals into exceptions."""

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Any

from ...errors import HoldfastError, Misuse, Unavailable
from ..data.batches import ReplyTooLarge
from ..data.marker import belongs_elsewhere
from ..data.requests import (
    BELOW_FLOOR,
    CLIENT_OUTDATED,
    TOO_LARGE,
    UNKNOWN_NODE,
    Answers,
    Delay,
    NodeRefusal,
    NodeRequest,
    NodeRequests,
    Operation,
    Round,
    all_answered,
)
from ..protocol.background import WITHIN_S


class MapOutdated(HoldfastError):
    """Raised if a node has reported a later epoch than that of this client's map."""


class BelowFloor(Unavailable):
    """Raised if a node's floor has risen since the records of a write were read."""


class NoAnswer(Unavailable):
    """Stands for the answer of a node that did not answer in time."""


def send_all(
    requests: NodeRequests, within_s: float = WITHIN_S, *, enough_s: float | None = None
) -> Operation[dict[str, Any]]:
    """Send requests to several nodes. Return for each node a list of replies, or an error.

    After ``enough_s``, one reply is enough.
    """
    if not requests:
        return {}

    def overtime(delay: Delay) -> NodeRequests | None:
        has_reply = not all(isinstance(answer, Exception) for answer in delay.answers.values())
        return None if has_reply or delay.waited_s >= within_s else {}

    round = Round(requests, partial(all_answered, len(requests)), within_s)
    answers: Answers = yield round if enough_s is None else round._replace(within_s=enough_s, overtime=overtime)
    silence = NoAnswer("the node did not answer in time")
    return {name: answers.get(name, silence) for name in requests}


def send_each(requests: Mapping[str, NodeRequest]) -> Operation[dict[str, Any]]:
    """Send one request to each of several nodes, and return their replies. Raise as `checked` does."""
    answers = yield from send_all({name: [request] for name, request in requests.items()})
    return {name: checked(name, answer)[0] for name, answer in answers.items()}


def send(name: str, request: NodeRequest) -> Operation[Any]:
    """Send one request, and return the reply. Raise as `checked` does."""
    return (yield from send_each({name: request}))[name]


def checked(name: str, answer: Any) -> Sequence[Any]:
    """Return a node's replies if all its requests succeeded.

    Raise `Unavailable` if the node failed or lost its data, `MapOutdated` if it has a later epoch, and `Misuse` if it
    belongs to another store. A read with ``most_bytes`` may raise `ReplyTooLarge`.
    """
    if isinstance(answer, Exception):
        reason = str(answer).removeprefix(f"node {name}: ")
        raise Unavailable(f"a request failed on node {name}: {reason}") from answer
    for reply in answer:
        if not isinstance(reply, NodeRefusal):
            continue
        if reply.why == CLIENT_OUTDATED:
            raise MapOutdated(
                f"this client's list of the store's nodes is out of date, and has to be reloaded: node {name} "
                f"already has version {reply.said} of the list"
            )
        if reply.why == BELOW_FLOOR:
            raise BelowFloor(f"a copy for node {name} took so long that the node no longer accepts it")
        if reply.why == TOO_LARGE:
            raise ReplyTooLarge(int(reply.said))
        if reply.why == UNKNOWN_NODE:
            raise Unavailable(f"node {name} lost its data, or was restarted and has not rejoined the store")
        raise Misuse(f"a request was refused, because node {name} {belongs_elsewhere(reply.said)}")
    return answer  # type: ignore[no-any-return]
