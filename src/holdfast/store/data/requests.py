"""The requests to a store's nodes, and their replies. The package `node` executes them. No I/O."""

import math
from collections.abc import Callable, Generator, Mapping, Sequence
from types import MappingProxyType
from typing import Any, NamedTuple

from .beat import NodeBeat
from .floor import NO_FLOOR, NodeFloor
from .record import Record, RecordKey, WriteStamp


class RequestOrigin(NamedTuple):
    """The ID of the client's store and the epoch of its map, by which a node refuses wrong or outdated clients."""

    store: str
    epoch: int


class ReadRecords(NamedTuple):
    keys: Sequence[RecordKey]
    heads: bool = False
    # If given, the node answers `TOO_LARGE` rather than send more bytes of whole records.
    most_bytes: int = 0
    # Whether the read leaves the order in which Redis evicts the keys as it is.
    peeks: bool = False
    # Whether a restarted node that has not joined again answers too, as an empty one.
    is_cache: bool = False


class RecordsReply(NamedTuple):
    # The packed `NodeMarker`, or None if the node is new or has lost its data.
    marker: bytes | None
    records: Sequence[Record]
    floor: NodeFloor = NO_FLOOR
    # After a peek on Redis: how lately or how often each record was used.
    usages: Sequence[bytes] = ()


class ReadValues(NamedTuple):
    """A read of many keys whose reply is left as raw bytes, to save time."""

    # Each is a partition and a key.
    keys: Sequence[tuple[int, bytes]]
    # As in `ReadRecords`.
    most_bytes: int = 0


class ValuesReply(NamedTuple):
    marker: bytes | None
    records: Sequence[bytes | None]


class WriteRecords(NamedTuple):
    origin: RequestOrigin
    # This may be empty, just to tell the node of a new epoch or generation.
    records: Sequence[tuple[RecordKey, Record]]
    # The nodes of a cache drop what has ended by themselves, have no floor, and take writes before they have joined.
    is_cache: bool = False
    # The sender's time, from which a node learns how far its own clock is ahead.
    now_ms: int = 0
    # The lowest generation of the replies that the records rest on.
    generation: int = 0
    # For copies: the `RecordsReply.usages` of their originals.
    usages: Sequence[bytes] = ()


class WriteReply(NamedTuple):
    state: str
    # `KEPT`, `NEWER` or `FENCED` for each key.
    outcomes: Sequence[str]
    # For each key: None if it was stored, or else the stamp that a retry must exceed.
    highest: Sequence[WriteStamp | None]


class RaiseFence(NamedTuple):
    """A request to refuse writes to ``key`` below ``fence`` from now on."""

    origin: RequestOrigin
    key: RecordKey
    fence: WriteStamp
    # The node adopts it, if its own is lower.
    generation: int = 0


class FenceReply(NamedTuple):
    state: str
    # `KEPT` for a promise, or `FENCED` if the node has a higher stamp or fence.
    outcome: str
    # A node that refuses leaves out the value.
    record: Record
    floor: NodeFloor


class TakeTurn(NamedTuple):
    """A request for a turn to update a key, in order of arrival. The reply is the number of clients ahead.

    At 0, the client has its turn for at most ``for_ms``. Otherwise it loses its place unless it asks again within
    ``wait_ms``.
    """

    key: RecordKey
    client: int
    for_ms: int
    wait_ms: int


MOST_TURNS = 32
"""The longest queue for one key. A client that finds it full keeps asking."""


class EndTurn(NamedTuple):
    """A request to leave the queue for ``key``. The reply says whether the client was first."""

    key: RecordKey
    client: int


class StoreHints(NamedTuple):
    """A request to keep hints for ``node`` (see `data.hint`). The reply is how many were stored."""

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
    # Whether Redis is to keep a copy of the marker, in case it evicts the marker.
    keeps_spare: bool = False


OUT_OF_MEMORY = "OOM"
"""The code of a full server's error. Such a server still deletes, and changes its marker."""


class ProbeReply(NamedTuple):
    marker: bytes | None
    # The nodes for which this one has hints.
    hinted: Sequence[str]
    # The time on the server's clock.
    now_ms: int
    # The server's run ID, or `SYNCED`.
    run_id: str
    # The server's error message if it currently rejects writes, and otherwise empty.
    refuses: str = ""
    # The uptime of an empty server, if reported. It tells whether the server is empty because it has just restarted.
    up_ms: int | None = None
    # The eviction policy, such as "allkeys-lru". It is empty if Redis never evicts, or was not asked.
    evicts: str = ""
    # The run ID of a server that reports `SYNCED` in `run_id`. It is empty for other servers, and for files.
    process: str = ""
    # The beats that the node keeps, by the name of their node: its own, and copies of some others.
    beats: Mapping[str, NodeBeat] = MappingProxyType({})
    # Whether a Redis server that evicts nothing has used nine tenths of its memory. It needs `ProbeNode.settings`.
    is_tight: bool = False
    floor: NodeFloor = NO_FLOOR
    # The packed `FillProgress`, if the node is empty and has one.
    fill: bytes = b""
    # Whether the server `evicts`, and is so full that it may be doing that. It needs `ProbeNode.settings`.
    is_evicting: bool = False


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
    replaces: str = ""
    """The ID of a cache whose marker counts as none."""


class ChangeState(NamedTuple):
    """A request to change a node's marker. The reply is False, and nothing changes, if it has another incarnation."""

    origin: RequestOrigin
    incarnation: str
    state: str
    new_incarnation: str = ""
    """With "", the node keeps its incarnation."""
    age_ms: int | None = None
    """How long ago the node was last compared. With None, it keeps its ``compared_ms``."""
    fill: bytes = b""
    """The packed `FillProgress` that an empty node is to keep from now on. It deletes that when it gets its vote."""


