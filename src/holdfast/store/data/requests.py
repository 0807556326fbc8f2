"""The messages between a client of the replicated store and the store's servers: requests and their replies. No I/O.

A `Round` is a batch of requests that is sent to several servers at once. On a Redis server, the Lua scripts in
`node.scripts` execute the requests. The module `node.node` does the same job in Python.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple, TypeVar

from .beat import NodeBeat
from .record import Record, RecordKey, WriteStamp

T = TypeVar("T")


class RequestOrigin(NamedTuple):
    """A request header with the ID of the client's key-value store, and the version (``epoch``) of
    the client's configuration.

    With it, a server can reject clients that have reached the wrong store, or whose configuration is outdated.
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
    """A request to read many keys from one server of the key-value store. To save time, the reply is left as
    raw bytes until it is needed.
    """

    # Each item of `keys` is a tuple of the key's partition number and the key itself.

    keys: Sequence[tuple[int, bytes]]


class ValuesReply(NamedTuple):
    """A server's reply to a read of many keys, with the stored records still as raw bytes."""

    # A serialized `NodeMarker`, which says which store the server belongs to and whether it is missing any data. None
    # if the server is new or has lost its data.

    marker: bytes | None
    records: Sequence[bytes | None]


class WriteRecords(NamedTuple):
    """A request to a server to write the values of some keys."""

    # The ID of the key-value store to write to, and the version of the sender's configuration.
    origin: RequestOrigin
    # The keys and values to write. A client may send none, just to tell the server about a new configuration version.
    records: Sequence[tuple[RecordKey, Record]]
    # In a cache, a value that expires needs a tombstone only while the record that it replaces could live elsewhere.
    # Redis nodes then purge it sooner.
    is_cache: bool = False


class WriteReply(NamedTuple):
    """The reply of a server to a request to write values: which of them it has stored."""

    # The state of the replying server: SERVING (up to date), BEHIND (missed writes) or EMPTY (lost its data).
    state: str
    # The outcome for each key in the write request:
    # - `KEPT`: success. The server stored the value.
    # - `NEWER`: success, as if the value had been stored and then overwritten. A later write arrived first.
    # - `FENCED`: failure. A client has set a minimum version for the key, and this write is below it.
    outcomes: Sequence[str]
    # This has one entry per key: None if the value was stored, or else the highest version that the server has for the
    # key. A retry must exceed that version.
    highest: Sequence[WriteStamp | None]


class RaiseFence(NamedTuple):
    """A request that tells a server of the key-value store to refuse outdated writes to ``key`` from now on. ``fence``
    is the lowest version number that a write may have.
    """

    origin: RequestOrigin
    key: RecordKey
    fence: WriteStamp


class FenceReply(NamedTuple):
    """A server's reply to a request to set a minimum version for future writes of a key.

    The reply says whether the server agreed, and includes its current record of the key.
    """

    state: str
    # The server's answer to a Paxos prepare request. `KEPT` is a promise to reject older proposals. `FENCED` is a
    # refusal, because the server has already seen a newer proposal.
    outcome: str
    # The value and version that the server has for the key. A server that refuses the request leaves out the value.
    record: Record
    # When the server was last known to be up to date, as in its marker.
    compared_ms: int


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
"""The maximum length of a server's queue of clients waiting to update the same key. A client that finds the queue full
keeps asking until there is room.
"""


class EndTurn(NamedTuple):
    """A request to remove ``client`` from the queue for ``key``. Clients that want to update the same key queue up
    on a server, and take turns.

    The reply says whether the client was first in the queue.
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
"""The maximum number of writes that a server holds for later delivery to one unavailable server (hinted handoff). Any
further missed writes are restored by replica repair.
"""


# The following requests and replies are used to check and repair the nodes of a store.


class ProbeNode(NamedTuple):
    """A health probe for one server of a store. It asks for the server's state, such as whether it has all its data."""

    origin: RequestOrigin
    # Whether this health check also asks Redis for its eviction policy. Asking makes the check
    # twice as costly for Redis.
    settings: bool = True


