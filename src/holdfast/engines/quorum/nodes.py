"""The nodes of a quorum as one client knows them: their addresses, and which are down or have lost their data."""

import warnings
from collections.abc import Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Any, NamedTuple, cast, override

from ..._transport.redis.nodes.group import NodeGroup, ServerIdentity
from ..._transport.redis.protocol import CHANNELS, ErrorReply, ScriptCall, bulk, reply_or_error
from ..._transport.redis.script import Script
from ..._transport.redis.target import RedisTarget, target_at
from ..._util.chance import chance
from ..._util.clock import monotonic
from ..._util.messages import get_logger
from ..._util.pauses import GrowingPause
from ...continuity import LONGEST_RECOVERY_DELAY_S, Continuity
from ...contract import LAYOUT, LongLeasesLost, UnfitServer
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported, other_layout
from ...model import NEVER_S, CellReply
from . import readmission, scripts
from .losses import QuorumLosses, Stamped
from .node_layout import QuorumDurability, QuorumFlag, QuorumReply
from .rounds import SITTING_OUT, Operation, QuorumRound, count_answers, majority, run_on_majority

RECONNECT_PAUSE = GrowingPause(0.02, 1.0)

log = get_logger("holdfast.quorum")


GRACE_S = 0.25
"""How long a call waits for more connections once a majority of the nodes is connected."""

FIRST_GRACE_S = 2.0
"""The same for a client's first request. It gives a wrong address or password time to show up as an error."""

READMIT_EVERY_S = 0.3
"""The least time between a client's attempts to readmit nodes."""

NOT_ASKED = Unavailable("this Redis server was skipped: the request was meant only for other servers")

STILL_RUNNING = (
    "an earlier request for this lock is still running and may yet take effect; the new request timed out waiting for "
    "it, and was not sent"
)

_TWO = bulk("2")
NODE_KEYS = bulk(f"{CHANNELS}quorum:node") + bulk(f"{CHANNELS}quorum:numbers")
"""The encoded `QuorumKey.NODE` and `QuorumKey.COUNTERS`."""

HISTORY_KEY = f"{CHANNELS}quorum:runs"

MUST_RUN = (scripts.UNDO, scripts.LEAVE, scripts.STAMP)
"""The scripts that must run even if nobody waits for the reply: a late release is better than none."""


def targets_at(url: str, *, asynchronous: bool) -> list[RedisTarget]:
    """Parse ``redis+quorum://user:password@h1:p1,h2:p2,h3:p3/0?option=…``. Raises `Misuse` if it is not valid.

    Hosts without a user and password get those of the first host.
    """
    scheme, _, rest = url.partition("://")
    cut = min((at for at in (rest.find("/"), rest.find("?")) if at >= 0), default=len(rest))
    hosts = rest[:cut].split(",")
    tail = rest[cut:]
    first, at, _ = hosts[0].rpartition("@")
    urls = [f"{scheme.partition('+')[0]}://{host if '@' in host else first + at + host}{tail}" for host in hosts]
    if len(urls) < 3:
        raise Misuse(
            f"a quorum needs at least 3 nodes, but this URL names {len(urls)}: list them as in "
            f"{scheme}://host1,host2,host3"
        )
    if not all(host.rpartition("@")[2].strip("[]: ") for host in hosts):
        raise Misuse(f"the URL {scheme}://… has an empty host name among its {len(hosts)} hosts")
    targets = [target_at(node_url, asynchronous) for node_url in urls]
    addresses = [target.where for target in targets]
    for address in addresses:
        if addresses.count(address) > 1:
            raise Misuse(
                f"the server {address} is named twice in the URL: each node of a quorum must be a different server"
            )
    return [target.following(url, partial(_target_in, target.where)) for target in targets]


def _target_in(where: str, url: str) -> RedisTarget:
    for target in targets_at(url, asynchronous=False):
        if target.where == where:
            return target
    raise Misuse(f"the URL no longer names the node {where}: restart the program to use it")


def warn_if_even(count: int) -> None:
    """Warn of an even number of nodes: 4 tolerate one failure, and so do 3."""
    if count % 2 == 0:
        warnings.warn(
            f"a quorum of {count} nodes tolerates no more server failures than one of {count - 1} nodes: list "
            "an odd number of hosts in the URL",
            stacklevel=2,
        )


class DuplicateNode(Misuse):
    """Two addresses lead to the same server, which would vote twice."""


