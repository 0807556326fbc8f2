"""Letting a node rejoin a quorum after it has lost its data."""

from __future__ import annotations

import math
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from ...continuity import DRIFT
from .rounds import Operation, QuorumRound, Replies, answered_by, everywhere, majority, parts

READMIT_S = 0.15
"""How long each step of a readmission waits for slow nodes. It delays the request that follows."""


class NodeState(NamedTuple):
    """What a node reports about itself."""

    # Whether its replies count for a majority.
    counts: bool
    # The highest token that it knows of.
    highest: int
    # The longest TTL that was announced.
    longest_ms: float
    # When it noticed the loss of its data, by its own clock. This means nothing if it counts.
    since: bytes
    noticed_ms_ago: float

    @classmethod
    def of(cls, reply: Sequence[Any]) -> NodeState:
        counts, highest, longest_ms, since, noticed_ms_ago = reply
        return cls(counts == 1, int(highest), float(longest_ms), since, float(noticed_ms_ago))


class ReadmissionRequests(Protocol):
    """The requests that ask for a node's state, and readmit it."""

    @property
    def state(self) -> Any: ...

    def admit(self, since: bytes, highest: int, longest_ms: float, whole: bool) -> Any: ...


def _states(size: int, requests: ReadmissionRequests) -> Operation[dict[int, NodeState]]:
    def enough(replies: Replies) -> bool:
        counts = [parts(reply)[0] == 1 for reply in replies if parts(reply)]
        return None not in replies or (counts.count(True) >= majority(size) and False in counts)

    replies = yield QuorumRound(everywhere(size, requests.state), enough, READMIT_S)
    return {node: NodeState.of(parts(reply)) for node, reply in enumerate(replies) if parts(reply)}


def _leave_no_majority(count: int, size: int) -> bool:
    return size - count < majority(size)


def has_lost_long_leases(
    size: int, requests: ReadmissionRequests, known_ms: float, longest_stop_ms: float
) -> Operation[bool]:
    """Return whether `readmit` will let nodes back in before the leases that they have forgotten have expired."""
    states = (yield from _states(size, requests)).values()
    longest_ms = max([known_ms, *(state.longest_ms for state in states)])
    return longest_ms > longest_stop_ms and _leave_no_majority(sum(not state.counts for state in states), size)


def readmit(
    size: int, requests: ReadmissionRequests, known_ms: float, longest_stop_ms: float = math.inf
) -> Operation[None]:
    """Readmit each node that has lost its data, once every lease that it may have forgotten has expired.

    ``known_ms`` is the longest TTL that this client knows of. Nodes that leave no majority stop all locks, so they sit
    out together for ``longest_stop_ms`` at most. In that time, holders of longer leases learn that those are lost.
    """
    states = yield from _states(size, requests)
    sure = [state for state in states.values() if state.counts]
    forgot = {node: state for node, state in states.items() if not state.counts}
    if not forgot or len(states) < majority(size):
        return
    if len(sure) < majority(size) and size - len(forgot) >= majority(size):
        # The highest token must come from a majority of intact nodes, and too few of them have answered.
        return
    known = sure if len(sure) >= majority(size) else list(states.values())
    highest = max(state.highest for state in known)
    longest_ms = max(known_ms, *(state.longest_ms for state in known))
    # No cell was lost if no token was ever issued, because writing one needs a token.
    whole = highest == 0
    overdue = sum(state.noticed_ms_ago >= longest_stop_ms * DRIFT for state in forgot.values())
    wait_ms = min(longest_ms, longest_stop_ms) if _leave_no_majority(overdue, size) else longest_ms
    ready = {
        node: requests.admit(state.since, highest, longest_ms, whole)
        for node, state in forgot.items()
        if state.noticed_ms_ago >= wait_ms * DRIFT
    }
    if ready:
        yield QuorumRound(ready, answered_by(ready), READMIT_S)