class ProbeReply(NamedTuple):
    """A store server's reply to a health probe, which shows for example whether it has all
    its data and accepts writes.
    """

    # The server's status as raw bytes: which key-value store it belongs to, and whether it is missing data. None if the
    # server is new or was wiped.
    marker: bytes | None
    # This server may be holding writes that other servers missed, to be delivered later (hinted handoff). These are the
    # names of those other servers.
    hinted: Sequence[str]
    # The time on the server's clock.
    now_ms: int
    # The ID of the server process. A change reveals a restart, which may have lost writes. A server that syncs every
    # write to disk loses none, so it reports the constant `SYNCED`.
    run_id: str
    # The server's error message if it currently rejects writes, and otherwise empty.
    refuses: str = ""
    # The server's uptime, or None if not reported. It helps to tell whether a server is empty
    # because it has just restarted.
    up_ms: int | None = None
    # The Redis server's eviction policy, such as "allkeys-lru". Empty if it never evicts keys, or if the client
    # did not ask for the policy.
    evicts: str = ""
    # The run ID of a server that reports `SYNCED` in `run_id`. It is empty for other servers, and for files.
    process: str = ""
    # The beats that the node keeps, by the name of their node: its own, and copies of some others.
    beats: Mapping[str, NodeBeat] = MappingProxyType({})


class KeepBeats(NamedTuple):
    """A request to store beats, by the name of their node. None replaces a later one."""

    origin: RequestOrigin
    beats: Mapping[str, NodeBeat]
    follows_ms: int = 0
    """The reply is False if a stored beat is earlier than this. Otherwise a delayed request could hide a snapshot."""


class JoinStore(NamedTuple):
    """A request that makes the receiving server a member of a replicated key-value store.

    The request is meant for a new server, or for one that may have lost data in a restart. Any other server ignores it.
    """

    origin: RequestOrigin
    # The state in which the server starts: EMPTY if it has to wait for its data, or else SERVING.
    state: str
    incarnation: str


class ChangeState(NamedTuple):
    """A request that sets the state of a server in the key-value store, for example from "waiting for data" to "up to
    date". The server replies True if it has set the state.

    The request has no effect if the server has lost its data since the sender last saw it. The field
    ``incarnation`` detects that.
    """

    origin: RequestOrigin
    incarnation: str
    """The ID that the server is expected to have. A server gets a new ID whenever it loses its data. It ignores this
    request if the IDs differ.
    """
    state: str
    new_incarnation: str = ""
    """A new ID for the server, if this request should replace its ID as well as change its state. With "", the
    server keeps its current ID.
    """
    age_ms: int | None = None
    """How many milliseconds ago the server was last known to be up to date. The server saves this as a timestamp. With
    None, it keeps the timestamp that it has.
    """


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
    """A request to a server of the key-value store for checksums of its data, one per group of keys. Comparing the
    checksums of two replicas shows where they differ.
    """

    cursor: int
    limit: int
    # Whether the node gives each deleted or expired record on the page a new grace.
    renews: bool = False
    # Otherwise it purges the records that ended before this time, if their grace is over.
    purges_before_ms: int = 0


class SumReply(NamedTuple):
    """A server's reply to a request for checksums of its data.

    The server reads its records one page at a time, and each reply covers one page. A page can have records from many
    partitions (groups of keys), so the reply has one checksum per partition.
    """

    # The cursor for the next page of results, or 0 if this is the last page.
    cursor: int
    # A partial checksum for each partition (group of keys) on the server. To get a partition's full checksum, add up
    # its values from all pages of results, modulo 2^48.
    sums: dict[int, int]


class ReadHints(NamedTuple):
    """A request for one page of hints (hinted handoff).

    For example, server B holds the writes that server A missed while it was down. These writes are the hints. To read
    them, send this request to B, with ``node`` set to A.
    """

    node: str
    cursor: int
    limit: int


