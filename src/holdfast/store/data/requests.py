"""The messages between a client of the replicated store and the store's servers: requests and their replies. No I/O.

A `Round` is a batch of requests that is sent to several servers at once. The package `node` executes them.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple, TypeVar

from .beat import NodeBeat
from .record import Record, RecordKey, WriteStamp

T = TypeVar("T")


class RequestOrigin(NamedTuple):
    """The ID of the client's store and the epoch of its map, by which a node refuses wrong or outdated clients."""

    store: str
    epoch: int


class ReadRecords(NamedTuple):
    """A request to a server for the values of some keys."""

    keys: Sequence[RecordKey]
    heads: bool = False


class RecordsReply(NamedTuple):
    """The reply of a server to a request for the values of some keys."""

    # The packed `NodeMarker`, or None if the node is new or has lost its data.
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

    marker: bytes | None
    records: Sequence[bytes | None]


class WriteRecords(NamedTuple):
    """A request to a server to write the values of some keys."""

    origin: RequestOrigin
    # The keys and values to write. A client may send none, just to tell the server about a new configuration version.
    records: Sequence[tuple[RecordKey, Record]]
    # In a cache, a value that expires needs a tombstone only while the record that it replaces could live elsewhere.
    # Redis nodes then purge it sooner.
    is_cache: bool = False
    # The sender's time, from which a node learns how far its own clock is ahead.
    now_ms: int = 0


class WriteReply(NamedTuple):
    """The reply of a server to a request to write values: which of them it has stored."""

    state: str
    # `KEPT`, `NEWER` or `FENCED` for each key.
    outcomes: Sequence[str]
    # This has one entry per key: None if the value was stored, or else the highest version that the server has for the
    # key. A retry must exceed that version.
    highest: Sequence[WriteStamp | None]


class RaiseFence(NamedTuple):
    """A request to refuse writes to ``key`` below ``fence`` from now on."""

    origin: RequestOrigin
    key: RecordKey
    fence: WriteStamp


class FenceReply(NamedTuple):
    """The reply to `RaiseFence`."""

    state: str
    # `KEPT` for a promise, or `FENCED` if the node has a higher stamp or fence.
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
    """A request to keep hints for ``node``. The reply is how many there was room for."""

    origin: RequestOrigin
    node: str
    records: Sequence[tuple[RecordKey, Record]]


MOST_HINTS = 10_000
"""How many hints a node keeps for one other node. A repair brings the rest."""


class ProbeNode(NamedTuple):
    """A request for a node's state."""

    origin: RequestOrigin
    # Whether to ask Redis for its memory settings too, which doubles the cost.
    settings: bool = True
    # A full Redis node frees the small values that have expired by this time of the sender, and by its own.
    now_ms: int = 0


OUT_OF_MEMORY = "OOM"
"""The code of a full server's error. Such a server still deletes, and changes its marker."""


class ProbeReply(NamedTuple):
    """The reply to `ProbeNode`."""

    marker: bytes | None
    # The nodes for which this one has hints.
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
    # Whether a Redis server that evicts nothing has used nine tenths of its memory. It needs `ProbeNode.settings`.
    is_tight: bool = False


class KeepBeats(NamedTuple):
    """A request to store beats, by the name of their node. None replaces a later one."""

    origin: RequestOrigin
    beats: Mapping[str, NodeBeat]
    follows_ms: int = 0
    """The reply is False if a stored beat is earlier than this. Otherwise a delayed request could hide a snapshot."""


class JoinStore(NamedTuple):
    """A request to write the marker of a node that is new, or may have lost data in a restart. Others ignore it."""

    origin: RequestOrigin
    state: str
    incarnation: str


class ChangeState(NamedTuple):
    """A request to change a node's marker. The reply is False, and nothing changes, if it has another incarnation."""

    origin: RequestOrigin
    incarnation: str
    state: str
    new_incarnation: str = ""
    """With "", the node keeps its incarnation."""
    age_ms: int | None = None
    """How long ago the node was last compared. With None, it keeps its ``compared_ms``."""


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
    """A request for the checksums of one page of a node's records."""

    cursor: int
    limit: int
    # Whether the node gives each deleted or expired record on the page a new grace.
    renews: bool = False
    # Otherwise it purges the records that ended before this time, if their grace is over.
    purges_before_ms: int = 0


class SumReply(NamedTuple):
    """The next cursor (0 at the end), and a page's part of each partition's checksum. Parts add up modulo 2^48."""

    cursor: int
    sums: dict[int, int]


class ReadHints(NamedTuple):
    """A request for one page of the hints that the receiver keeps for ``node``."""

    node: str
    cursor: int
    limit: int


class DropHints(NamedTuple):
    """A request to delete hints for ``node``, unless they have a higher stamp by now. The reply is their number."""

    node: str
    records: Sequence[tuple[RecordKey, WriteStamp]]


class DropRecords(NamedTuple):
    """A request to a server to delete data that have moved to other servers."""

    # `records` lists each key with the version to delete. A key that has since been written with a newer version is
    # kept. The reply is the number of deleted records.

    origin: RequestOrigin
    records: Sequence[tuple[RecordKey, WriteStamp]]
    # If given, a node with another incarnation deletes nothing, since it may have been filled meanwhile.
    incarnation: str = ""
    # Whether a record also stays if its fence is above the given stamp.
    keeps_promises: bool = False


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
    """The reply of a node that refuses a request."""

    why: str
    # For `FOREIGN`, the ID of the node's store; for `CLIENT_OUTDATED`, its epoch.
    said: str = ""


UNKNOWN_NODE = "unknown"
"""A reason for refusing a request: the server is new, or may have lost data in a restart. It
has to join the store first.
"""
FOREIGN = "foreign"
"""A reason for refusing a request: the server belongs to a different key-value store."""
CLIENT_OUTDATED = "later"
"""A reason for refusing a request: the server knows a later version of the store's server list than the client does."""


NodeRequests = Mapping[str, Sequence[NodeRequest]]
"""Maps each node to the requests that are sent to it at the same time."""

Answers = Mapping[str, Any]
"""The results of a batch of parallel requests, by server name. Each result is a list with one reply per request, or an
exception if the call failed.

- `Unavailable` means that the server executed nothing.
- `OutcomeUnknown` means that the server may have executed some requests.
- A missing entry means that the server did not answer in time. It may still have executed some requests.
"""


def all_answered(count: int, answers: Answers) -> bool:
    return len(answers) >= count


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
