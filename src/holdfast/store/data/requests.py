"""The messages between a client of the replicated store and the store's servers: requests and their replies. No I/O.

A `Round` is a batch of requests that is sent to several servers at once. On a Redis server, the Lua scripts in
`node.scripts` execute the requests. The module `node.node` does the same job in Python.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping, Sequence
from typing import Any, NamedTuple, TypeVar

from .record import Record, RecordKey, WriteStamp

T = TypeVar("T")


class RequestOrigin(NamedTuple):
    """The store that a request is for, and the version of the sender's list of servers.

    A server refuses requests for another store, and those of clients with an outdated list.
    """

    store: str
    epoch: int


# The following classes are the requests that read and write stored values, and their replies.


class ReadRecords(NamedTuple):
    """A request to a server for the values of some keys."""

    keys: Sequence[RecordKey]
    heads: bool = False


class RecordsReply(NamedTuple):
    """The reply of a server to a request for the values of some keys."""

    # `marker` is the encoded status record that each node keeps about itself, such as whether its data is complete. It
    # is None if the node is new or has lost its data.

    marker: bytes | None
    records: Sequence[Record]


class ReadValues(NamedTuple):
    """A bulk read request to one server of the store. To save time, the records in its reply are left
    unparsed until they are needed.
    """

    # Each item of `keys` is a tuple of the key's partition number and the key itself.

    keys: Sequence[tuple[int, bytes]]


class ValuesReply(NamedTuple):
    """A server's reply to a read of many keys, with the stored records still as raw bytes."""

    # `marker` is the raw status record that the server keeps about itself, or None if the server
    # is new or has lost its data.

    marker: bytes | None
    records: Sequence[bytes | None]


class WriteRecords(NamedTuple):
    """A request to a server to write the values of some keys."""

    # If `records` is empty, the request writes no values, and only tells the server that the store's
    # list of servers has changed.

    origin: RequestOrigin
    records: Sequence[tuple[RecordKey, Record]]


class WriteReply(NamedTuple):
    """The reply of a server to a request to write values: which of them it has stored."""

    # The server's own state, such as SERVING.
    state: str
    # One outcome per value. `KEPT` means stored. `NEWER` means that the write counts, but a later one has replaced it.
    # `FENCED` means refused, because the server has promised to accept only higher versions.
    outcomes: Sequence[str]
    # One item per value: None if it was stored, and otherwise the highest version that the server knows for its key.
    highest: Sequence[WriteStamp | None]


class RaiseFence(NamedTuple):
    """A request that sets a minimum version for writes to ``key``. From then on, the server refuses any write whose
    version is below ``fence``.
    """

    origin: RequestOrigin
    key: RecordKey
    fence: WriteStamp


class FenceReply(NamedTuple):
    """A server's reply to `RaiseFence`, the request to reject all further writes of a key that are
    older than a given version.
    """

    # `outcome` is `FENCED` if the server refused, because it already knows a higher version of the key. The server then
    # leaves the value out of `record`, and sends only the record's version information.

    state: str
    outcome: str
    record: Record


class TakeTurn(NamedTuple):
    """A request to a server for this client's turn to update a key. Clients get their turns one at a
    time, in order of arrival.

    The reply is the number of clients ahead of ``client``. If it is 0, the client has its turn, for at most ``for_ms``
    milliseconds. Otherwise it has to ask again within ``wait_ms`` milliseconds, or it loses its place in the queue.
    """

    key: RecordKey
    client: int
    for_ms: int
    wait_ms: int


MOST_TURNS = 32
"""The most clients in the queue for a key. Others are not added until there is room."""


class EndTurn(NamedTuple):
    """A request that removes ``client`` from a server's queue of clients that take turns to update ``key``.

    The reply says whether that client was first in the queue.
    """

    key: RecordKey
    client: int


class StoreHints(NamedTuple):
    """A request to a server to keep writes for another server that is unavailable, and to deliver them later."""

    # The server replies with the number of writes that it has kept. That may be fewer than were sent, since it
    # keeps only a limited number.

    origin: RequestOrigin
    node: str
    records: Sequence[tuple[RecordKey, Record]]


MOST_HINTS = 10_000
"""The most writes that one node keeps for another one. Further writes are found when replicas are compared."""


# The following requests and replies are used to check and repair the nodes of a store.


class ProbeNode(NamedTuple):
    """A health probe for one server of a store. It asks for the server's state, such as whether it has all its data."""

    # `settings` says whether to ask for the eviction policy as well. That doubles the time that a Redis
    # server spends on the probe.

    origin: RequestOrigin
    settings: bool = True


class ProbeReply(NamedTuple):
    """A store server's reply to a health probe, which shows for example whether it has all
    its data and accepts writes.
    """

    # The status record that the server stores about itself, still encoded. None if the server has none.
    marker: bytes | None
    # The names of other servers that missed writes, which this server holds for later delivery (hinted handoff).
    hinted: Sequence[str]
    # The time on the server's clock.
    now_ms: int
    # The ID of the server process, used to detect restarts. A server that loses no data in a restart always reports
    # the constant `SYNCED` instead.
    run_id: str
    # The server's error message if it currently rejects writes, and otherwise empty.
    refuses: str = ""
    # The server's uptime, or None if unknown. It is reported only by servers that have not joined a store.
    up_ms: int | None = None
    # The server's eviction policy, such as "allkeys-lru". Empty if it never evicts keys, or if the probe did not ask.
    evicts: str = ""


class JoinStore(NamedTuple):
    """A request that makes the receiving server a member of a replicated key-value store."""

    # The server joins in the given `state`. A server that is already a member ignores the request, unless it has
    # restarted and may have lost data.

    origin: RequestOrigin
    state: str
    incarnation: str


