"""Readmission of nodes that have lost their data to a quorum. No I/O, see `rounds`."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from .rounds import Operation, QuorumRound, Replies, answered_by, everywhere, majority, parts

READMIT_S = 0.15
"""How long a call may take to let nodes vote again that have lost their data, before it goes on without them."""


class NodeState(NamedTuple):
    """The state that one Redis server of a quorum reports about itself, such as whether it has lost its data."""

    # `counts` says whether the server's replies count towards a majority. `highest` is the highest fencing token that
    # it has issued, and `longest_ms` the length of the longest lease. `since` is the time, by the server's own clock,
    # at which it noticed that it had lost its data.

    counts: bool
    highest: int
    longest_ms: float
    since: bytes
    noticed_ms_ago: float

    @classmethod
    def of(cls, reply: Sequence[Any]) -> NodeState:
        counts, highest, longest_ms, since, noticed_ms_ago = reply
        return cls(counts == 1, int(highest), float(longest_ms), since, float(noticed_ms_ago))


class ReadmissionRequests(Protocol):
    """An interface for building the requests that readmit a Redis server to a quorum.

    A server that has lost its data does not count towards a majority until it is readmitted.
    """

    @property
    def state(self) -> Any: ...

    def admit(self, since: bytes, highest: int, longest_ms: float, whole: bool) -> Any: ...


def readmit(size: int, requests: ReadmissionRequests, known_ms: float) -> Operation[None]:
    """Readmit Redis servers that have lost their data to a quorum of ``size`` servers, so that their replies
    count towards a majority again.

    A server is readmitted only after every lease that it may have forgotten has expired. ``known_ms`` is the longest
    lease TTL that this client knows of.
    """

    def enough(replies: Replies) -> bool:
        counts = [parts(reply)[0] == 1 for reply in replies if parts(reply)]
        return None not in replies or (counts.count(True) >= majority(size) and False in counts)

    replies = yield QuorumRound(everywhere(size, requests.state), enough, READMIT_S)
    states = {node: NodeState.of(parts(reply)) for node, reply in enumerate(replies) if parts(reply)}
    sure = [state for state in states.values() if state.counts]
    forgot = {node: state for node, state in states.items() if not state.counts}
    if not forgot or len(states) < majority(size):
        return
    if len(sure) < majority(size) and size - len(forgot) >= majority(size):
        # Fewer than a majority of the nodes have confirmed that their data is intact, but those that have
        # not answered could still make up that majority. Until that is known, do not let nodes that lost
        # their data rejoin the quorum.
        return
    known = sure if len(sure) >= majority(size) else list(states.values())
    highest = max(state.highest for state in known)  # new fencing tokens will be higher than this one
    longest_ms = max(known_ms, *(state.longest_ms for state in known))
    # `whole` is True if it is certain that no stored value was lost. That is the case if no fencing token was ever
    # issued, because a value cannot be written without one.
    whole = highest == 0
    ready = {
        node: requests.admit(state.since, highest, longest_ms, whole)
        for node, state in forgot.items()
        if state.noticed_ms_ago >= longest_ms * 1.02
    }
    if ready:
        yield QuorumRound(ready, answered_by(ready), READMIT_S)
