"""How Redis stores *plain locks*: the locks of redis-py, with a queue of waiters and a fencing token beside them.

A plain lock is one string key, whose value is its holder's secret. That key alone decides who holds the lock, since
redis-py and people at a prompt set and delete it without these scripts. Three more keys in its hash slot add the rest:

* a hash, with the fields in `PlainField`.
* the queue: a sorted set of the waiters' ids, by their tickets. A ticket is the time of a waiter's first request.
* the last fencing token of the hash slot, which `token_layout` describes.

A release does not give the lock to the first waiter, who may be dead and would then hold it until its timeout, or for
ever. The release starts that waiter's *turn*, in which other waiters leave the lock alone. A waiter who misses its
turn, or stops asking, is dropped. If it still lives, it comes back with its ticket.

A release by redis-py sends no message. So the first waiter polls. During a turn the second waiter polls too, to notice
a turn that is missed.

A *foreign* caller, which has redis-py's class, gets the lock only if it is free at a poll, and a failed poll leaves no
trace. So a queue that never empties leaves a *gap* now and then, in which the first waiter only watches the free lock.
Once a waiter has seen a foreign holder, the lock is *mixed* for a while: there are no turns, and all waiters poll with
the same chances. Turns, gaps and mixing affect only the order of holders.
"""

from ..._transport.redis.protocol import LockSignal
from ..._util.lua_files import LuaKey

TURN_S = 0.25
"""How long a free lock is kept for the first waiter."""

CHECK_S = 1.0
"""How often a waiter asks at least, to show that it lives."""

WAITER_S = 3 * CHECK_S
"""How long a waiter keeps its place without asking."""

GAP_S = 0.11
"""The length of a gap, which is a little more than redis-py's default time between polls."""

GAP_EVERY_S = 2.0

GAP_POLL_S = 0.005
"""How often the first waiter asks during a gap, so that it also sees a brief foreign holder."""

MIXED_S = 10.0
"""How long a lock stays mixed after a foreign holder was last seen."""

RECORD_S = 7 * 86_400
"""How long the hash of a lock that never expires lasts. It must end, since some programs delete only the lock's key."""

VALUE_SUFFIX = "401dfa57"
"""The end of the values that `RedisLock` makes, by which a holder without a record differs from a foreign one."""


class PlainKey:
    """The keys of a program's requests. The lock is first, since a proxy routes a script by its first key."""

    LOCK = LuaKey(1)
    HASH = LuaKey(2)
    QUEUE = LuaKey(3)
    LAST_TOKEN = LuaKey(4)


class PlainEngineKey:
    """The keys of the engine's requests. Its links route by a request's first braces, which the lock's key may lack."""

    HASH = LuaKey(1)
    LOCK = LuaKey(2)
    QUEUE = LuaKey(3)


class PlainField:
    """The fields of the hash. Spaces separate their parts. Times are the server's, in microseconds."""

    HOLDER = "holder"
    """The *record* of the last acquisition by the scripts: its id, token, ticket, time and owner."""
    VALUE = "value"
    """The value that this acquisition gave the lock. The record counts only while the lock has it."""
    TURN = "turn"
    """The id of the waiter who was told that the lock is free, and when."""
    GAP = "gap"
    """When the last gap began. It is empty until the lock is handed over."""
    FOREIGN = "foreign"
    """When a waiter last saw a foreign holder."""
    WAITER = "w"
    """With a waiter's id: 1 if it polls or else 0, when it last asked, its channel and its owner."""


class PlainMs:
    """The durations above, for the scripts."""

    TURN = round(TURN_S * 1000)
    WAITER = round(WAITER_S * 1000)
    GAP = round(GAP_S * 1000)
    GAP_EVERY = round(GAP_EVERY_S * 1000)
    GAP_POLL = round(GAP_POLL_S * 1000)
    MIXED = round(MIXED_S * 1000)
    RECORD = round(RECORD_S * 1000)


class PlainText:
    """The end of our values, and the letters that precede a waiter's id in a message to it."""

    VALUE_SUFFIX = VALUE_SUFFIX
    YOUR_TURN = LockSignal.ADMITTED
    BEGIN_POLLING = LockSignal.CHECK


class PlainReply:
    """The codes in the scripts' replies."""

    REFUSED = 0
    """The lock is held, and the caller has no place in the queue."""
    NO_LIMIT = -1
    """A waiter need not ask again at any particular time."""
    DONE = 1
    """A script of redis-py has succeeded."""
    HANDED_OVER = 2
    """The lock is released, and others wait."""
    HASH_KEPT = 2
    """The lock is extended, and so is its hash."""