class RaiseFloor(NamedTuple):
    """A request to replace a node's floor. The reply is False if it has another incarnation or floor by now."""

    origin: RequestOrigin
    incarnation: str
    present: NodeFloor
    raised: NodeFloor


class ScanRecords(NamedTuple):
    """A request for one page of a node's records whose keys begin with ``prefix``. The first cursor is 0."""

    cursor: int
    limit: int
    heads: bool = True
    prefix: bytes = b""
    # If given, the page has only the records that have ended by this time.
    ended_ms: int = 0
    # Whether the records may be left empty, so that Redis does not count the scan as a use of them.
    keys_only: bool = False


class ScanReply(NamedTuple):
    """The next cursor (0 at the end), and one page of records."""

    cursor: int
    records: Sequence[tuple[RecordKey, Record]]


class SumRecords(NamedTuple):
    """A request for the checksums of one page of a node's records.

    Earlier releases gave each record that ends a lifetime of up to a month. In a strict store, the node takes it away.
    In a cache, it drops the record if its grace is over.
    """

    cursor: int
    limit: int
    is_cache: bool = False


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
    """A request to delete records, unless they have a higher stamp by now. The reply is their number."""

    origin: RequestOrigin
    records: Sequence[tuple[RecordKey, WriteStamp]]
    # If given, a node with another incarnation deletes nothing, since it may have been filled meanwhile.
    incarnation: str = ""


class PurgeRecords(NamedTuple):
    """A request to replace each record by its fence, or to delete it if it is only that. The reply is their number.

    Each key comes with the stamp and the highest stamp that its record must still have. A node that has another
    ``generation`` by now purges nothing.
    """

    origin: RequestOrigin
    generation: int
    records: Sequence[tuple[RecordKey, WriteStamp, WriteStamp]]


class WriteChosen(NamedTuple):
    """A request to store a record that a write quorum has already, also below the node's fence, which stays."""

    origin: RequestOrigin
    key: RecordKey
    record: Record
    generation: int


class ReadBookmark(NamedTuple):
    """A request for the `Bookmark` of a task of maintenance. The reply is empty if the node has none."""

    task: str


BOOKMARK_MS = 7 * 24 * 3_600_000
"""How long a node keeps a bookmark that no program takes up."""


class KeepBookmark(NamedTuple):
    """A request to replace the `Bookmark` of a task. Empty ``data`` deletes it."""

    task: str
    data: bytes
    lifetime_ms: int = BOOKMARK_MS
    """With 0, it never expires, and so the ``volatile-…`` policies of Redis do not evict it."""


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
    | RaiseFloor
    | ScanRecords
    | SumRecords
    | ReadHints
    | DropHints
    | DropRecords
    | PurgeRecords
    | WriteChosen
    | ReadBookmark
    | KeepBookmark
)


class NodeRefusal(NamedTuple):
    """The reply of a node that refuses a request."""

    why: str
    # For `FOREIGN`, the ID of the node's store; for `CLIENT_OUTDATED`, its epoch; for `TOO_LARGE`, the records' bytes.
    said: str = ""


UNKNOWN_NODE = "unknown"
"""The node is new, or may have lost data in a restart. It has to join the store first."""
FOREIGN = "foreign"
"""The node belongs to another store."""
CLIENT_OUTDATED = "later"
"""The node knows a later epoch than the client."""
BELOW_FLOOR = "floor"
"""The generation of a write is below the node's floor."""
TOO_LARGE = "large"
"""The records that a read asks for have more than its ``most_bytes``."""


type NodeRequests = Mapping[str, Sequence[NodeRequest]]
"""The requests of a round, by node."""

type Answers = Mapping[str, Any]
"""The results of a round, by node: a list with a reply for each request, or an exception.

With `Unavailable`, the node executed nothing. With `OutcomeUnknown`, or no entry (it did not answer in time), it may
have executed some requests.
"""


def all_answered(count: int, answers: Answers) -> bool:
    return len(answers) >= count


class Delay(NamedTuple):
    """The state of a round that lacks replies after its timeout."""

    answers: Answers
    pending: frozenset[str]
    waited_s: float
    is_overdue: bool
    """Whether some pending node takes much longer than it has of late."""


class Round(NamedTuple):
    """Requests to several nodes in parallel, and how long to wait for their answers."""

    requests: NodeRequests
    enough: Callable[[Answers], bool]
    """Returns whether the answers so far suffice, so that the round can end."""
    within_s: float
    hedge: Callable[[Answers], NodeRequests] | None = None
    """Builds requests to further nodes. It is called at most once, if the first are slow, fail or are not enough."""
    hedge_after_s: float = 0.0
    """When to hedge. Replies to the first requests still count afterwards."""
    overtime: Callable[[Delay], NodeRequests | None] | None = None
    """Called each time that ``within_s`` has passed. It returns None to end the round. Otherwise the round goes on, and
    sends the returned requests, if any, to nodes that it has not asked yet."""
    until: float = math.inf
    """When overtime ends at the latest."""


class FetchNewMap(NamedTuple):
    """Yielded by an operation that has heard of a later ``epoch``. It gets the new map, or the old one on a failure."""

    epoch: int


type Operation[T] = Generator[Round | FetchNewMap, Any, T]
"""A generator that yields rounds, and is sent their answers."""


class PackedRequest(NamedTuple):
    """A request as Redis commands."""

    bodies: Sequence[Any]
    # Turns their replies into one result, or returns the error of a failed command. It raises `Misuse` for data of
    # another layout.
    parse: Callable[[Sequence[Any]], Any]
