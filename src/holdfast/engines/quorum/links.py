"""The link to a quorum for threads, and the base class that it shares with the one for asyncio.

Both links leave their decisions to `nodes`, which the simulator runs: when to stop waiting for connections or replies,
and when to readmit. Only the waiting differs. A thread reads its own sockets, and may be interrupted at any step, while
tasks get their replies from callbacks.
"""

import secrets
import threading
import time
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, NoReturn, override

from ..._transport.operations import each_outcome, run
from ..._transport.redis.connections import SERVER_FULL
from ..._transport.redis.nodes.connections import NodeConnections
from ..._transport.redis.nodes.group import PROGRESS
from ..._transport.redis.nodes.subscribers import NodeSubscribers
from ..._transport.redis.target import RedisTarget
from ..._transport.shrinking_pool import NotOpened, ShrinkingPool
from ..._util.clock import monotonic
from ...contract import LISTEN_S, Deliver, Request
from ...errors import Misuse, OutcomeUnknown, Unavailable, Unsupported
from ...model import Turnstile
from .losses import QuorumLosses
from .nodes import STILL_RUNNING, QuorumNodes, QuorumOperation, RoundReplies
from .rounds import Operation, QuorumRound
from .signals import QuorumSubscription

MAX_CONNECTIONS = 16
"""How many connections to each node a link pools. Renewals may exceed the limit."""


CLAIM_IN_USE_S = 0.001
"""How often a call looks whether an earlier one for its claim has ended. Two seldom meet."""


class QuorumLinkBase:
    """What both links to a quorum share."""

    lifeline = None

    def __init__(self, targets: list[RedisTarget], losses: QuorumLosses) -> None:
        self._targets = targets
        self._losses = losses
        self._start()

    def _start(self) -> None:
        """Start as a new client. A forked child process calls this too."""
        self.inbox = secrets.token_hex(8)
        self._nodes = QuorumNodes(self._targets, losses=self._losses)

    def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> NoReturn:
        raise Unsupported(
            "the quorum engine has no groups: with a quorum of Redis servers, holdfast cannot track which "
            "processes join or leave a group; use another engine for that, such as a single Redis server"
        )


