"""Letting a Redis server rejoin a quorum after it has lost its data.

The functions here do no I/O. They are generators that yield requests, as the module `rounds` describes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from .rounds import Operation, QuorumRound, Replies, answered_by, everywhere, majority, parts

READMIT_S = 0.15
"""How long a call may take to let nodes vote again that have lost their data, before it goes on without them."""


class NodeState(NamedTuple):
    """The state that one Redis server of a quorum reports about itself, such as whether it has lost its data."""

    # Whether the server's replies count towards a majority.
    counts: bool
    # The highest fencing token that the server knows of.
    highest: int
    # The longest lease TTL that any client has ever announced to the server.
    longest_ms: float
    # When the server noticed that it had lost its data, by its own clock. Meaningful only if `counts` is False.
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
    """Let Redis servers that have lost their data vote in the quorum again.

    A server is readmitted only after every lease that it may have forgotten has expired.

    ``size`` is the number of servers. ``requests`` builds the requests that query and readmit a server. ``known_ms`` is
    the longest lease TTL that this client knows of, in milliseconds.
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
        # Too few servers have reported intact data to form a majority. There may be enough once the silent servers
        # answer, so readmit no server yet.
        return
    known = sure if len(sure) >= majority(size) else list(states.values())
    highest = max(state.highest for state in known)  # new fencing tokens will be higher than this one
    longest_ms = max(known_ms, *(state.longest_ms for state in known))
    # Writing a value requires a fencing token. If no token was ever issued, nothing was ever written, so the server
    # cannot be missing any values.
    whole = highest == 0
    ready = {
        node: requests.admit(state.since, highest, longest_ms, whole)
        for node, state in forgot.items()
        if state.noticed_ms_ago >= longest_ms * 1.02
    }
    if ready:
        yield QuorumRound(ready, answered_by(ready), READMIT_S)