class ChangeState(NamedTuple):
    """A request that sets the state of a store's server, such as EMPTY or SERVING. The server replies
    True if it has set the state.

    A server gets a new ID whenever it loses its data. The request has no effect unless the server's
    ID is still ``incarnation``.
    """

    origin: RequestOrigin
    incarnation: str
    """An ID that changes when the node loses its data. If the node has another one by now, nothing is changed."""
    state: str
    new_incarnation: str = ""
    """The ID that the node gets; empty if it keeps the present one."""
    age_ms: int | None = None
    """How long ago the node was compared with the others and had all data. None leaves that time unchanged."""


class ScanRecords(NamedTuple):
    """A request to a server for one page of its keys and values."""

    # `cursor` is 0 for the first page, and comes from the previous reply for each other page. Only keys that begin with
    # `prefix` are returned.

    cursor: int
    limit: int
    heads: bool = True
    prefix: bytes = b""


class ScanReply(NamedTuple):
    """One page of the keys and values on a server."""

    # `cursor` is the value to pass to get the next page, or 0 if this is the last page.

    cursor: int
    records: Sequence[tuple[RecordKey, Record]]


class SumRecords(NamedTuple):
    """A request to a server for checksums of its data.

    If two servers have equal checksums for a partition, they have the same values for its keys.
    """

    cursor: int
    limit: int


class SumReply(NamedTuple):
    """A server's reply to a request for checksums of its data.

    The server reads its records one page at a time, and each reply covers one page. A page can have records from many
    partitions (groups of keys), so the reply has one checksum per partition.
    """

    # `sums` maps each partition to the checksum of its records in this page. Adding these over all pages, modulo 2^48,
    # gives the partition's checksum. `cursor` points to the next page, and is 0 after the last one.

    cursor: int
    sums: dict[int, int]


class ReadHints(NamedTuple):
    """A request for one page of hints (hinted handoff).

    Hints are writes that the server ``node`` missed while it was unavailable. The server that receives this request has
    kept them for later delivery.
    """

    node: str
    cursor: int
    limit: int


class DropHints(NamedTuple):
    """A request that tells a server to delete hints that have been delivered. Hints are writes that it kept on behalf
    of another server, which had missed them (hinted handoff).
    """

    # `records` lists the key and version of each write to delete. If the server has received a newer write for a key
    # meanwhile, that one is not deleted. The reply is the number of writes deleted.

    node: str
    records: Sequence[tuple[RecordKey, WriteStamp]]


class DropRecords(NamedTuple):
    """A request to a server to delete data that have moved to other servers."""

    # `records` lists each key with the version to delete. A key that has since been written with a newer version is
    # kept. The reply is the number of deleted records.

    origin: RequestOrigin
    records: Sequence[tuple[RecordKey, WriteStamp]]


NodeRequest = (
    ReadRecords
    | ReadValues
    | WriteRecords
    | RaiseFence
    | TakeTurn
    | EndTurn
    | StoreHints
    | ProbeNode
    | JoinStore
    | ChangeState
    | ScanRecords
    | SumRecords
    | ReadHints
    | DropHints
    | DropRecords
)


class NodeRefusal(NamedTuple):
    """The reply of a server that refuses a request, for example because it belongs to another store."""

    # One of three constants. `UNKNOWN_NODE`: the server is not part of any store. `FOREIGN`: it belongs to another
    # store. `LATER`: it knows a newer list of the store's servers.
    why: str
    # A detail of the refusal: the other store's ID for `FOREIGN`, or the newer server list's version for `LATER`.
    said: str = ""


UNKNOWN_NODE = "unknown"
"""The server has no state of a node, or one from before its last restart: it is new, or has lost data."""
FOREIGN = "foreign"
"""The server keeps the data of another store."""
LATER = "later"
"""The node knows a newer list of the store's nodes than the sender of the request."""


# The following types describe a "round": a set of requests that a client sends to several of the store's nodes at the
# same time, and the answers to them.


NodeRequests = Mapping[str, Sequence[NodeRequest]]
"""Maps each node to the requests that are sent to it at the same time."""

Answers = Mapping[str, Any]
"""What each node answered in a round: a list with a reply for each request, or the exception why there is none.

`Unavailable` means that the node did nothing, `OutcomeUnknown` that it may have done something. A node that is missing
did not answer before the round ended, and may have done something as well.
"""


class Round(NamedTuple):
    """A batch of requests to send to several servers in parallel, with the rules for how long
    to wait for their answers.
    """

    requests: NodeRequests
    enough: Callable[[Answers], bool]
    """Returns whether the answers so far suffice, so that the round can end."""
    within_s: float
    """For how many seconds to wait for answers."""
    hedge: Callable[[Answers], NodeRequests] | None = None
    """Returns requests to further nodes. It is called once, if the first nodes are late, fail, or do not suffice."""
    hedge_after_s: float = 0.0
    """After how many seconds the first nodes are late. Their answers still count after that."""


class FetchNewMap(NamedTuple):
    """A request for the latest list of the store's servers."""

    # If no newer list can be loaded, the reply is the list that the client already has.

    epoch: int


Operation = Generator[Round | FetchNewMap, Any, T]
"""An operation on a store: a generator that yields rounds and is sent the answers. It does no I/O itself, so that the
same code runs in threads, on an event loop, and in the simulator."""


class PackedRequest(NamedTuple):
    """A request to a server, encoded as Redis commands."""

    # `bodies` is the list of Redis commands. `parse` combines their replies into the result of the
    # request, or into an error.

    # If the server's data were written by an incompatible version of holdfast, ``parse`` raises `Misuse`.
    bodies: Sequence[Any]
    parse: Callable[[Sequence[Any]], Any]
