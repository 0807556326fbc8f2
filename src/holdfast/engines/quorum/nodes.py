"""The nodes of a quorum as one client knows them: their addresses, and which are down or have lost their data."""

from __future__ import annotations

import warnings
from collections.abc import Callable, Collection, Iterable, Sequence
from typing import Any, TypeVar, cast

from ...chance import chance
from ...clock import monotonic
from ...contract import LAYOUT
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported, other_layout
from ...messages import get_logger
from ...model import NEVER_S, CellReply
from ..redis.nodes.group import NodeGroup, ServerIdentity
from ..redis.protocol import CHANNELS, ErrorReply, ScriptCall, bulk, reply_or_error
from ..redis.scripts import Script
from ..redis.target import RedisTarget, target_at
from . import readmission, scripts
from .rounds import SITTING_OUT, Operation, QuorumRound, count_answers, majority, run_on_majority

T = TypeVar("T")

log = get_logger("holdfast.quorum")

SCHEMES = {"redis+quorum": "redis", "rediss+quorum": "rediss", "valkey+quorum": "redis", "valkeys+quorum": "rediss"}

GRACE_S = 0.25
"""How long a call waits for more connections once a majority of the nodes is connected."""

FIRST_GRACE_S = 2.0
"""How many seconds a client's first request waits for the remaining Redis servers, once a majority is connected.

The wait gives a wrong address or password time to show up as an error.
"""

READMIT_EVERY_S = 0.3
"""The minimum time, in seconds, between a client's attempts to bring Redis servers back into the quorum after
they have lost their data.
"""

NOT_ASKED = Unavailable("this Redis server was skipped: the request was meant only for other servers")

STILL_RUNNING = (
    "an earlier request for this lock is still running and may yet take effect; the new request timed out waiting for "
    "it, and was not sent"
)

_TWO = bulk("2")
NODE_KEYS = bulk(f"{CHANNELS}quorum:node") + bulk(f"{CHANNELS}quorum:numbers")
"""The values of KEYS[1] and KEYS[2] for the Lua scripts that run on each Redis server of a quorum. They are already
encoded in the Redis protocol.

The first key holds the server's status, such as whether it may vote. The second holds the counters for fencing tokens.
"""

MUST_RUN = (scripts.UNDO, scripts.LEAVE)
"""The Lua scripts that must run even if the caller has stopped waiting for the reply. They release a lock, and a late
release is better than none.
"""


def targets_at(url: str, *, asynchronous: bool) -> list[RedisTarget]:
    """Parse the URL of several Redis servers of which a majority must agree:
    ``redis+quorum://user:password@h1:p1,h2:p2,h3:p3/0?option=…``.

    Returns the connection options of each node. Hosts without a user and password get those of the first host. Raises
    `Misuse` if the URL is not valid.
    """
    scheme, _, rest = url.partition("://")
    cut = min((at for at in (rest.find("/"), rest.find("?")) if at >= 0), default=len(rest))
    hosts, tail = rest[:cut].split(","), rest[cut:]
    first, at, _ = hosts[0].rpartition("@")
    urls = [f"{SCHEMES[scheme]}://{host if '@' in host else first + at + host}{tail}" for host in hosts]
    if len(urls) < 3:
        raise Misuse(
            f"a quorum needs at least 3 nodes, but this URL names {len(urls)}: list them as in "
            f"{scheme}://host1,host2,host3"
        )
    if not all(host.rpartition("@")[2].strip("[]: ") for host in hosts):
        raise Misuse(f"the URL {scheme}://… has an empty host name among its {len(hosts)} hosts")
    targets = [target_at(one, asynchronous) for one in urls]
    addresses = [target.where for target in targets]
    for address in addresses:
        if addresses.count(address) > 1:
            raise Misuse(
                f"the server {address} is named twice in the URL: each node of a quorum must be a different server"
            )
    return targets


def warn_if_even(count: int) -> None:
    """Warn if ``count``, the number of Redis servers in a quorum, is even.

    The extra server adds no fault tolerance. For example, 4 servers tolerate one failure, and so do 3.
    """
    if count % 2 == 0:
        warnings.warn(
            f"a quorum of {count} nodes tolerates no more server failures than one of {count - 1} nodes: list "
            "an odd number of hosts in the URL",
            stacklevel=2,
        )


class DuplicateNode(Misuse):
    """Raised if two addresses in a URL belong to the same Redis server, which would then vote twice."""


