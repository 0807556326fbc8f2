"""Defines the interface that each storage engine, such as Redis or etcd, must implement.

An engine builds requests, parses replies, and opens connections.

The interface uses three more terms:

* A turnstile is a lock's queue. A client joins it with `enter`, and quits it or releases the lock with `leave`.
* A claim is one client's request in that queue. It is "admitted" when it gets the lock.
* A cell is a stored value that only a lock's holder may write, after calling `open`.

All engines keep these rules, and the tests in `testing.contract` check them:

* Every operation can safely be sent twice. The engine recognises a repeated lock operation by the claim's id. It
recognises a repeated write to a cell by its operation id, together with the `open` call that allowed the write.
* A delayed `enter` must not take a lock for a client that has already left. So when `leave` names a claim that the
engine does not know, the engine remembers that claim for `TOMBSTONE_S` seconds. A client can also ask for this by
passing ``tombstone=True`` to `leave`. An `enter` for a remembered claim is refused with the reply TOMBSTONED. A
repeated `leave` for a remembered claim gets the same reply as the first.
* Every operation on a queue first removes expired claims. If that makes room, waiting claims are admitted and notified.
* The fencing tokens of a queue always increase, in the order of admission. Tokens that come from a clock increase even
after the engine has lost its data, provided that the clock is right.
* Notifications are only hints. They may be lost, repeated or late. Replies contain the same information.
* The reply WAITING says when to ask again, because a claim ahead may have expired by then. If a change of the queue
makes an earlier time necessary, the waiter is sent CHECK. An operation that admits only a batch does the same.
* The notification WANTED tells a lock's holders that someone else wants the lock. It is sent once, when another claim
starts to wait or is refused because of ``nowait``.
* A claim may get the lock while others still wait. Its client is then sent WANTED just before ADMITTED, and so knows
from the start that others wait. Replies about such a claim have ``wanted`` set.
* Without server-side scripts, WANTED notifications cost extra requests. Engines that have no scripts may therefore
delay them until the holder's first renewal.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Generic, Literal, Protocol, TypeVar

from .model import CellReply, CellSnapshot, Change, Claim, ClaimStatus, Fence, Page, Signal, Snapshot, Turnstile

T = TypeVar("T")

LISTEN_S = 5.0
"""The default timeout of `BlockingLink.listen` and `BlockingLink.watch`."""

Scope = Literal["process", "machine", "fleet"]

LAYOUT = 1
"""The version of the format in which locks and lock-protected values are stored on the server. Data of
another version is refused.
"""

TOMBSTONE_S = 900.0
"""How many seconds the server remembers a cancelled lock request, in order to refuse a late copy of it. TCP may deliver
a delayed copy for this long.
"""

UNRENEWED_SHARE = 0.6
"""A waiting claim is renewed while more than this share of its TTL is left. It learns by itself what happens later."""


@dataclass(frozen=True, slots=True)
class Capabilities:
    """The features and limits of one engine, such as Redis or etcd. Using a feature that the engine
    lacks raises `Unsupported`.
    """

    engine: str
    scope: Scope
    """Who can share locks through this engine: the threads of one process, the processes of one
    machine, or several machines.
    """
    fair: bool
    """Whether waiting clients get a lock in the order in which they asked for it."""
    weighted: bool
    """Whether the engine supports semaphores and read-write locks, besides exclusive locks."""
    signals: bool
    cells: bool
    groups: bool
    survives_restart: bool
    """Whether locks and stored values are kept when the engine's server restarts."""
    token_survives_failover: bool
    """Whether fencing tokens keep increasing after a failover to a replica."""
    token_source: str
    min_ttl_s: float
    max_value_bytes: int
    ttl_s: float | None = None
    """The default lease length in seconds on an engine that ties leases to client sessions, such as
    ZooKeeper. None on other engines.

    The length comes from the session's timeout: a lease lasts until it is released or the session ends. It cannot be
    handed to another process.

    The client gets the notification UNSURE as soon as its session may have ended, and GONE when it certainly has.
    """
    tied: bool = False
    """Whether the server also ends a client's leases when that client's connection for notifications breaks.

    When the client notices a break, it at once gets the notification UNSURE. That means that its
    leases may already have ended.
    """
    renewed_by_any: bool = True
    """Whether any client of the engine can renew a lease. If False, only the client that requested the lock can."""


