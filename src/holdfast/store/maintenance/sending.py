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
    """Send one maintenance request to the store's server ``name``, and return the reply. Raise an error if the server
    fails or refuses the request.
    """
    return checked(name, (yield from send_all({name: [request]}))[name])[0]


def checked(name: str, answer: Any) -> Sequence[Any]:
    """Return ``answer``, the replies of the store's server ``name`` to maintenance requests. Raise an error instead if
    the server failed, or refused one of the requests.
    """
    # The error is `Unavailable` if the node failed or lost its data, `MapOutdated` if it knows a newer list of the
    # store's nodes, and `Misuse` if it belongs to another store.
    if isinstance(answer, Exception):
        raise Unavailable(f"a request failed on node {name}: {answer}") from answer
    for reply in answer:
        if not isinstance(reply, NodeRefusal):
            continue
        if reply.why == LATER:
            raise MapOutdated(
                f"node {name} has the later epoch {reply.said}, so this client's list of the store's nodes is out "
                "of date"
            )
        if reply.why == UNKNOWN_NODE:
            raise Unavailable(f"node {name} lost its data")
        raise Misuse(f"a request of this store was refused because node {name} {belongs_elsewhere(reply.said)}")
    return answer  # type: ignore[no-any-return]
