"""The immutable data types that holdfast's client code exchanges with its storage backends, such as Redis.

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
    """A named queue of clients, kept on a backend such as Redis. Every lock, semaphore, election and group is
    implemented as such a queue.

    Each client asks for a number of permits, called its weight. Clients are admitted in order of arrival, as long as
    their weights add up to at most ``capacity``. For a lock, that is 1.

    ``kind`` is "lock", "semaphore", "group" and so on. If ``announces`` is true, the backend can notify other clients
    whenever a client joins or leaves the queue.
    """

    kind: str
    name: str
    capacity: int
    announces: bool = False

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
    # This is the address at which the client receives notifications. The SQLite engine also uses it to remove this
    # queue entry when the client's process dies.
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
    # This lock request was already released, and the server remembers that so that a delayed
    # message cannot recreate it.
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
    """The queue of a lock, semaphore, election or group at one moment.

    ``capacity`` is the total number of permits, or 0 if the queue is empty. If the clients of a semaphore disagree
    about the capacity, the client that joined the queue last decides.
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
    """One page of a listing of the locks, elections and groups on a backend. A page may be empty
    even though more pages follow.

    To request the next page, pass ``next`` as the request's ``start``. On the last page, ``next`` is empty.
    """

    found: tuple[Listed, ...]
    next: str = ""


def is_named(address: str, prefix: str) -> bool:
    """Return whether a lock's address (kind:name), or the name alone, starts with ``prefix``."""
    return address.startswith(prefix) or address.partition(":")[2].startswith(prefix)


class Fence(NamedTuple):
    """A permission to write a cell (a stored value that only a lock's holder may write). A client gets a fence when it
    opens the cell for writing.

    The server accepts writes only with the newest fence. Fences are ordered by ``token``, the fencing token of the
    holder's lease, and then by ``opening``, which counts how often the client has opened the cell with that lease.
    """

    turnstile: str  # the lock that the client holds, such as "lock:invoice"
    token: int
    claim: str  # the id of the holder's entry in the lock's queue (`Claim.id`)
    opening: int


class Change(NamedTuple):
    """A request to set or delete one key in a `Cell`, which stores key-value entries on the server.

    ``value=None`` deletes the key. ``create=True`` sets the key only if it does not exist yet.
    """

    key: str
    value: bytes | None
    create: bool = False


class CellReply(NamedTuple):
    """The server's reply to a request to open or write a cell.

    A cell is a stored value, with optional key-value entries, that only a lock's holder may write. The holder must open
    the cell first, which shuts out earlier holders.

    * ``accepted`` is False if another client has opened or written the cell in the meantime.
    * ``applied`` says, for each requested `Change` to an entry, whether it was made.
    * ``foreign`` is True if the client holds the wrong lock for this cell.
    * ``turnstile`` then names the right lock, such as "lock:invoice".
    * ``unsure`` is True if a refused write may still have reached some servers, so later reads may return it.
    """

    accepted: bool
    version: int = 0
    token: int = 0
    value: bytes | None = None
    applied: tuple[bool, ...] = ()
    foreign: bool = False
    turnstile: str = ""
    unsure: bool = False


@dataclass(frozen=True, slots=True)
class CellSnapshot:
    """The content of a cell at one moment, read without a lock. A cell is a stored value that only
    a lock's holder may write.

    ``version`` rises with each write. A holder must open the cell before writing, and ``token`` is the fencing token of
    the last holder that did so. Both are 0 if the cell has never been opened.
    """

    value: bytes | None = None
    version: int = 0
    token: int = 0
    claim: str = ""
    entries: Mapping[str, bytes] = field(default_factory=dict[str, bytes])


class Signal(NamedTuple):
    """A notification from the lock server that something may have changed, for example that a lock was
    granted. It is not a POSIX signal.

    If ``kind`` is CHANGED, ``key`` is the address of the lock, group or other queue that changed. Otherwise ``key`` is
    the id of the client's queue entry that the notification is about.
    """

    kind: str
    key: str = ""


ADMITTED = "admitted"  # the client's request for the lock was granted
WANTED = "wanted"  # other clients are waiting for a lock that this client holds
CHANGED = "changed"  # a client joined or left the queue of a watched lock or group
UNSURE = "unsure"  # the connection that keeps the client's leases alive broke, so they may be lost
GONE = "gone"  # the server no longer has this client's entry in the lock's queue
LOST = "lost"  # The lease was lost. This notification comes from the client's own renewal loop, not from the engine.
NUDGE = "nudge"  # This only wakes a waiting thread or task. It is sent within this process, never by the server.
