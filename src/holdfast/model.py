"""The immutable data types that holdfast's client code exchanges with its storage engines, such as Redis.

They describe locks (`Turnstile`), requests for locks (`Claim`), the stored values that locks
protect, and notifications.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from .errors import Misuse, shown

MAX_NAME_BYTES = 512
UNBOUNDED = 1 << 30
"""The capacity of groups, which admit every claim, and of read-write locks."""

RESIZABLE = "semaphore"
"""The only kind of lock whose number of permits may change while clients hold it or wait for
it (see `core.turnstile`).
"""

NEVER_S = float("inf")


def check_name(name: object, what: str = "name") -> str:
    """Return ``name`` if it is a valid name, else raise `Misuse`. ``what`` is used in the error message.

    A name is any text of 1 to 512 bytes in UTF-8. Spaces and control characters are allowed.
    """
    if not isinstance(name, str):
        raise Misuse(f"a {what} must be text, not {type(name).__name__}: {shown(name)}")
    try:
        size = len(name.encode())
    except UnicodeEncodeError:
        raise Misuse(
            f"the {what} {shown(name)} cannot be stored, because it contains half of a surrogate pair, which "
            "cannot be encoded in UTF-8"
        ) from None
    if not 1 <= size <= MAX_NAME_BYTES:
        raise Misuse(
            f"a {what} must be 1 to {MAX_NAME_BYTES} bytes long in UTF-8, but this one has {size}: {name[:40]!r}"
        )
    return name


@dataclass(frozen=True, slots=True)
class Turnstile:
    """A named queue on the server, in which clients wait for permits in order of arrival.

    Locks, semaphores, elections and groups of processes are all implemented as such queues.
    """

    kind: str  # what the queue implements, such as "lock" or "semaphore"
    name: str
    capacity: int  # how many permits clients may hold at once: 1 for a lock, more for a semaphore
    announces: bool = False  # whether the server can notify other clients when one joins or leaves the queue

    address: str = field(init=False, repr=False, compare=False, default="")
    """The kind and the name, as in ``lock:invoice``. It is unique within a namespace."""

    def __post_init__(self) -> None:
        object.__setattr__(self, "address", f"{self.kind}:{self.name}")

    @property
    def resizable(self) -> bool:
        """Whether ``capacity``, the number of permits, may be changed while clients hold the lock or wait for it."""
        return self.kind == RESIZABLE


class Claim(NamedTuple):
    """One client's entry in the queue of a lock, semaphore, election or group.

    ``inbox`` names the channel on which the client receives notifications about this entry. ``owner`` is a readable
    name for the client, and ``payload`` is any data that it attaches. Other clients can read both.
    """

    id: str
    weight: int
    ttl_s: float
    # The client's notification channel. The SQLite engine uses it to tell when the client has died, and then drops
    # the client's lock request.
    inbox: str = ""
    owner: str = ""
    payload: bytes = b""


class State(enum.IntEnum):
    """The status of a claim (a client's entry in the queue of a lock).

    Never change the meaning of an enum value. Different versions of holdfast send these values to each other.
    """

    ADMITTED = 1
    WAITING = 2
    # The lock is taken and the client asked not to wait, so its request was not added to the queue.
    BUSY = 3
    # The server does not have this lock request: it has expired, was evicted, or never arrived.
    GONE = 4
    # The client has already released this lock or withdrawn its request. The server keeps a tombstone, so that a
    # delayed message cannot recreate the request.
    TOMBSTONED = 5


class ClaimStatus(NamedTuple):
    """The server's reply when a client asks for a lock or renews its lease.

    ``wanted`` is True if other clients are waiting for the lock. A waiting client should ask again after ``check_in_s``
    seconds, when the leases of the clients ahead of it may have expired.
    """

    state: State
    token: int = 0
    wanted: bool = False
    check_in_s: float = NEVER_S


class ClaimView(NamedTuple):
    """One client's entry in the queue of a lock, as reported by the server.

    The entry was added to the queue ``age_s`` seconds ago. It expires in ``remaining_s`` seconds unless it is renewed.
    """

    id: str
    token: int
    weight: int
    admitted: bool
    owner: str
    payload: bytes
    age_s: float
    remaining_s: float


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The holders and waiters of a lock or semaphore at one moment. Elections and groups of processes are
    described in the same way.

    ``capacity`` is the total number of permits, as specified by the client that joined the queue last. It is
    0 if there are no clients.
    """

    kind: str
    name: str
    capacity: int
    claims: tuple[ClaimView, ...] = ()

    @property
    def admitted(self) -> tuple[ClaimView, ...]:
        return tuple(claim for claim in self.claims if claim.admitted)

    @property
    def waiting(self) -> tuple[ClaimView, ...]:
        return tuple(claim for claim in self.claims if not claim.admitted)


class Listed(NamedTuple):
    """One entry in a listing of locks, elections and groups, with the approximate numbers of clients that
    hold it and that wait for it.
    """

    turnstile: Turnstile
    admitted: int
    waiting: int


class Page(NamedTuple):
    """One page of a listing of what exists on a server, such as locks and elections. A page may be empty
    even though more pages follow.

    To get the next page, pass ``next`` as the request's ``start``. On the last page, ``next`` is empty.
    """

    found: tuple[Listed, ...]
    next: str = ""


def is_named(address: str, prefix: str) -> bool:
    """Return whether a lock's address (kind:name), or the name alone, starts with ``prefix``."""
    return address.startswith(prefix) or address.partition(":")[2].startswith(prefix)


class Fence(NamedTuple):
    """The fencing token and related ids that a lock holder sends with each write. The server uses them to reject writes
    from earlier holders of the lock.
    """

    turnstile: str  # the lock that the client holds, such as "lock:invoice"
    token: int
    claim: str  # the id of the request with which the client acquired the lock (`Claim.id`)
    # One lock holder can create several write handles for the same data, all with the same fencing token. This is the
    # handle's sequence number, starting at 1. Only the handle with the highest number may write.
    opening: int


class Change(NamedTuple):
    """A request to set or delete one key in a key-value record on the server.

    ``value=None`` deletes the key. ``create=True`` sets the key only if it does not exist yet.
    """

    key: str
    value: bytes | None
    create: bool = False


class CellReply(NamedTuple):
    """The server's reply when a client writes a lock-protected value, or requests write access to it."""

    # False if the server refused, for example because a later holder of the lock now has write access.
    accepted: bool
    version: int = 0
    token: int = 0
    value: bytes | None = None
    # A write can set or delete several keys. This says for each key whether the server made the change.
    applied: tuple[bool, ...] = ()
    # True if the server refused write access because the client holds the wrong lock. Each stored
    # value belongs to one lock.
    foreign: bool = False
    # If `foreign` is True, this names the lock that a client must hold to write the value, such as "lock:invoice".
    turnstile: str = ""
    # True if a replicated write was rejected overall, but some replicas may have stored it.
    # Later reads may then return it.
    unsure: bool = False


@dataclass(frozen=True, slots=True)
class CellSnapshot:
    """A snapshot of a stored value that only a lock's holder may write. It is read without taking the lock.

    ``version`` rises with each write. ``token`` is the fencing token of the last holder that got write access. Both are
    0 for a value that has never had a writer.
    """

    value: bytes | None = None
    version: int = 0
    token: int = 0
    claim: str = ""
    entries: Mapping[str, bytes] = field(default_factory=dict[str, bytes])


class Signal(NamedTuple):
    """A notification from the lock server that something may have changed, for example that a lock was
    granted. It is not a POSIX signal.
    """

    kind: str
    # What the notification is about. This is usually the id of a lock request. For notifications of the kind CHANGED,
    # it is a name such as "lock:invoice".
    key: str = ""


ADMITTED = "admitted"  # the client's request for the lock was granted
WANTED = "wanted"  # other clients are waiting for a lock that this client holds
CHECK = "check"  # the waiting claim should ask again: what is ahead of it may end sooner than it was told
CHANGED = "changed"  # a client joined or left the queue of a watched lock or group
UNSURE = "unsure"  # the connection that keeps the client's leases alive broke, so they may be lost
GONE = "gone"  # the server no longer has this client's entry in the lock's queue
LOST = "lost"  # Notifies a lock holder that its lease was lost. It comes from the client itself, not the server.
NUDGE = "nudge"  # This only wakes a waiting thread or task. It is sent within this process, never by the server.