class QuorumNode:
    """A Redis server of a quorum, and whether this client can reach it."""

    def __init__(self, target: RedisTarget, now: Callable[[], float], random: Callable[[], float]) -> None:
        self.target = target
        self.identity: ServerIdentity | None = None
        self.error: HoldfastError = Unavailable(
            f"no connection to Redis at {target.where} yet: the first attempt to connect has not finished"
        )
        self._now, self._random = now, random
        self._failures = 0
        self._connect_at = 0.0

    @property
    def is_down(self) -> bool:
        return self._failures > 0

    def may_connect(self) -> bool:
        """Return whether this client may try to connect to the server now, or is still backing off after a failure."""
        return self._now() >= self._connect_at

    def connected(self, identity: ServerIdentity) -> None:
        """Record that a connection to this Redis server was opened, and reset its count of failures. ``identity``
        identifies the server process that answered.
        """
        if self._failures:
            log.info("the quorum's node at %s is up again", self.target.where)
        self.identity, self._failures, self._connect_at = identity, 0, 0.0

    def failed(self, error: HoldfastError) -> None:
        """Record that this server could not be reached, and lengthen the pause before the next attempt."""
        if not self._failures:
            log.warning("a node of the quorum is down, and gets no requests until it is up again: %s", error)
        self.error = error
        self._failures += 1
        pause_s = min(1.0, 0.02 * 2.0 ** min(self._failures, 10)) * (0.5 + self._random() / 2)
        self._connect_at = self._now() + pause_s


class QuorumNodes(NodeGroup[int]):
    """The Redis servers of a quorum, and which of them this client can reach."""

    # `now` (the clock) and `random` are parameters so that tests and simulations can substitute their own.

    kind = "quorum"

    def __init__(
        self,
        targets: Sequence[RedisTarget],
        now: Callable[[], float] = monotonic,
        random: Callable[[], float] = chance.random,
    ) -> None:
        self.now, self.random = now, random
        self.all = [QuorumNode(target, now, random) for target in targets]
        self.size = len(targets)
        self.majority = majority(self.size)
        self.targets = dict(enumerate(targets))
        self.generations = dict.fromkeys(range(self.size), 0)
        # Whether a majority of the Redis servers has ever answered. Until then, a misconfigured server raises an error.
        # Afterwards it merely counts as down.
        self.has_served = False
        self.announced_ms = 0.0
        self.any_sits_out = False
        self.listed: list[str] = []  # While locks are being listed page by page, this caches the names of all of them.
        self._readmit_at = 0.0

    # The connection code calls the following methods to ask how to send requests, and to
    # report events such as a timeout.

    def script_suffix(self, identity: ServerIdentity) -> Sequence[bytes]:
        if not identity.is_synced:
            return b"0", identity.run_id
        return b"2" if identity.was_replica else b"1", identity.run_id

    def must_run(self, request: Any) -> bool:
        return request.script in MUST_RUN

    def connected(self, node: int, identity: ServerIdentity) -> None:
        """Record that a connection to the Redis server with the index ``node`` was opened.

        Raises `DuplicateNode` if ``identity`` shows that another address in the quorum's URL leads to the same server.
        """
        for number, other in enumerate(self.all):
            if number != node and other.identity is not None and other.identity.run_id == identity.run_id:
                raise DuplicateNode(
                    f"{other.target.where} and {self.all[node].target.where} are the same server; each node "
                    "of a quorum must be a separate server"
                )
        self.all[node].connected(identity)

    def connect_failed(self, node: int, error: HoldfastError) -> None:
        """Record that a server could not be reached."""
        # Some errors mean that the client is misconfigured, for example with the same server listed twice.
        # Raise those to the caller.
        if isinstance(error, DuplicateNode):
            raise error
        self.all[node].failed(error)
        if not self.has_served and isinstance(error, (Misuse, Unsupported)):
            raise error

    def timed_out(self, node: int, error: HoldfastError) -> None:
        self.all[node].failed(error)

    def late_reply(self, reply: Any) -> None:
        # A node that is always slower than the majority would otherwise never be readmitted.
        if reply == SITTING_OUT:
            self.any_sits_out = True

    def start_connecting(self, missing: Iterable[int], connect: Callable[[int, float], object], left_s: float) -> None:
        """Call ``connect`` with each of the nodes ``missing`` whose pause after a failure is over, and a timeout."""
        for node in missing:
            if self.all[node].may_connect():
                connect(node, max(GRACE_S, left_s))

    def connect_until(self, connected: int, connecting: Collection[int], started: float, until: float) -> float:
        """Return the time at which a request should stop waiting for more Redis servers to connect.

        ``connected`` is the number of servers that are already connected. ``connecting`` lists those that are still
        being connected to. ``started`` is the time at which the request began, and ``until`` is its deadline.
        """
        if connected < self.majority:
            return until
        if self.has_served and all(self.all[node].is_down for node in connecting):
            # A majority of the servers is connected. Do not wait for the others, since they were
            # already down before this request.
            return started
        return min(until, started + (GRACE_S if self.has_served else FIRST_GRACE_S))

    def parse(self, reply: Any) -> Any:
        """Return a Redis server's ``reply``, converted to an exception object if it is an error.
        The exception is not raised.
        """
        if type(reply) is ErrorReply:
            return reply_or_error(reply)
        if reply == SITTING_OUT:
            self.any_sits_out = True
        elif type(reply) is bytes and reply[:2] == b"L ":
            return other_layout("a node of this quorum", reply[2:].decode(), LAYOUT)
        return reply

    # The following methods bring a Redis server that has lost its data back into the quorum.

    def with_readmission(
        self, start: Callable[[QuorumNodes], Operation[T]], is_late: Callable[[], bool]
    ) -> Operation[T]:
        """Run an operation on a quorum of Redis servers, and return its result. ``start`` creates the operation.

        First, try to readmit any server that was excluded from the quorum after losing its data.

        If the operation fails while a server is still excluded, try once more, unless ``is_late()`` reports a timeout.
        """
        if self._may_readmit():
            yield from self.readmit()
        try:
            return (yield from start(self))
        except (Unavailable, OutcomeUnknown) as error:
            if not self._may_readmit() or is_late():
                raise
            may_be_done = isinstance(error, OutcomeUnknown)
        yield from self.readmit()
        outcome = yield from start(self)
        if may_be_done and isinstance(outcome, CellReply) and not outcome.accepted:
            # The servers refused our retry of a write. But the first try had an unknown outcome and may have succeeded,
            # so mark the refusal as uncertain.
            return cast(T, outcome._replace(unsure=True))
        return outcome

    def _may_readmit(self) -> bool:
        return self.any_sits_out and self.now() >= self._readmit_at

    def readmit(self) -> Operation[None]:
        """Let Redis servers that have lost their data take part in granting locks again.

        Such a server no longer knows which locks it had granted. It may rejoin only once all
        those locks must have expired.
        """
        self.any_sits_out = False
        self._readmit_at = self.now() + READMIT_EVERY_S
        yield from readmission.readmit(self.size, READMISSION, self.announced_ms)

    def announce(self, ttl_ms: float) -> Operation[None]:
        """Tell the Redis servers that this client takes locks with a TTL of up to ``ttl_ms`` milliseconds.

        A server that loses its data could grant a held lock a second time. So it must wait for the longest announced
        TTL before it grants locks again.
        """
        if ttl_ms > self.announced_ms:
            yield from run_on_majority("enter", self.size, node_call(scripts.ANNOUNCE, bulk(repr(ttl_ms))))
            self.announced_ms = max(self.announced_ms, ttl_ms)