class QuorumLink(QuorumLinkBase):
    """The link for threads. A thread for each node receives its signals."""

    @override
    def _start(self) -> None:
        super()._start()
        nodes = self._nodes
        self._pool = ShrinkingPool(MAX_CONNECTIONS, lambda timeout_s: NodeConnections(nodes), "the quorum's nodes")
        self._calls: list[tuple[str, object]] = []  # each with its claim's id, in the order of their coming
        self._changed = threading.Condition()
        self._subscription = QuorumSubscription(nodes.size, self.inbox, partial(_notify, self._changed))
        self._subscription.make_room = self._pool.make_room
        self._subscribers = NodeSubscribers(nodes.targets, self._subscription)

    def call[T](self, request: Request[T], timeout_s: float) -> T:
        return self._call(request, monotonic() + timeout_s)

    def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        # Any thread may send a batch, but the renewer limits how many of its own are under way.
        waits = all(request.op != "renew" for request in requests)
        return each_outcome(partial(self._call, until=monotonic() + timeout_s, waits=waits), requests)

    def _call[T](self, request: Request[T], until: float, *, waits: bool = True) -> T:
        body: QuorumOperation = request.body  # type: ignore[assignment]
        start, claim_id = body
        if not claim_id:
            return request.parse(self._run(start, until, waits))
        call = claim_id, object()
        try:
            # The rounds of a renewal and a release of one claim must not overlap. As in `ConnectionPool.lend`, no
            # interruption can leave the call in the list.
            self._calls.append(call)
            while next(earliest for earliest in self._calls.copy() if earliest[0] == claim_id) is not call:
                if monotonic() >= until:
                    raise OutcomeUnknown(STILL_RUNNING)
                time.sleep(CLAIM_IN_USE_S)
            return request.parse(self._run(start, until, waits))
        finally:
            self._calls.remove(call)

    def _run[T](self, start: Callable[[QuorumNodes], Operation[T]], until: float, waits: bool) -> T:
        def operate(connections: NodeConnections[int]) -> T:
            self._connect(connections, until)
            had_majority = len(connections.open) >= self._nodes.majority
            if not had_majority:
                self._share_if_full(connections)
            operation = self._nodes.with_readmission(start, lambda: monotonic() >= until)
            try:
                return run(operation, lambda round: self._exchange(connections, round, until))
            finally:
                # Not sooner, since what undoes a failed request has to follow it on its connection.
                if connections.is_reusable and monotonic() >= until:
                    self._close_dead(connections)
                elif had_majority and len(connections.open) < self._nodes.majority:
                    self._pool.discard_idle()  # they are likely dead too, and the retry may get one of them

        outcome = self._pool.lend(operate, until - monotonic(), waits)
        self._nodes.has_served = True
        return outcome

    def _share_if_full(self, connections: NodeConnections[int]) -> None:
        """Give up ``connections`` for those of another thread, if a node that they lack has refused as full."""
        if all(other is connections for other in self._pool):
            return
        for number, node in enumerate(self._nodes.all):
            if number not in connections.open and node.is_down and SERVER_FULL in str(node.error):
                connections.is_reusable = False
                raise NotOpened(Unavailable(str(node.error)))

    def _close_dead(self, connections: NodeConnections[int]) -> None:
        connections.is_reusable = False  # if this is interrupted, the selector may keep a connection that is gone
        if connections.close_dead(left_s=0.0):
            self._pool.discard_idle()  # they have been idle for even longer
        connections.is_reusable = True

    def _connect(self, connections: NodeConnections[int], until: float) -> None:
        """Connect to the nodes that are not connected. Wait for a majority, and briefly for the others."""
        nodes = self._nodes
        connections.is_reusable = False  # if this is interrupted, a node may count as connecting for ever
        connections.close_outdated()
        connections.wait_connected(0.0)
        if len(connections.open) < nodes.size:
            started = monotonic()
            missing = [node for node in range(nodes.size) if node not in connections.open]
            nodes.start_connecting(missing, connections.connect, until - started)
            while connections.connecting:
                left_s = (
                    nodes.connect_until(len(connections.open), connections.connecting, started, until) - monotonic()
                )
                if left_s <= 0 or not connections.wait_connected(left_s):
                    break
        connections.is_reusable = True

    def _exchange(self, connections: NodeConnections[int], round: QuorumRound, until: float) -> list[Any]:
        """Send the requests of a round. Return each node's reply, or None if it has not come in time."""
        nodes = self._nodes
        received = RoundReplies(nodes, round, monotonic, until)
        connections.is_reusable = False  # if this is interrupted, the requests noted may not match the replies to come
        for node, body in round.bodies.items():
            error = connections.send(node, (body,)) if node in connections.open else nodes.all[node].error
            if error is not None:
                received.add(node, error)
        while not received.is_enough and (left_s := received.until - monotonic()) > 0:
            for node, index, reply in connections.receive(left_s):
                if index != PROGRESS:
                    received.add(node, reply)
        connections.end_round()
        connections.is_reusable = True
        return received.replies

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        if self._pool.closed:
            raise Misuse("this client is closed")
        self._subscription.votes.deliver = deliver
        self._subscription.resync = resync
        with self._changed:
            self._subscribers.start()
            self._changed.wait_for(self._subscription.is_decided, timeout_s)
            return self._subscription.begin()

    def unwatch(self, turnstile: Turnstile) -> None:
        return

    def close(self) -> None:
        self._pool.close()
        self._subscribers.close()

    def abandon(self) -> None:
        for connections in self._pool:
            connections.abandon()
        self._subscribers.abandon()
        self._start()


def _notify(changed: threading.Condition) -> None:
    with changed:
        changed.notify_all()
