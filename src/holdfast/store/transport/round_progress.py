"""Tracks a batch of requests that is sent to several of a store's servers in parallel, called a *round*. No I/O.

The code that does the I/O reports each request, reply and failure to a `RoundProgress`. It then asks that object
whether to keep waiting, to ask more servers, or to stop. Real connections and the test simulator both use it this way.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any

from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from ..data import marker
from ..data.record import GRACE_MS
from ..data.requests import (
    UNKNOWN_NODE,
    NodeRefusal,
    NodeRequest,
    NodeRequests,
    PackedRequest,
    RecordsReply,
    Round,
    ValuesReply,
    WriteRecords,
)
from .node_health import MOST_TRY_S, NodeHealth

LEAST_WAIT_S = 0.001

SMALL = 64 * 1024
"""The size in bytes above which a request counts as large. A large request takes time to transfer, so its duration says
little about the server's speed.
"""

BYTES_PER_S = 10e6
"""The assumed network speed in bytes per second. A large request's timeout is extended by its
transfer time at this speed.
"""


class RoundProgress:
    """A tracker for one round of requests, sent to several servers in parallel. It records which servers have answered,
    and how long to wait for the others.
    """

    __slots__ = (
        "_connect_until",
        "_has_error",
        "_health",
        "_hedge",
        "_hedge_at",
        "_late_writes",
        "_must_send",
        "_round",
        "_transferring",
        "_until",
        "answers",
        "pending",
        "until",
    )

    def __init__(self, round: Round, health: NodeHealth, until: float) -> None:
        # The replies received so far to this batch of parallel requests, by server name.
        self.answers: dict[str, Any] = {}
        # The servers that have not replied yet, each with the time when its requests were sent.
        self.pending: dict[str, float] = {}
        self._round, self._health = round, health
        now = health.now()
        self._until, self.until = until, min(until, now + round.within_s)
        self._hedge: Callable[[dict[str, Any]], NodeRequests] | None = round.hedge
        self._hedge_at = now + round.hedge_after_s
        self._has_error = False
        # These nodes still have to be sent the write request, even if enough other nodes have already confirmed it.
        self._must_send: set[str] = set()
        self._connect_until = 0.0
        # The servers for which a write request is queued until their connection opens. If the request is never sent,
        # the server is recorded as having missed a write.
        self._late_writes: set[str] = set()
        self._transferring: set[str] = set()  # nodes that are sending or receiving a large message

    # The networking code calls the following methods to tell this tracker when a request is sent, answered, or fails.

    def sent(self, name: str, size: int = 0) -> None:
        """Record that ``size`` bytes of requests were sent to the server ``name``, and that its reply is now pending.

        If ``size`` is large, allow more time for the reply.
        """
        self.pending[name] = now = self._health.now()
        if self._late_writes:
            self._must_send.discard(name)
            self._late_writes.discard(name)
        if size > SMALL:
            self._transferring.add(name)
            self.until = min(self._until, max(self.until, now + self._round.within_s + size / BYTES_PER_S))

    def progressed(self, name: str) -> None:
        """Allow the server ``name`` more time to answer its pending request, because bytes are
        still being sent or received.
        """
        if name in self.pending:
            self._transferring.add(name)
            self.until = min(self._until, max(self.until, self._health.now() + self._round.within_s))

    def connecting(self, name: str, requests: Sequence[NodeRequest]) -> None:
        """Record that a connection to the server ``name`` is being opened, and that ``requests`` will be
        sent to it once it is open.
        """
        now = self._health.now()
        writes = any(type(request) is WriteRecords for request in requests)
        if writes:
            self._late_writes.add(name)
        if self._health.is_well(name):
            until = now + self._health.connect_s(name)
            self.until = min(self._until, max(self.until, until))
            if writes:
                # A write should reach every healthy replica, not just a quorum. So wait for this replica's connection
                # to open, even if the others have already confirmed the write.
                self._must_send.add(name)
                self._connect_until = max(self._connect_until, until)
        self.pending[name] = now

    def received(self, name: str, answer: Any) -> None:
        """Record the reply of the server ``name`` to a pending request, and update its health statistics. ``answer`` is
        an exception if the request failed.
        """
        sent_at = self.pending.pop(name, None)
        if sent_at is None:
            return
        self._must_send.discard(name)
        if (self._health.now() - sent_at) * 1000 > GRACE_MS / 4:
            # This process was paused. A value in the answer may have been deleted since, and its tombstone be gone.
            answer = OutcomeUnknown(f"node {name}: its answer is too old to be used")
        self.answers[name] = answer
        if isinstance(answer, Exception):
            self._has_error = True
        elif name in self._transferring:
            # This request transferred a lot of data, so its duration says nothing about the node's usual latency.
            # Record only that the node is alive.
            self._health.mark_alive(name)
        else:
            self._health.answered(name, self._health.now() - sent_at)

    def is_over(self) -> bool:
        """Return whether to stop waiting for replies to these parallel requests, because enough servers have answered
        or the deadline has passed.
        """
        now = self._health.now()
        if now >= self.until:
            return True
        if self._must_send and now < self._connect_until:
            return False
        # Callers sleep by waiting on an empty list of requests until it times out. The check `bool(self.answers)` keeps
        # that sleep from ending at once.
        all_answered = not self.pending and self._hedge is None and bool(self.answers)
        return self._round.enough(self.answers) or all_answered

    def is_late(self) -> bool:
        """Return whether the deadline for the servers' answers to these requests has passed."""
        return self._health.now() >= self.until

    def wait_s(self) -> float:
        """Return how many seconds to wait for replies before the next timer is due. That timer may be the request
        timeout, or the time to send a hedged request to another replica.
        """
        now = self._health.now()
        due = self.until if self._hedge is None else min(self.until, self._hedge_at)
        if self._must_send:
            due = min(due, max(self._connect_until, now + LEAST_WAIT_S))
        return max(0.0, due - now)

    def hedge(self) -> NodeRequests | None:
        """Return hedged requests, which ask further replicas for the same data when the first
        ones are slow or have failed.

        Return None if there is nothing to send now. A batch of requests is hedged at most once.
        """
        # `_hedge` is the function that builds backup requests for further replicas. It is None if backups are not
        # wanted, or were already sent.
        if self._hedge is None:
            return None
        if self.pending and not self._has_error and self._health.now() < self._hedge_at:
            return None
        hedge, self._hedge = self._hedge, None
        return hedge(self.answers)

    def finish(self, silent_s: Callable[[str], float]) -> None:
        """Stop waiting for replies to a batch of parallel requests, and update each server's health record.

        A server that has not replied counts as timed out if the deadline has passed, or if it has been silent too long.
        ``silent_s(name)`` returns that silence in seconds.

        A server has missed a write if its connection did not open in time to send the write.
        """
        # A server that has not replied has not necessarily timed out. The wait may have ended early, because
        # enough other servers answered.
        if self.pending:
            is_late = self._health.now() >= self.until
            for name in self.pending:
                if name not in self._transferring and (is_late or silent_s(name) > MOST_TRY_S):
                    self._health.timed_out(name)
            self.pending.clear()
        for name in self._late_writes:
            self._health.missed_write(name)