@dataclass(slots=True)
class Request(Generic[T]):
    """One request to a lock engine, such as Redis.

    ``body`` is the request in that engine's own format. ``parse`` converts the engine's reply into the result.
    """

    op: str
    body: Any
    parse: Callable[[Any], T]
    give_up_at: float = 0.0
    """Until when an engine that needs many round trips may go on past a call's timeout, while its server answers."""


Deliver = Callable[[Signal], None]
"""A callback that receives each notification from the lock engine. It must not block, and any thread may call it."""


class BlockingLink(Protocol):
    """Connections to an engine (a storage system such as Redis), shared by all threads of a process.

    Any thread may call any method, also after an interrupt such as Ctrl-C.
    """

    # Implementations may also have an attribute `reading`, a `runtimes.threads.SignalReading`. It lets a thread that
    # waits for a lock read from the connection itself, which is faster than using a background thread.

    @property
    def inbox(self) -> str:
        """The channel on which the server notifies this client, for example that it has been granted a lock."""
        ...

    @property
    def lifeline(self) -> int | None:
        """A file descriptor that stays open while this client is alive. It is None unless the engine is SQLite.

        On SQLite, holdfast treats the client as dead and frees its locks once the descriptor is closed. A child process
        that inherits the descriptor keeps it open.
        """
        ...

    def call(self, request: Request[T], timeout_s: float) -> T:
        """Send a request, and return the reply.

        Raises `Unavailable` if the request was not executed, `OutcomeUnknown` if it may have been, and another
        `HoldfastError` if the engine refused it.
        """
        ...

    def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        """Send several requests to the server, and return a reply or an exception for each. They go out together if the
        engine supports that, and otherwise one by one.
        """
        ...

    def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool:
        """Subscribe to the server's notifications, such as "you got the lock", and call ``deliver`` for each. Return
        False if already subscribed.

        ``resync`` is called whenever notifications may have been missed, for example after a reconnect.

        Raises an error if the server cannot be reached; the caller can then try again.
        """
        ...

    def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None:
        """Subscribe to changes of the lock ``turnstile``. This client is then notified whenever a client joins
        or leaves the lock's queue.

        Call `listen` first: it sets the function that gets the notifications.
        """
        ...

    def unwatch(self, turnstile: Turnstile) -> None:
        """Stop notifying this client of changes to the queue ``turnstile``."""

    def close(self) -> None:
        """Close all connections."""
        ...

    def abandon(self) -> None:
        """Drop the connections that a forked child inherited. The parent can still use them."""
        ...


class AsyncLink(Protocol):
    """Connections to an engine (a storage system such as Redis), shared by all tasks of an event loop."""

    @property
    def inbox(self) -> str: ...

    @property
    def lifeline(self) -> int | None: ...

    async def call(self, request: Request[T], timeout_s: float) -> T: ...

    async def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]: ...

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float = LISTEN_S) -> bool: ...

    async def watch(self, turnstile: Turnstile, timeout_s: float = LISTEN_S) -> None: ...

    async def unwatch(self, turnstile: Turnstile) -> None: ...

    async def close(self) -> None: ...

    def abandon(self) -> None: ...


