"""Sends requests of the background maintenance to nodes, and turns failures and refusals into errors. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from ...errors import HoldfastError, Misuse, Unavailable
from ..data.marker import belongs_elsewhere
from ..data.requests import (
    LATER,
    UNKNOWN_NODE,
    Answers,
    NodeRefusal,
    NodeRequest,
    NodeRequests,
    Operation,
    Round,
)

WITHIN_S = 3.0
"""How long a node has to answer a request of the maintenance."""


class MapOutdated(HoldfastError):
    """Raised if a server knows a newer list of the store's servers than this client."""


class NoAnswer(Unavailable):
    """Stands for the answer of a server that did not answer in time."""


def send_all(requests: NodeRequests, within_s: float = WITHIN_S) -> Operation[dict[str, Any]]:
    """Send requests to several servers. Return for each server a list of replies, or an error."""
    if not requests:
        return {}

    def all_answered(answers: Answers) -> bool:
        return len(answers) >= len(requests)

    answers: Answers = yield Round(requests, all_answered, within_s)
    silence = NoAnswer("did not answer in time")
    return {name: answers.get(name, silence) for name in requests}


def send(name: str, request: NodeRequest) -> Operation[Any]:
    """Send a request to a server, and return the reply. Raise an error if the server fails or refuses it."""
    return checked(name, (yield from send_all({name: [request]}))[name])[0]


def checked(name: str, answer: Any) -> Sequence[Any]:
    """Return the replies of a server, or raise an error if it did not carry out all requests."""
    # The error is `Unavailable` if the node failed or lost its data, `MapOutdated` if it knows a newer list of the
    # store's nodes, and `Misuse` if it belongs to another store.
    if isinstance(answer, Exception):
        raise Unavailable(f"node {name}: {answer}") from answer
    for reply in answer:
        if not isinstance(reply, NodeRefusal):
            continue
        if reply.why == LATER:
            raise MapOutdated(f"node {name} has the later epoch {reply.said}")
        if reply.why == UNKNOWN_NODE:
            raise Unavailable(f"node {name} lost its data")
        raise Misuse(f"node {name} {belongs_elsewhere(reply.said)}")
    return answer  # type: ignore[no-any-return]