class PackedRequests:
    """Requests to one or more servers, encoded as Redis commands."""

    __slots__ = ("bodies", "packed", "requests", "size")

    def __init__(
        self, pack: Callable[[str, NodeRequest], PackedRequest], store: str, requests: Sequence[NodeRequest]
    ) -> None:
        self.requests = requests
        if len(requests) == 1:
            self.packed = [pack(store, requests[0])]
            self.bodies = self.packed[0].bodies
        else:
            self.packed = [pack(store, request) for request in requests]
            self.bodies = [body for packed in self.packed for body in packed.bodies]
        self.size = 0
        for body in self.bodies:
            self.size += len(body if type(body) is bytes else body.rest)


class NodeReplies:
    """The replies of one Redis server to a group of commands."""

    __slots__ = ("_missing", "_replies", "requests")

    def __init__(self, requests: PackedRequests) -> None:
        self.requests = requests
        self._missing = len(requests.bodies)
        self._replies: list[Any] = [None] * self._missing

    def receive(self, index: int, reply: Any) -> bool:
        """Store ``reply`` as the server's reply to command number ``index`` of this batch. Return whether all
        commands now have a reply.
        """
        self._replies[index] = reply
        self._missing -= 1
        return self._missing == 0

    def answer(self, name: str, run_id: str) -> list[Any] | HoldfastError:
        """Parse the replies of the Redis server ``name`` to a batch of requests, and return a list
        with one result per request.

        If any request failed, return a single exception instead of the list. ``run_id`` identifies the running Redis
        process, and is used to detect a restart.
        """
        replies, start = self._replies, 0
        answers: list[Any] = []
        failure: HoldfastError | None = None
        for packed in self.requests.packed:
            count = len(packed.bodies)
            try:
                answer = packed.parse(replies if count == len(replies) else replies[start : start + count])
            except HoldfastError as error:
                answer = error
            start += count
            if type(answer) is RecordsReply or type(answer) is ValuesReply:
                # Redis gets a new run ID when it restarts. If the ID saved on the server (in `marker`) is not the
                # current one, a restart may have lost data. So replace the result with a refusal.
                if answer.marker is not None and _run_id_in(answer.marker) != run_id:
                    answer = NodeRefusal(UNKNOWN_NODE)
            elif isinstance(answer, HoldfastError):
                failure = answer
            answers.append(answer)
        return answers if failure is None else node_error(name, failure, answers)


@functools.lru_cache(maxsize=256)
def _run_id_in(packed_marker: bytes) -> str:
    return marker.unpack(packed_marker).run_id


def node_error(name: str, error: HoldfastError, answers: Sequence[Any]) -> HoldfastError:
    """Return the exception for a batch of requests to the server ``name``, after one request has failed with ``error``.

    ``answers`` has the outcome of each request. Return `OutcomeUnknown` if the server may have executed any of them.
    Otherwise return `Unavailable`.
    """
    nothing_done = all(isinstance(one, HoldfastError) and not isinstance(one, OutcomeUnknown) for one in answers)
    return Unavailable(f"node {name}: {error}") if nothing_done else OutcomeUnknown(f"node {name}: {error}")
