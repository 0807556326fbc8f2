"""The constants that the SQL functions and their callers share. turnstile.sql has the layout and its invariants.

In an SQL file, a name such as ``SqlReply.BUSY`` stands for that constant. `with_constants` writes it into the text, so
a name costs the server nothing. Never change a code or a format: a schema serves the clients of all releases.
"""

import re

from ... import model
from ...contract import UNRENEWED_SHARE
from ...model import State


class SqlReply:
    """The status of a claim, as patterns for SQL's ``format``. A status is four numbers:

    1. the `State`
    2. the token, or 0 if there is no claim
    3. `WANTED` if the claim is admitted and another client wants the lock, otherwise 0
    4. in how many microseconds to check again, because a claim ahead may have expired by then, or `NEVER`
    """

    WORDS = 4
    WANTED = 1
    NEVER = -1

    ADMITTED = f"{State.ADMITTED:d} %s 0 {NEVER}"
    ADMITTED_AND_WANTED = f"{State.ADMITTED:d} %s {WANTED} {NEVER}"
    WAITING_PREFIX = f"{State.WAITING:d} "
    WAITING = f"{WAITING_PREFIX}%s 0 %s"
    BUSY = f"{State.BUSY:d} 0 0 {NEVER}"
    GONE = f"{State.GONE:d} 0 0 {NEVER}"
    TOMBSTONED = f"{State.TOMBSTONED:d} 0 0 {NEVER}"

    OTHER_CAPACITY = "C "
    """Not a status. The capacity with which the lock is in use follows."""
    WRONG_ISOLATION = "HF001"
    """The SQLSTATE that the functions raise under any isolation level but READ COMMITTED."""


class SqlWakeup:
    """What wakeup_locks.sql adds to replies and inboxes."""

    WAITING = f"{SqlReply.WAITING} %s %s"
    """The status of a waiter, the turnstile's id, and the token whose wakeup lock to wait for, or `NOBODY`."""
    NOBODY = 0
    # The positions in `WAITING`, counted from 1.
    TOKEN_WORD = 2
    QUEUE_WORD = 5
    AHEAD_WORD = 6

    INBOX_PREFIX = "+"
    """The first character of a claim's inbox, if a wakeup lock wakes its client."""
    KEY_SHIFT = 51
    """The key of a claim's wakeup lock is: its token XOR (the turnstile's id << KEY_SHIFT)."""


class SqlAbsence:
    """What absence.sql adds for waiters whose listening connection has closed."""

    PREFIX = "-"
    """The first character of a claim's inbox, while its lease is shortened."""
    ALL_PREFIXES = SqlWakeup.INBOX_PREFIX + PREFIX
    LOCK_CLASS = 0x686F6C64  # "hold" in ASCII
    """The first key of the advisory lock that a listening connection holds."""


class SqlSignal:
    """A notification is one of these letters and a claim's id in hex, on the channel of the claim's inbox."""

    CHANNEL_PREFIX = "holdfast_"
    ADMITTED = "a"
    ADMITTED_AND_WANTED = "b"
    CHECK = "c"
    WANTED = "w"


SIGNAL_KINDS = {
    SqlSignal.ADMITTED: (model.ADMITTED,),
    SqlSignal.ADMITTED_AND_WANTED: (model.WANTED, model.ADMITTED),
    SqlSignal.CHECK: (model.CHECK,),
    SqlSignal.WANTED: (model.WANTED,),
}


class SqlChange:
    """What `put` is to do with an entry of a cell, and what came of it."""

    DELETE = "d"
    CREATE_IF_MISSING = "c"
    SET = "s"
    APPLIED = "1"
    NOT_APPLIED = "0"


class SqlKind:
    """What follows the namespace in an address, which is "namespace:kind:name". Each has `LENGTH` bytes."""

    SEMAPHORE = ":semaphore:"
    ONCE_DONE = ":once:done:"
    ONCE_BEGUN = ":once:begun"
    LENGTH = len(SEMAPHORE)


class Micros:
    """Durations, in microseconds."""

    SECOND = 1_000_000
    SHORT_WAIT = SECOND // 10
    """A shorter wait is not recorded, which spares quick hand-overs a write."""
    TIED_CHECK = SECOND // 2
    """How often a waiter checks while a claim may end with its connection, which can close at any time."""
    ABSENCE = SECOND
    """How long an absent waiter has to come back."""
    LEAST_CHECK = SECOND // 4
    """The least pause of a waiter behind an absent one, since the permits of a rate limit expire all the time."""
    CLOCK_LAG = SECOND
    """How far a fast path's time may be behind the row's last use. Beyond that, the clock may have been set back."""
    LEAST_CLIENT_TTL = 60 * SECOND
    """How long the registration of a closed connection is kept at least."""
    IDLE = 3600 * SECOND
    """How long a row has to be unused before it is deleted. It must be longer than a tombstone lasts."""
    SOON_IDLE = 600 * SECOND
    """The cleanup's `front` does not pass a turnstile that becomes idle within this time."""


class SqlLimit:
    """Bounds on what one call does."""

    INLINE_PAYLOAD_BYTES = 1000
    """A larger payload is not stored in the turnstile's row."""
    NEAR_WAITERS = 16
    """How many waiters watch the leases of a semaphore's holders, which means sorting those."""
    FEW_HOLDERS = 32
    """With more holders, a queue is searched by the index ``claim_ends``, and not read whole."""
    UNRENEWED_SHARE = UNRENEWED_SHARE
    CREATE_ATTEMPTS = 10
    """How often a function tries to create or lock a row that others create and delete meanwhile."""
    HIGHEST_ID = 2**63 - 1


class SqlCleanup:
    """How much those who add rows delete. It is several times what they add, so deleting keeps up with any load."""

    EVERY_NTH_TURNSTILE = 64
    TURNSTILES = 192
    CHANCE_PER_MARK = 1 / 16
    MARKS = 128


_TABLES = {
    table.__name__: table
    for table in (SqlReply, SqlWakeup, SqlAbsence, SqlSignal, SqlChange, SqlKind, Micros, SqlLimit, SqlCleanup)
}
_COMMENT_OR_NAME = re.compile(r"--.*|\b(?P<table>[A-Z][A-Za-z]+)\.(?P<name>[A-Z_]+)\b")


def with_constants(sql: str) -> str:
    """Replace each name of a constant by its value, except in comments."""
    return _COMMENT_OR_NAME.sub(_literal, sql)


def _literal(found: re.Match[str]) -> str:
    if found["table"] is None:
        return found[0]
    value: str | float = getattr(_TABLES[found["table"]], found["name"])
    return f"'{value}'" if isinstance(value, str) else str(value)
