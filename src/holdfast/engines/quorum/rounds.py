"""The rounds of which operations on a quorum consist. No I/O.

A round sends requests to several nodes at once. An operation yields a round, and receives a list with one item for each
node: its reply, an exception if it could not be reached or refused, or None if it had not replied when the round ended.

A node that has lost its data *sits out*: it has no vote until every lease that it may have forgotten has expired, and
answers `SITTING_OUT` meanwhile.
"""

from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from typing import Any, NamedTuple

from ...contract import EXCLUDED, UnfitServer
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported
from ...model import NEVER_S
from .node_layout import QuorumReply

type Replies = Sequence[Any]

SITTING_OUT = QuorumReply.SITTING_OUT


class QuorumRound(NamedTuple):
    """Requests that are sent at the same time. ``bodies`` has them by the index of their node.

    ``enough`` gets the replies so far, and returns True to stop waiting. ``within_s`` is how long to wait for the last
    minority. It counts from when the others have replied, so that it holds on a network of any latency.
    """

    bodies: Mapping[int, Any]
    enough: Callable[[Replies], bool]
    within_s: float = NEVER_S


type Operation[T] = Generator[QuorumRound, Replies, T]


def at_once(replies: Replies) -> bool:
    """End a round without waiting for replies."""
    return True


def answered_by(nodes: Iterable[int]) -> Callable[[Replies], bool]:
    """Return the condition that all of ``nodes`` have replied."""
    nodes = tuple(nodes)

    def enough(replies: Replies) -> bool:
        return all(replies[node] is not None for node in nodes)

    return enough


def parts(reply: Any) -> list[Any]:
    return reply if type(reply) is list else []  # pyright: ignore[reportUnknownVariableType]


def majority(size: int) -> int:
    return size // 2 + 1


def is_answer(reply: Any) -> bool:
    """Return whether a server's reply counts for a majority. Errors do not."""
    return reply is not None and reply != SITTING_OUT and not isinstance(reply, Exception)


def count_answers(replies: Replies) -> int:
    return sum(map(is_answer, replies))


def count_missing(replies: Replies) -> int:
    return replies.count(None)


def check_majority(what: str, replies: Replies) -> None:
    """Raise an exception if fewer than a majority of the servers have replied."""
    if count_answers(replies) < majority(len(replies)):
        raise majority_error(what, replies)


def majority_error(what: str, replies: Replies) -> HoldfastError:
    """Return the exception for an operation that failed on too many servers, with the reasons."""
    refusals = [reply for reply in replies if isinstance(reply, (Misuse, Unsupported, UnfitServer))]
    if len(refusals) > len(replies) - majority(len(replies)):
        return refusals[0]
    reasons = list(dict.fromkeys(str(reply) for reply in replies if isinstance(reply, Exception)))
    if sitting_out := sum(reply == SITTING_OUT for reply in replies):
        reasons.append(f"{sitting_out} lost their data and {EXCLUDED} until all earlier leases have expired")
    if silent := sum(reply is None for reply in replies):
        reasons.append(f"{silent} did not answer in time")
    kind = OutcomeUnknown if silent or any(isinstance(reply, OutcomeUnknown) for reply in replies) else Unavailable
    served = f"{count_answers(replies)} of {len(replies)} nodes served the {what} request"
    return kind(f"{served}, but a majority is needed: {'; '.join(reasons)}")


def count_acks(replies: Replies) -> int:
    return replies.count(1)


def acks_are_decided(replies: Replies) -> bool:
    """Return whether a majority has confirmed a request, or no longer can."""
    needed = majority(len(replies))
    acks = count_acks(replies)
    return acks >= needed or acks + count_missing(replies) < needed


def answers_are_decided(replies: Replies) -> bool:
    """Return whether a majority has answered a request, or no longer can."""
    needed = majority(len(replies))
    answers = count_answers(replies)
    return answers >= needed or answers + count_missing(replies) < needed


def everywhere(size: int, body: Any) -> dict[int, Any]:
    return dict.fromkeys(range(size), body)


def run_on_majority(what: str, size: int, body: Any) -> Operation[None]:
    """Send ``body`` to all nodes, and raise unless a majority answers. ``what`` names the request in the error."""
    check_majority(what, (yield QuorumRound(everywhere(size, body), answers_are_decided)))
