"""Helpers with which a store's background maintenance makes requests to servers. They turn failures
and refusals into exceptions.

The helpers are generators that yield the requests. Their caller does the actual I/O.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Any

from ...errors import HoldfastError, Misuse, Unavailable
from ..data.marker import belongs_elsewhere
from ..data.requests import (
    CLIENT_OUTDATED,
    UNKNOWN_NODE,
    Answers,
    NodeRefusal,
    NodeRequest,
    NodeRequests,
    Operation,
    Round,
    all_answered,
)
from ..protocol.background import WITHIN_S


class MapOutdated(HoldfastError):
    """Raised if this client's map (its list of the store's servers) is outdated, because a
    server has reported a newer one.
    """


class NoAnswer(Unavailable):
    """Stands for the answer of a server that did not answer in time."""


def send_all(requests: NodeRequests, within_s: float = WITHIN_S) -> Operation[dict[str, Any]]:
    """Send requests to several servers. Return for each server a list of replies, or an error."""
    if not requests:
        return {}
    answers: Answers = yield Round(requests, partial(all_answered, len(requests)), within_s)
    silence = NoAnswer("the node did not answer in time")
    return {name: answers.get(name, silence) for name in requests}


def send(name: str, request: NodeRequest) -> Operation[Any]:
    """Send one maintenance request to the store's server ``name``, and return the reply. Raise an error if the server
    fails or refuses the request.
    """
    return checked(name, (yield from send_all({name: [request]}))[name])[0]


def checked(name: str, answer: Any) -> Sequence[Any]:
    """Return ``answer`` unchanged if it shows that a batch of requests succeeded. Otherwise raise an error.

    ``answer`` comes from the server ``name``. It is a list with one reply per request, or an exception.

    Raise `Unavailable` if the server failed or lost its data, and `MapOutdated` if this client's server list is
    outdated. Raise `Misuse` if the server belongs to a different key-value store.
    """
    if isinstance(answer, Exception):
        raise Unavailable(f"a request failed on node {name}: {answer}") from answer
    for reply in answer:
        if not isinstance(reply, NodeRefusal):
            continue
        if reply.why == CLIENT_OUTDATED:
            raise MapOutdated(
                f"this client's list of the store's nodes is out of date, and has to be reloaded: node {name} "
                f"already has version {reply.said} of the list"
            )
        if reply.why == UNKNOWN_NODE:
            raise Unavailable(f"node {name} lost its data")
        raise Misuse(f"a request was refused, because node {name} {belongs_elsewhere(reply.said)}")
    return answer  # type: ignore[no-any-return]
