"""Letting a node rejoin a quorum after it has lost its data. No I/O.

Such a node sits out until every lease that it may have forgotten has expired. Any client then readmits it, and tells it
the highest token so far, so that its next tokens are higher. `protocol` says why both rules are needed.
"""

import math
from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from ...continuity import DRIFT
from .node_layout import QuorumAck
from .rounds import Operation, QuorumRound, Replies, answered_by, everywhere, majority, parts

READMIT_S = 0.15
"""How long each step of a readmission waits for slow nodes. It delays the request that follows."""


class NodeState(NamedTuple):
    """What a node reports about itself."""

    counts: bool
    """Whether its replies count for a majority. Otherwise it sits out."""
    highest: int
    """The highest token that it knows of."""
    longest_ms: float
    """The longest TTL that was announced."""
    since: bytes
    """When it noticed the loss of its data, by its own clock. This means nothing if it counts."""
    noticed_ms_ago: float

    @classmethod
    def of(cls, reply: Sequence[Any]) -> NodeState:
        counts, highest, longest_ms, since, noticed_ms_ago = reply
        return cls(counts == QuorumAck.YES, int(highest), float(longest_ms), since, float(noticed_ms_ago))


class ReadmissionRequests(Protocol):
    """The requests that ask for a node's state, and readmit it."""

    @property
    def state(self) -> Any: ...

    def admit(self, since: bytes, highest: int, longest_ms: float, whole: bool) -> Any:
        """Return the request that readmits a node, unless it has lost its data again after ``since``.

        ``whole`` says that the node has certainly lost no cell.
        """
        ...


def _states(size: int, requests: ReadmissionRequests) -> Operation[dict[int, NodeState]]:
    """Ask all nodes for their states. Return the states of those that answer in time."""

    def enough(replies: Replies) -> bool:
        counts = [parts(reply)[0] == QuorumAck.YES for reply in replies if parts(reply)]
        have_all_replied = None not in replies
        can_readmit_a_node = counts.count(True) >= majority(size) and False in counts
        return have_all_replied or can_readmit_a_node

    replies = yield QuorumRound(everywhere(size, requests.state), enough, READMIT_S)
    return {node: NodeState.of(parts(reply)) for node, reply in enumerate(replies) if parts(reply)}


def _leave_no_majority(count: int, size: int) -> bool:
    """Return whether the other nodes are too few for a majority, if ``count`` nodes sit out."""
    return size - count < majority(size)


def has_lost_long_leases(
    size: int, requests: ReadmissionRequests, known_ms: float, longest_stop_ms: float
) -> Operation[bool]:
    """Return whether `readmit` will let nodes back in before the leases that they have forgotten have expired."""
    states = (yield from _states(size, requests)).values()
    longest_ms = max([known_ms, *(state.longest_ms for state in states)])
    sitting_out = sum(not state.counts for state in states)
    return longest_ms > longest_stop_ms and _leave_no_majority(sitting_out, size)


def readmit(
    size: int, requests: ReadmissionRequests, known_ms: float, longest_stop_ms: float = math.inf
) -> Operation[None]:
    """Readmit each node that has lost its data, once every lease that it may have forgotten has expired.

    ``known_ms`` is the longest TTL that this client knows of.

    If so many nodes sit out that the others are no majority, all locks stop. Those nodes then sit out together for
    ``longest_stop_ms`` at most. In that time, the holders of longer leases learn that their leases are lost.
    """
    states = yield from _states(size, requests)
    intact = [state for state in states.values() if state.counts]
    forgot = {node: state for node, state in states.items() if not state.counts}
    if not forgot or len(states) < majority(size):
        return
    has_intact_majority = len(intact) >= majority(size)
    if not has_intact_majority and not _leave_no_majority(len(forgot), size):
        # The highest token must come from a majority of intact nodes, and too few of them have answered.
        return
    # If no intact majority can exist, what any node remembers is the best that is left.
    sources = intact if has_intact_majority else list(states.values())
    highest = max(state.highest for state in sources)
    longest_ms = max(known_ms, *(state.longest_ms for state in sources))
    # No cell was lost if no token was ever issued, because writing one needs a token.
    whole = highest == 0
    overdue = sum(state.noticed_ms_ago >= longest_stop_ms * DRIFT for state in forgot.values())
    has_stopped_too_long = _leave_no_majority(overdue, size)
    wait_ms = min(longest_ms, longest_stop_ms) if has_stopped_too_long else longest_ms
    ready = {
        node: requests.admit(state.since, highest, longest_ms, whole)
        for node, state in forgot.items()
        if state.noticed_ms_ago >= wait_ms * DRIFT
    }
    if ready:
        yield QuorumRound(ready, answered_by(ready), READMIT_S)