class RoundReplies:
    """The replies to one round so far, and the time ``until`` which the others are awaited."""

    __slots__ = ("_nodes", "_now", "_round", "is_enough", "replies", "until")

    def __init__(self, nodes: QuorumNodes, round: QuorumRound, now: Callable[[], float], until: float) -> None:
        self.replies: list[Any] = [None if node in round.bodies else NOT_ASKED for node in range(nodes.size)]
        self.until = until
        self._nodes, self._round, self._now = nodes, round, now
        self._judge()

    def add(self, node: int, reply: Any) -> None:
        """Take a node's reply, or the exception that stands for it."""
        if self.replies[node] is None:
            self.replies[node] = self._nodes.parse(reply)
            self._judge()

    def _judge(self) -> None:
        round = self._round
        self.is_enough = round.enough(self.replies)
        if round.within_s < NEVER_S:
            not_asked = self._nodes.size - len(round.bodies)
            if count_answers(self.replies) + not_asked >= self._nodes.majority:
                self.until = min(self.until, self._now() + round.within_s)


def node_call(script: Script, *args: bytes) -> ScriptCall:
    """Build a request that runs the Lua ``script`` with ``args``. Use this for scripts that work on a Redis server as a
    whole, rather than on one lock.
    """
    # Each item of `args` is already in Redis's wire format, so the items can simply be joined.
    return ScriptCall(script, 3 + len(args), _TWO + NODE_KEYS + b"".join(args))


class _ReadmissionCalls:
    """The Lua script calls that let a Redis server rejoin the quorum after it has lost its data. Until it rejoins, its
    replies do not count towards a majority.
    """

    state = node_call(scripts.STATE)

    def admit(self, since: bytes, highest: int, longest_ms: float, whole: bool) -> ScriptCall:
        args = (since, b"%d" % highest, repr(longest_ms).encode(), b"1" if whole else b"0")
        return node_call(scripts.ADMIT, *(bulk(arg) for arg in args))


READMISSION = _ReadmissionCalls()
