"""How a Redis server stores a node, and the tables of names that the Lua scripts share with `packing`.

All keys of a store begin with the *prefix* ``holdfast:store:NAME:``, with colons in the name escaped. After the prefix
comes a `NodeKey`, or a record's *name* such as ``00ff:KEY``: the partition's number in hex, and the user's key.
`RecordLayout` describes a record.

The scripts keep these invariants:

- No write or promise is accepted if the marker has another store than the request, or a later epoch.
- Only a cache's write is accepted without a marker that has the server's run ID.
- A write or a promise never lowers a record's stamp or fence. Freeing an expired value keeps both.
- The marker's epoch and the numbers of the floor never fall.
- Only a cache gives the key of a record a lifetime, and only if the record has no token.

The connection appends the server's run ID to the arguments of every script. A script with a fixed number of arguments
names them where it unpacks them. The others have a table here.
"""

from typing import Final

from ..._util.lua_files import LuaArgument, LuaKey
from ..data import floor, marker, record, requests


class NodeKey:
    """What follows the prefix in the keys that are no records."""

    MARKER = b"node"
    """The `NodeMarker`."""
    SPARE = b"spare"
    """A copy of the marker, on a cache's server that may evict any key."""
    FLOOR = b"floor"
    """The `NodeFloor`."""
    FILL = b"fill"
    """The `FillProgress` of an empty node."""
    BEATS = b"beats"
    """A hash from the names of this node and of some others to their `NodeBeat`."""
    EXPIRING = b"expiring"
    """The *list*: a sorted set of the names of large values, by when each may be freed. An entry may be outdated."""
    HINTS = b"hints:"
    """With a node's name: a hash of the hints for that node, by the names of their records."""
    HINTED = b"hinted"
    """The set of the nodes for which there are hints."""
    TURN = b"turn:"
    """With a record's name: the clients that wait to update it, each as its ID and when its entry ends."""
    BOOKMARK = b"bookmark:"
    """With a task: the `Bookmark` of a repair, a purge or a move that is under way, the source of an import, or a
    cache's `ListHistory`."""
    SWEPT = b"swept"
    """The cursor at which the probes of a full server go on looking for memory to free."""
    MISSING = b"none"
    """A key that never exists. The probe uses it to test whether the server accepts writes."""

    PARTITION_DIGITS = 4


class NodeText:
    """Values in the marker and the floor."""

    LAYOUT = marker.LAYOUT
    EMPTY = marker.EMPTY
    SERVING = marker.SERVING
    NO_FLOOR = floor.NO_FLOOR.pack()
    FIRST_GENERATION = "1"


class NodeLimit:
    """Durations and sizes. Scripts copy the first two into locals of the same names, which the simulator changes."""

    GRACE_MS = record.GRACE_MS
    SMALL_BYTES = record.SMALL_BYTES
    FREED_AFTER_MS = record.FREED_AFTER_MS
    MOST_HINTS = requests.MOST_HINTS
    MOST_TURNS = requests.MOST_TURNS
    SPARE_MS = 10_000
    """The spare lives briefly, so that it cannot bring back a marker long after the last probe."""
    FREED_BY_WRITE = 4
    """How many listed values a write may free when it lists one."""
    FREED_BY_PROBE = 1000
    TRIM_ONE_IN = 16
    """One writer ID in so many checks the list for entries of evicted keys."""
    MOST_TRIMMED = 64
    PAGE_BYTES = 2**20
    """The most memory that the records in a page of keys should have."""
    SUM_BITS = 48
    """The size of a partition's checksum. The sum of two is exact in Lua."""
    ENDLESS_TTL = -1
    """What PTTL replies for a key that never expires."""


class NodeReply:
    """The codes in the scripts' replies."""

    OTHER_LAYOUT: Final = b"L"
    """Begins a reply that goes on with data that another release has stored."""
    REFUSED: Final = b"-"
    """Begins a reply that goes on with the fields of a `NodeRefusal`."""
    UNKNOWN_NODE = requests.UNKNOWN_NODE
    FOREIGN = requests.FOREIGN
    CLIENT_OUTDATED = requests.CLIENT_OUTDATED
    BELOW_FLOOR = requests.BELOW_FLOOR
    TOO_LARGE = requests.TOO_LARGE
    OUT_OF_MEMORY = requests.OUT_OF_MEMORY

    # The outcomes of a write or a promise.
    KEPT = b"k"
    NEWER = b"n"
    FENCED = b"f"


class NodeCall:
    """How the calls of the scripts that check the marker begin."""

    MARKER_KEY = LuaKey(1)
    KEYS_BEFORE_RECORDS = 1
    STORE = LuaArgument(1)
    EPOCH = LuaArgument(2)


class WriteCall:
    """The further arguments of ``write_records.lua``. A record for each key follows."""

    GENERATION = LuaArgument(3)
    """It is empty in a cache, which has no floor."""
    SENT_MS = LuaArgument(4)
    BEFORE_RECORDS = 4
    FIRST_RECORD = LuaArgument(BEFORE_RECORDS + 1)
    FIRST_KEY = LuaKey(NodeCall.KEYS_BEFORE_RECORDS + 1)
    OUTCOMES_IN_REPLY = 2


class DropCall:
    """The further arguments of ``drop_records.lua``. A stamp for each key follows."""

    INCARNATION = LuaArgument(3)
    BEFORE_STAMPS = 3


class PurgeCall:
    """The further arguments of ``purge_records.lua``. For each key, its stamp and highest stamp follow as one."""

    GENERATION = LuaArgument(3)
    BEFORE_STAMPS = 3


class HintsCall:
    """The further arguments of ``store_hints.lua``. Pairs of a name and a record follow."""

    NODE = LuaArgument(3)
    FIRST_PAIR = 4


class BeatsCall:
    """The further arguments of ``keep_beats.lua``. Pairs of a node and its beat follow."""

    FOLLOWS_MS = LuaArgument(3)
    FIRST_PAIR = 4