class Engine(Protocol):
    """The driver for one engine that stores locks and other shared state, such as the Redis server at one URL.

    Its methods build requests and do no I/O. The requests are sent through the connections that
    `blocking_link` or `async_link` creates.
    """

    @property
    def capabilities(self) -> Capabilities: ...

    @property
    def identity(self) -> str:
        """A string that identifies the database in which this driver stores locks. Two drivers that use the same
        data have the same identity.
        """
        ...

    def blocking_link(self) -> BlockingLink:
        """Create the object that manages a blocking client's connections to the lock
        server. It connects on first use.
        """
        # Do not import modules in this method, or on the first use of a connection. Both can run inside a signal
        # handler, and the signal may have interrupted an import of the same module.
        ...

    def async_link(self) -> AsyncLink:
        """Create the object that manages an async client's connections to this engine, on the running event
        loop. It connects on first use.
        """
        ...

    def ping(self) -> Request[None]:
        """Build a request that does nothing, to see whether the engine replies."""
        ...

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Request[ClaimStatus]:
        """Build a request to acquire the lock ``turnstile``, or to queue for it. ``claim`` identifies this attempt.

        The server replies with one of these:

        - ADMITTED: the client now holds the lock.
        - WAITING: the client is in the queue.
        - BUSY: the lock is taken and ``nowait`` is set, so the client was not queued.
        - TOMBSTONED: the client had already cancelled this attempt.

        On WAITING and BUSY, the server notifies the lock's holders that someone wants it. Resending the request is
        safe, and returns the current status.

        Raises `Misuse` if clients disagree on the lock's maximum number of holders. Semaphores skip this check, so that
        they can be resized while in use.
        """
        ...

    def leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> Request[bool]:
        """Build a request that releases a lock or stops waiting for it. ``turnstile`` is the lock's queue, and
        ``claim_id`` identifies the entry to remove from it.

        If that entry holds the lock, the lock passes to the next waiting clients. The request's result says
        whether the entry existed.

        If ``tombstone`` is true, the server remembers the removal, so that a delayed `enter` request
        cannot add the entry again.
        """
        ...

    def renew(self, items: Sequence[tuple[Turnstile, Claim]]) -> Iterable[Request[dict[str, ClaimStatus]]]:
        """Build the requests that keep a client's held locks and queued lock requests from expiring.

        ``items`` is a list of ``(lock, lock request)`` pairs. A long list is split into batches. The server's reply
        maps each lock request's id to ADMITTED (held), WAITING or GONE.

        Renewing also saves each lock request's current notification address, ``inbox``, on the server.
        """
        ...

    def look(self, turnstile: Turnstile) -> Request[Snapshot]:
        """Build a request that returns the queue of a lock, with its holders and waiting clients."""
        ...

    def list(self, prefix: str) -> Request[Sequence[Turnstile]]:
        """Build a request that lists locks, elections and similar objects by their full names, such as
        ``lock:invoice``. Only names that start with ``prefix`` are included.

        The list is sorted, and comes in a single reply. Use `page` if it may be long.
        """
        ...

    def page(self, prefix: str, start: str = "") -> Request[Page]:
        """Build a request for one page of the list of objects on the server, such as locks and elections.

        ``prefix`` filters the list: both ``inv`` and ``lock:inv`` match the lock named "invoice".

        Leave ``start`` empty for the first page, then pass the previous page's ``next`` field. The list is not sorted,
        and an object may appear on two pages.
        """
        ...

    def open(self, cell: str, fence: Fence) -> Request[CellReply]:
        """Build a request that opens the stored record ``cell`` for writing and returns its value.
        The request is safe to retry.

        ``fence`` is the writer's fencing token. From then on, the server rejects writes to the record
        that carry an older token.
        """
        ...

    def put(
        self, cell: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> Request[CellReply]:
        """Build a request that atomically updates the stored record ``cell``. It succeeds only if ``version`` and the
        fencing token ``fence`` match the record's.

        A record holds a byte string and a dict. ``value`` replaces the byte string, unless it is None. ``changes`` set
        or delete keys in the dict.

        ``op_id`` is an idempotency key that makes retries safe.
        """
        # The cost of this request must depend only on how much data it writes, not on how much the record already
        # contains. The exception is the document engine, which writes a cell's whole document.
        ...

    def read(self, cell: str, keys: Sequence[str] | None, with_value: bool = True) -> Request[CellSnapshot]:
        """Build a request that reads the stored record named ``cell``. The record has two parts: a main value, and
        a set of key-value entries.

        ``keys`` says which entries to read; None means all. ``with_value=False`` leaves out the main value, which
        saves time if it is large.
        """
        ...

    def drop(self, cell: str) -> Request[bool]:
        """Build a request that deletes the stored value ``cell``. The result says whether it existed.

        Unlike a write, a deletion succeeds even if the caller does not hold the value's lock. So delete only values
        that nobody writes to any more.
        """
        ...