class DropHints(NamedTuple):
    """A request that tells a server to delete hints that have been delivered. Hints are writes that it kept on behalf
    of another server, which had missed them (hinted handoff).

    The reply is the number of hints deleted.
    """

    node: str
    # The key and version of each hinted-handoff entry to delete. An entry that has a newer version by now is kept.
    records: Sequence[tuple[RecordKey, WriteStamp]]


class DropRecords(NamedTuple):
    """A request to a server to delete data that have moved to other servers."""

    # `records` lists each key with the version to delete. A key that has since been written with a newer version is
    # kept. The reply is the number of deleted records.

    origin: RequestOrigin
    records: Sequence[tuple[RecordKey, WriteStamp]]
    # If given, a node with another incarnation deletes nothing, since it may have been filled meanwhile.
    incarnation: str = ""


NodeRequest = (
    ReadRecords
    | ReadValues
    | WriteRecords
    | RaiseFence
    | TakeTurn
    | EndTurn
    | StoreHints
    | ProbeNode
    | KeepBeats
    | JoinStore
    | ChangeState
    | ScanRecords
    | SumRecords
    | ReadHints
    | DropHints
    | DropRecords
)


class NodeRefusal(NamedTuple):
    """The reply of a server in the key-value store that refuses a request, for example because the client's
    configuration is outdated.
    """

    # One of three constants. `UNKNOWN_NODE`: the server is not part of any store. `FOREIGN`: it belongs to another
    # store. `CLIENT_OUTDATED`: it knows a newer list of the store's servers.
    why: str
    # For a `FOREIGN` refusal, the ID of the store that the server belongs to. For `CLIENT_OUTDATED`, the version number
    # of the server's newer configuration.
    said: str = ""


UNKNOWN_NODE = "unknown"
"""A reason for refusing a request: the server is new, or may have lost data in a restart. It
has to join the store first.
"""
FOREIGN = "foreign"
"""A reason for refusing a request: the server belongs to a different key-value store."""
CLIENT_OUTDATED = "later"
"""A reason for refusing a request: the server knows a later version of the store's server list than the client does."""


# The following types describe a "round": a set of requests that a client sends to several of the store's nodes at the
# same time, and the answers to them.


NodeRequests = Mapping[str, Sequence[NodeRequest]]
"""Maps each node to the requests that are sent to it at the same time."""

Answers = Mapping[str, Any]
"""The results of a batch of parallel requests, by server name. Each result is a list with one reply per request, or an
exception if the call failed.

- `Unavailable` means that the server executed nothing.
- `OutcomeUnknown` means that the server may have executed some requests.
- A missing entry means that the server did not answer in time. It may still have executed some requests.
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
    """A function that builds backup requests for servers that have not been asked yet. It is called at most once: when
    the servers in ``requests`` are slow, fail, or give too few usable replies.
    """
    hedge_after_s: float = 0.0
    """How many seconds to wait for replies before sending backup requests to other servers. Replies to the original
    requests still count afterwards.
    """


class FetchNewMap(NamedTuple):
    """An instruction for a client of the key-value store to reload its list of servers, because a newer
    version, ``epoch``, exists.

    A read or write operation yields this object. It is resumed with the new list, or with the old one if loading fails.
    """

    epoch: int


Operation = Generator[Round | FetchNewMap, Any, T]
"""A store operation, such as a read, written as a generator. It yields batches of requests, and its
caller sends back the replies.

The generator does no I/O itself. So the same code runs in threads, under asyncio, and in
tests with a simulated network.
"""


class PackedRequest(NamedTuple):
    """A request to a server, encoded as Redis commands."""

    # The Redis commands to send.
    bodies: Sequence[Any]
    # A function that turns the commands' replies into one result. If a command failed, it returns the error. It raises
    # `Misuse` if the server's data was written by an incompatible release of holdfast.
    parse: Callable[[Sequence[Any]], Any]
