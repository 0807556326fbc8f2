"""What one node of a quorum stores about a lock, and the names that its scripts share with their callers.

A lock has the keys of `QuorumLockKey`, which all expire. Records are lists in MessagePack. Their times are in ms, by
the node's clock.

`protocol` derives from these invariants that a quorum has one holder, and that its tokens rise:

1. A node has one grant at most. Only take.lua and regrant.lua make one, and only if there is no unexpired grant.
2. A grant ends only if it expires, if its claim leaves, or if its latest attempt is undone and no renewal relies on it.
3. The token of a grant never falls, and the lock's counter is never below it. take.lua issues a token above the counter
   and the node's floor. regrant.lua makes no grant below the counter.
4. A claim with a tombstone gets no grant, and does not join the queue.

The queue and the turn only make the lock fair and quick. They can delay a grant, and never cause one.
"""

from ..._transport.redis.protocol import LockSignal
from ..._util.lua_files import LuaArgument, LuaKey


class QuorumLockKey:
    """The keys of a lock. They follow those of the node."""

    GRANT = LuaKey(3)
    """Suffix ``h``: the holder's record, with the fields of `GrantField`. It expires with the lease."""
    QUEUE = LuaKey(4)
    """Suffix ``w``: a sorted set of the waiters' ids, by the scores that `order` explains."""
    WAITERS = LuaKey(5)
    """Suffix ``c``: a hash with a record for each id in the queue (`WaitField`), and the turn (`TurnField`)."""
    TOMBSTONE = LuaKey(6)
    """Suffix ``x`` and the claim's id: the reply that the claim got when it left."""


class GrantField:
    """The positions in the holder's record. The last two may be missing."""

    ID = 1
    ATTEMPT = 2
    TOKEN = 3
    TTL_MS = 4
    GRANTED_AT = 5
    EXPIRES_AT = 6
    CHANNEL = 7
    OWNER = 8
    PAYLOAD = 9
    IS_WANTED = 10
    """Whether the holder was told that another claim wants the lock, as a `QuorumAck`."""
    WAITED_MS = 11
    RELIED_ON_UNTIL = 12
    """The end of the lease that the last renewal has confirmed."""


class WaitField:
    """The positions in a waiter's record."""

    TTL_MS = 1
    ARRIVED_AT = 2
    EXPIRES_AT = 3
    CHANNEL = 4
    OWNER = 5
    PAYLOAD = 6


class TurnField:
    """The positions in the record that reserves a free lock for one waiter."""

    ID = 1
    EXPIRES_AT = 2


class QuorumQueue:
    """The fixed values of a lock's queue."""

    TURN_FIELD = "\0next"
    """Where `QuorumLockKey.WAITERS` has the turn. No claim has this id."""
    TURN_MS = 50
    RETRY_AFTER_TURNS = 2
    """When a claim that found the lock reserved should try again."""
    LINGER_MS = 1000
    """For how long the queue's keys outlast its last waiter."""


class Vote:
    """The first word of a node's reply about a claim. Spaces separate the words."""

    GRANTED = b"G"
    """``G token wanted``: the claim gets the lock. ``wanted`` is 1 if others want it, else 0."""
    HELD = b"H"
    """``H token wanted``: the claim already held it."""
    WAIT = b"W"
    """``W left_ms place``: it is taken for ``left_ms`` unless renewed, and ``place`` claims wait ahead.

    take.lua adds the score of a claim that waits.
    """
    TOMBSTONED = b"B"
    UNKNOWN = b"-"
    """``- is_free padding``: the node does not have the claim that is to be renewed."""
    PADDING = b"0"


class QuorumClaim:
    """The arguments of lock/take.lua. Those of an attempt's other scripts begin with them."""

    ID = LuaArgument(1)
    ATTEMPT = LuaArgument(2)
    WAITS = LuaArgument(3)
    TTL_MS = LuaArgument(4)
    CHANNEL = LuaArgument(5)
    """The channel of the client's inbox, or empty."""
    OWNER = LuaArgument(6)
    PAYLOAD = LuaArgument(7)
    COUNTER = LuaArgument(8)
    """The lock's field in `QuorumKey.COUNTERS`."""


class QuorumToken:
    """The further arguments of lock/regrant.lua. lock/store_token.lua has the first."""

    TOKEN = LuaArgument(9)
    IS_STRICT = LuaArgument(10)
    """Whether a token below the node's floor is refused too."""


class QuorumUndo:
    """The further argument of lock/undo.lua."""

    SCORE = LuaArgument(9)
    """The score that the claim should have in the queue, or empty."""


class QuorumLeave:
    """The arguments of lock/leave.lua."""

    ID = LuaArgument(1)
    WANTS_TOMBSTONE = LuaArgument(2)
    TOMBSTONE_MS = LuaArgument(3)


class QuorumRenew:
    """The positions of the first claim's keys and arguments in lock/renew.lua. Each next claim is `STRIDE` further."""

    GRANT_KEY = int(QuorumLockKey.GRANT)
    QUEUE_KEY = int(QuorumLockKey.QUEUE)
    WAITERS_KEY = int(QuorumLockKey.WAITERS)
    ID = 1
    TTL_MS = 2
    CHANNEL = 3
    STRIDE = 3


LOCK_TABLES = (
    QuorumLockKey,
    GrantField,
    WaitField,
    TurnField,
    QuorumQueue,
    LockSignal,
    Vote,
    QuorumClaim,
    QuorumToken,
    QuorumUndo,
    QuorumLeave,
    QuorumRenew,
)
