"""The requests that a node of a store answers, their replies, and rounds of requests to several nodes. No I/O.

`node.scripts` carries the requests out on a Redis server, `node.node` in Python.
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

    # `state` is the server's own state, such as SERVING. `outcomes` says for each value whether the server stored it
    # (`KEPT`), already has a newer one (`NEWER`), or refused it as outdated (`FENCED`). For each value that was not
    # stored, `highest` has the highest version stamp that the server has for its key; for the others it has None.

    state: str
    outcomes: Sequence[str]
    highest: Sequence[WriteStamp | None]


class RaiseFence(NamedTuple):
    """A request that tells a store's server to refuse, from now on, any write to ``key`` with a version
    stamp lower than ``fence``.
    """

    origin: RequestOrigin
    key: RecordKey
    fence: WriteStamp


class FenceReply(NamedTuple):
    """A server's reply to `RaiseFence`, the request to reject all further writes of a key that are
    older than a given version.
    """

    # If the server refused the request because it has seen a newer version, `outcome` is `FENCED`. In that case
    # `record`, the server's stored data for the key, has the versions but not the value.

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

    # `marker` is the status record that the server stores about itself, still encoded. `hinted` names the unavailable
    # servers for which it holds writes to deliver later (hinted handoff). `now_ms` is the time on its clock. `run_id`
    # identifies its running process, or is the constant `SYNCED` if a restart loses no data. `refuses` is its error
    # message if it currently rejects writes, and is otherwise empty. `up_ms` is its uptime, or None if that is unknown
    # or `marker` is set. `evicts` is its eviction policy, such as "allkeys-lru". It is empty if the server never evicts
    # keys, or if the probe did not ask.

    marker: bytes | None
    hinted: Sequence[str]
    now_ms: int
    run_id: str
    refuses: str = ""
    up_ms: int | None = None
    evicts: str = ""


class JoinStore(NamedTuple):
    """A request to a server to become part of a store."""

    # This request normally has no effect on a server that already belongs to the store. The exception is a server that
    # has restarted since it joined, and so may have lost data: it joins again, with its status set to `state`.

    origin: RequestOrigin
    state: str
    incarnation: str


class ChangeState(NamedTuple):
    """A request that sets the state of a store's server, such as EMPTY or SERVING.

    ``incarnation`` is the ID that the server's data had when the sender last looked. If the server has lost its data
    since then, the ID differs and the request has no effect.
    """

    # The server replies True if it has changed its state.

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
    """A server's reply to a request for checksums of its data. It covers one page of records, and has a
    checksum for each key partition.
    """

    # `sums` maps each partition to the checksum of its records in this page. Adding these over all pages, modulo 2^48,
    # gives the partition's checksum. `cursor` points to the next page, and is 0 after the last one.

    cursor: int
    sums: dict[int, int]


class ReadHints(NamedTuple):
    """A request to a server for one page of the writes that it keeps for an unavailable server."""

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

    # `why` gives the reason. `UNKNOWN_NODE` means that the server is not part of any store. `FOREIGN` means that it
    # belongs to another store, and `said` is that store's id. `LATER` means that it knows a newer list of the store's
    # servers, and `said` is that list's version number.

    why: str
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
