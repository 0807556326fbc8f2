"""Letting a Redis server rejoin a quorum after it has lost its data.

The functions here do no I/O. They are generators that yield requests, as the module `rounds` describes.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple, Protocol

from .rounds import Operation, QuorumRound, Replies, answered_by, everywhere, majority, parts

READMIT_S = 0.15
"""The timeout, in seconds, for each step of bringing Redis servers back into the quorum after
they have lost their data.

A lock request waits for these steps. After the timeout, it goes ahead without those servers.
"""


class NodeState(NamedTuple):
    """The state that one Redis server of a quorum reports about itself, such as whether it has lost its data."""

    # Whether the server's replies count towards a majority.
    counts: bool
    # The highest fencing token that the server knows of.
    highest: int
    # The longest lock TTL that any client uses. A server that loses its data must not grant locks for this long,
    # because locks that it granted earlier may still be held.
    longest_ms: float
    # The time at which the server noticed that it had lost its data, by its own clock. Ignore this field for a
    # server whose data is intact.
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
        # A wiped server must learn the highest fencing token from a majority of healthy servers before it votes again.
        # Too few of them have answered, so give up for now.
        return
    known = sure if len(sure) >= majority(size) else list(states.values())
    # Find the highest fencing token issued so far. A server that lost its data must continue above
    # it, or tokens could repeat.
    highest = max(state.highest for state in known)
    longest_ms = max(known_ms, *(state.longest_ms for state in known))
    # `whole` means "no stored values were lost". Storing a value requires a fencing token. So if no token was ever
    # issued, there was nothing to lose.
    whole = highest == 0
    ready = {
        node: requests.admit(state.since, highest, longest_ms, whole)
        for node, state in forgot.items()
        if state.noticed_ms_ago >= longest_ms * 1.02
    }
    if ready:
        yield QuorumRound(ready, answered_by(ready), READMIT_S)