class QuorumNode:
    """A Redis server of a quorum, and whether this client can reach it."""

    def __init__(self, target: RedisTarget, now: Callable[[], float], random: Callable[[], float]) -> None:
        self.target = target
        self.identity: ServerIdentity | None = None
        self.error: HoldfastError = Unavailable(
            f"no connection to Redis at {target.where} yet: the first attempt to connect has not finished"
        )
        self._now = now
        self._random = random
        self._failures = 0
        self._connect_at = 0.0

    @property
    def is_down(self) -> bool:
        return self._failures > 0

    def may_connect(self) -> bool:
        return self._now() >= self._connect_at

    def connected(self, identity: ServerIdentity) -> None:
        if self._failures:
            log.info("the quorum's node at %s is up again", self.target.where)
        self.identity = identity
        self._failures = 0
        self._connect_at = 0.0

    def failed(self, error: HoldfastError) -> None:
        """Record that this server could not be reached, and lengthen the pause before the next attempt."""
        if not self._failures:
            log.warning("a node of the quorum is down, and gets no requests until it is up again: %s", error)
        self.error = error
        self._failures += 1
        pause_s = RECONNECT_PAUSE.jittered_s(self._failures, self._random())
        self._connect_at = self._now() + pause_s


class NameScan:
    """How far a listing has scanned the keys of the nodes, and the names that it has found."""

    def __init__(self, size: int) -> None:
        self.cursors: dict[int, bytes] = dict.fromkeys(range(size), b"0")
        self.names: set[str] = set()
        self.needed = majority(size)  # how many more nodes must reach their end


class QuorumNodes(NodeGroup[int]):
    """The nodes of a quorum, and which of them this client can reach."""

    kind = "quorum"
    history_key = HISTORY_KEY

    def __init__(
        self,
        targets: Sequence[RedisTarget],
        now: Callable[[], float] = monotonic,
        random: Callable[[], float] = chance.random,
        losses: QuorumLosses | None = None,
    ) -> None:
        self._losses = losses or QuorumLosses(len(targets), Continuity(now), now)
        self.now = now
        self.random = random
        self.all = [QuorumNode(target, now, random) for target in targets]
        self.size = len(targets)
        self.majority = majority(self.size)
        self.targets = dict(enumerate(targets))
        self.generations = dict.fromkeys(range(self.size), 0)
        # Until an operation has succeeded, a misconfigured node raises an error. Afterwards it merely counts as down.
        self.has_served = False
        self.announced_ms = 0.0
        self.any_sits_out = False
        self.listed: list[str] = []  # the names of all locks, from one page of a listing to the next
        self.scans: dict[str, NameScan] = {}  # the unfinished scans for those names, by the start of their next page
        self._readmit_at = 0.0

    @override
    def script_suffix(self, identity: ServerIdentity) -> Sequence[bytes]:
        if not identity.is_synced:
            return QuorumDurability.UNSYNCED, identity.run_id
        return QuorumDurability.WAS_REPLICA if identity.was_replica else QuorumDurability.SYNCED, identity.run_id

    @override
    def must_run(self, request: Any) -> bool:
        return request.script in MUST_RUN

    @override
    def connected(self, node: int, identity: ServerIdentity) -> None:
        """Record a new connection. Raises `DuplicateNode` if another address leads to the same server."""
        for number, other in enumerate(self.all):
            if number != node and other.identity is not None and other.identity.run_id == identity.run_id:
                raise DuplicateNode(
                    f"{other.target.where} and {self.all[node].target.where} are the same server; each node "
                    "of a quorum must be a separate server"
                )
        self._losses.connected(node, identity)
        self.all[node].connected(identity)

    @override
    def connect_failed(self, node: int, error: HoldfastError) -> None:
        """Record the failure. Raise it if it is a `DuplicateNode`, or a misconfiguration before `has_served`."""
        if isinstance(error, DuplicateNode):
            raise error
        self.all[node].failed(error)
        if not self.has_served and isinstance(error, (Misuse, Unsupported)):
            raise error

    @override
    def timed_out(self, node: int, error: HoldfastError) -> None:
        self.all[node].failed(error)

    @override
    def late_reply(self, reply: Any) -> None:
        # A node that is always slower than the majority would otherwise never be readmitted.
        if reply == SITTING_OUT:
            self.any_sits_out = True
        elif (stamped := Stamped.of(reply)) is not None:
            self._losses.stamped(stamped)

    def start_connecting(self, missing: Iterable[int], connect: Callable[[int, float], object], left_s: float) -> None:
        """Call ``connect`` with each of the nodes ``missing`` whose pause after a failure is over, and a timeout."""
        for node in missing:
            if self.all[node].may_connect():
                connect(node, max(GRACE_S, left_s))

    def connect_until(self, connected: int, connecting: Collection[int], started: float, until: float) -> float:
        """Return when a request that runs from ``started`` to ``until`` should stop waiting for more connections."""
        if connected < self.majority:
            return until
        if self.has_served and all(self.all[node].is_down for node in connecting):
            # The others were already down before this request.
            return started
        return min(until, started + (GRACE_S if self.has_served else FIRST_GRACE_S))

    def parse(self, reply: Any) -> Any:
        """Return the reply, or the exception that it stands for."""
        if type(reply) is ErrorReply:
            return reply_or_error(reply)
        if reply == SITTING_OUT:
            self.any_sits_out = True
        elif type(reply) is bytes and reply[:2] == QuorumReply.OTHER_LAYOUT_PREFIX:
            return other_layout("a node of this quorum", reply[2:].decode(), LAYOUT)
        return reply

    def with_readmission[T](
        self, start: Callable[[QuorumNodes], Operation[T]], is_late: Callable[[], bool]
    ) -> Operation[T]:
        """Run the operation that ``start`` creates, after readmitting the nodes that sit out.

        If it fails while a node sits out, try once more, unless ``is_late()``.
        """
        if self._may_readmit():
            yield from self.readmit()
        try:
            outcome = yield from start(self)
        except (Unavailable, OutcomeUnknown) as error:
            if not self._may_readmit() or is_late():
                raise
            may_be_done = isinstance(error, OutcomeUnknown)
        else:
            self._losses.served()
            return outcome
        try:
            yield from self.readmit()
            outcome = yield from start(self)
        except LongLeasesLost, UnfitServer:  # callers act on these types
            raise
        except Unavailable as error:
            if may_be_done:
                # `Unavailable` would tell the caller that nothing has changed, but the first try may have succeeded.
                raise OutcomeUnknown(str(error)) from error
            raise
        if may_be_done and isinstance(outcome, CellReply) and not outcome.accepted:
            # The retry was refused, but the first try may have succeeded.
            return cast(T, outcome._replace(unsure=True))
        return outcome

    def _may_readmit(self) -> bool:
        return self.any_sits_out and self.now() >= self._readmit_at

    @property
    def longest_stop_s(self) -> float:
        """For how long nodes that have lost their data may stop all locks. Longer leases are lost by that."""
        recovery_s = self._losses.continuity.recovery_s
        return LONGEST_RECOVERY_DELAY_S if recovery_s is None else recovery_s

    def has_lost_long_leases(self) -> Operation[bool]:
        """Return whether the leases that are longer than `longest_stop_s` are lost. Call this after a failure."""
        if not self.any_sits_out:
            return False
        longest_stop_ms = self.longest_stop_s * 1000
        return (yield from readmission.has_lost_long_leases(self.size, READMISSION, self.announced_ms, longest_stop_ms))

    def readmit(self, longest_stop_s: float | None = None) -> Operation[None]:
        """Readmit the nodes that have sat out long enough."""
        if longest_stop_s is None:
            longest_stop_s = self.longest_stop_s
        self.any_sits_out = False
        self._readmit_at = self.now() + READMIT_EVERY_S
        yield from readmission.readmit(self.size, READMISSION, self.announced_ms, longest_stop_s * 1000)

    def announce(self, ttl_ms: float) -> Operation[None]:
        """Store a new longest TTL on a majority. A node that loses its data sits out for that long."""
        if ttl_ms > self.announced_ms:
            yield from run_on_majority("enter", self.size, node_call(scripts.ANNOUNCE, bulk(repr(ttl_ms))))
            self.announced_ms = max(self.announced_ms, ttl_ms)


