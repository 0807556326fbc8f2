"""The Lua scripts for locks on one node of a quorum. `protocol` combines the nodes' replies.

The hash ``holdfast:quorum:node`` describes the server itself. It has these fields:

    v         the version of the storage format
    run       the run id of the Redis process that is allowed to vote
    floor     a number that every new fencing token must exceed
    longest   the longest TTL that any client has used for a lock, in ms
    whole     1 if the server has certainly lost no cell
    since     when a loss of the server's data was noticed
    loss      when a majority last may have lost claims, as a client has posted it
    ended:NS  when an operator last ended the pause in the namespace NS

The sorted set ``holdfast:quorum:runs`` has the run ids of the server's last processes. The score of each is the count
of stamps at its end: see `losses`.

The hash ``holdfast:quorum:numbers`` has the counters from which fencing tokens come. A new counter starts from the
server's clock. Counters never expire. To limit how many there are, several locks share each counter.

Each lock has keys with these suffixes:

    h   the current holder; the key expires with the holder's lease
    w   a sorted set of the waiters, by the scores that `order` explains
    c   a hash with the details of the waiters
    x   a claim's tombstone

The client appends two arguments to every script call. The first says how durable the server's writes are:

    0   the server replies before it writes to disk, so a restart can lose writes
    1   the server writes to disk before it replies, so it loses no writes
    2   like 1, but the server used to be a replica, so it may have missed the last writes of its primary

The second is the server's current run id. If it differs from ``run``, the server has restarted or lost its data. The
scripts then reply ``Q`` and do nothing, until the server is readmitted to the quorum.
"""

from __future__ import annotations

from ..._transport.redis.script import Script
from ..._util.lua_files import read_lua
from ...contract import LAYOUT

LAYOUT_LINE = f"local LAYOUT = '{LAYOUT}'"

TAKE = Script(LAYOUT_LINE, read_lua(__name__, "lock/take.lua"))
STORE_TOKEN = Script(LAYOUT_LINE, read_lua(__name__, "lock/mark.lua"))
UNDO = Script(LAYOUT_LINE, read_lua(__name__, "lock/undo.lua"))
LEAVE = Script(LAYOUT_LINE, read_lua(__name__, "lock/leave.lua"))
RENEW = Script(LAYOUT_LINE, read_lua(__name__, "lock/renew.lua"))
REGRANT = Script(LAYOUT_LINE, read_lua(__name__, "lock/regrant.lua"))
LOOK = Script(LAYOUT_LINE, read_lua(__name__, "lock/look.lua"))

ANNOUNCE = Script(LAYOUT_LINE, read_lua(__name__, "node/announce.lua"))
STATE = Script(LAYOUT_LINE, read_lua(__name__, "node/state.lua"))
ADMIT = Script(LAYOUT_LINE, read_lua(__name__, "node/admit.lua"))
STAMP = Script(read_lua(__name__, "node/stamp.lua"))
SCAN = Script(LAYOUT_LINE, read_lua(__name__, "node/scan.lua"))
