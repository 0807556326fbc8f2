"""The building blocks for operations on a quorum of Redis servers. This module does no I/O.

A round is one step of an operation: it sends requests to several servers at once, and collects their replies. An
operation is a generator. It yields a round, receives the replies, and eventually returns its result. The synchronous
client, the asyncio client, and the tests with simulated servers can therefore all run the same code.

The replies are a list with one item per server. Each item is one of these:

* The server's reply.
* An exception, if the server could not be reached or refused the request.
* None, if the server had not replied when the round ended.

A server that has lost its data is said to *sit out*. It grants nothing and has no vote until every lease that it may
have forgotten has expired. Meanwhile it answers requests with the single letter ``Q``, the constant `SITTING_OUT`.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported
from ...model import NEVER_S

T = TypeVar("T")

Replies = Sequence[Any]
"""The replies to one round of requests, with one item for each node."""

SITTING_OUT = b"Q"
"""The reply of a Redis server that has lost its data. For a while, such a server does not count towards the
majority that grants a lock.
"""


class QuorumRound(NamedTuple):
    """Requests that are sent to several Redis servers at the same time."""

    # `bodies` maps the index of each server to the request to send to it. `enough` is called with the replies received
    # so far, and returns True to stop waiting for more. `within_s` is how long to wait for the last minority of the
    # servers. It counts from when the others have replied, so that it holds on a network of any latency.

    bodies: Mapping[int, Any]
    enough: Callable[[Replies], bool]
    within_s: float = NEVER_S


Operation = Generator[QuorumRound, Replies, T]


def at_once(replies: Replies) -> bool:
    """Return True, whatever ``replies`` have arrived.

    Use this as the stop condition for requests that are sent to several servers without waiting for their replies.
    """
    return True


def answered_by(nodes: Iterable[int]) -> Callable[[Replies], bool]:
    """Return a predicate that takes the replies received so far, and is true once every
    server in ``nodes`` has replied.
    """
    nodes = tuple(nodes)

    def enough(replies: Replies) -> bool:
        return all(replies[node] is not None for node in nodes)

    return enough


def _is_list(reply: Any) -> bool:
    return type(reply) is list


def parts(reply: Any) -> list[Any]:
    items: list[Any] = reply if _is_list(reply) else []
    return items


def majority(size: int) -> int:
    return size // 2 + 1


def is_answer(reply: Any) -> bool:
    """Return whether a server's reply counts for a majority. Errors do not."""
    return reply is not None and reply != SITTING_OUT and not isinstance(reply, Exception)


def count_answers(replies: Replies) -> int:
    return sum(map(is_answer, replies))


def count_missing(replies: Replies) -> int:
    """Return the number of servers that have not replied yet."""
    return replies.count(None)


def check_majority(what: str, replies: Replies) -> None:
    """Raise an exception if fewer than a majority of the servers have replied."""
    if count_answers(replies) < majority(len(replies)):
        raise majority_error(what, replies)


def majority_error(what: str, replies: Replies) -> HoldfastError:
    """Return the exception for an operation that failed on too many servers, with the reasons."""
    refusals = [reply for reply in replies if isinstance(reply, (Misuse, Unsupported))]
    if len(refusals) > len(replies) - majority(len(replies)):
        return refusals[0]
    reasons = list(dict.fromkeys(str(reply) for reply in replies if isinstance(reply, Exception)))
    if sitting_out := sum(reply == SITTING_OUT for reply in replies):
        reasons.append(
            f"{sitting_out} lost their data and are excluded from the quorum until all earlier leases have expired"
        )
    if silent := sum(reply is None for reply in replies):
        reasons.append(f"{silent} did not answer in time")
    kind = OutcomeUnknown if silent or any(isinstance(reply, OutcomeUnknown) for reply in replies) else Unavailable
    served = f"{count_answers(replies)} of {len(replies)} nodes served the {what} request"
    return kind(f"{served}, but a majority is needed: {'; '.join(reasons)}")


def count_acks(replies: Replies) -> int:
    """Return the number of servers that have confirmed a request."""
    return replies.count(1)


def acks_are_decided(replies: Replies) -> bool:
    """Return whether the outcome of a request to several servers is certain.

    It is certain once a majority has confirmed the request, or once so many have failed that a majority is impossible.
    """
    needed, acks = majority(len(replies)), count_acks(replies)
    return acks >= needed or acks + count_missing(replies) < needed


def everywhere(size: int, body: Any) -> dict[int, Any]:
    """Return a dict that maps the index of each of ``size`` servers to the same request, ``body``."""
    return dict.fromkeys(range(size), body)


def run_on_majority(what: str, size: int, body: Any) -> Operation[None]:
    """Send the request ``body`` to all Redis servers of a quorum. Raise an exception unless a
    majority of them executes it.

    ``size`` is the number of servers. ``what`` names the request in the error message.
    """

    def enough(replies: Replies) -> bool:
        answered = count_answers(replies)
        return answered >= majority(size) or answered + count_missing(replies) < majority(size)

    check_majority(what, (yield QuorumRound(everywhere(size, body), enough)))