class QuorumOperation(NamedTuple):
    """The body of a request: ``start`` returns its operation.

    Operations with the same non-empty ``claim_id`` run one at a time, because one could undo the other.
    """

    start: Callable[[QuorumNodes], Operation[Any]]
    claim_id: str = ""


class RoundReplies:
    """The replies to one round so far, and the time ``until`` which the others are awaited."""

    __slots__ = ("_nodes", "_now", "_round", "is_enough", "replies", "until")

    def __init__(self, nodes: QuorumNodes, round: QuorumRound, now: Callable[[], float], until: float) -> None:
        self.replies: list[Any] = [None if node in round.bodies else NOT_ASKED for node in range(nodes.size)]
        self.until = until
        self._nodes = nodes
        self._round = round
        self._now = now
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
    """Build the call of a script about the node as a whole. ``args`` are already encoded."""
    return ScriptCall(script, 3 + len(args), _TWO + NODE_KEYS + b"".join(args))


class _ReadmissionCalls:
    """The script calls that implement `ReadmissionRequests`."""

    state = node_call(scripts.STATE)

    def admit(self, since: bytes, highest: int, longest_ms: float, whole: bool) -> ScriptCall:
        args = (since, b"%d" % highest, repr(longest_ms).encode(), QuorumFlag.YES if whole else QuorumFlag.NO)
        return node_call(scripts.ADMIT, *(bulk(arg) for arg in args))


READMISSION = _ReadmissionCalls()
