"""What one node of a quorum stores about itself, and the names that all its scripts share with their callers.

A node has the three keys of `QuorumKey`, which never expire. `lock_layout` and `cell_layout` describe its other keys.

Invariants:

1. A node votes only while `QuorumField.RUN_ID` names its present process. Otherwise it has restarted or lost its data,
   and its scripts for locks and cells do nothing.
2. A new process gets the vote in two ways only: it has certainly lost no write, or `readmission` admits it.
3. The counters, the floor and the longest TTL never fall.
"""

from ..._util.lua_files import LuaArgument, LuaKey
from ...contract import LAYOUT


class QuorumKey:
    """The keys of the node itself. Every call begins with the first two."""

    NODE = LuaKey(1)
    """``holdfast:quorum:node``, a hash with the fields of `QuorumField`."""
    COUNTERS = LuaKey(2)
    """``holdfast:quorum:numbers``, a hash of the counters for tokens. Locks share them, to limit their number."""
    RUNS = LuaKey(3)
    """``holdfast:quorum:runs``, a sorted set of the last run ids. A score is a count of stamps: see `losses`."""


class QuorumField:
    """The fields of `QuorumKey.NODE`. Times are by the node's clock."""

    LAYOUT = "v"
    RUN_ID = "run"
    """The Redis process that may vote."""
    FLOOR = "floor"
    """A number that every new token must exceed."""
    LONGEST_TTL_MS = "longest"
    """The longest TTL that any client has used for a lock."""
    IS_WHOLE = "whole"
    """Whether the node has certainly lost no cell."""
    NOTICED_AT_MS = "since"
    """When the loss of this node's data was noticed."""
    NOTICED_RUN_ID = "noticed"
    """The process in which that loss was noticed."""
    LOSS_AT_S = "loss"
    """When a majority last may have lost claims, as a client has posted it."""
    ENDED_AT_S_PREFIX = "ended:"
    """With a namespace: when an operator last ended the recovery delay there."""


class QuorumConstant:
    """The fixed values of a node's scripts."""

    LAYOUT = str(LAYOUT)
    NO_FIELD = ""
    """No hash has this field. A full server lets a script delete it, and then allows all its further writes."""
    KEPT_RUNS = 100
    SCAN_COUNT = 5000
    ROUNDING_MS = 1
    """A stored time is rounded. Only if it is further ahead than this, the clock was set back."""
    MS_PER_S = 1000
    US_PER_MS = 1000
    US_PER_S = 1_000_000


class QuorumFlag:
    """A truth value in an argument, a field or a reply that is text."""

    NO = b"0"
    YES = b"1"


class QuorumAck:
    """A truth value as a number. As a whole reply, it says whether the node confirms the request."""

    NO = 0
    YES = 1


class QuorumSuffix:
    """The arguments that the client appends to every call, by their distance from the last argument."""

    DURABILITY = 1
    RUN_ID = 0
    """The run id of the server's present process."""
    LENGTH = 2


class QuorumDurability:
    """Whether a restart of the server can lose writes."""

    UNSYNCED = b"0"
    """It can, because the server replies before it writes to disk."""
    SYNCED = b"1"
    """It cannot."""
    WAS_REPLICA = b"2"
    """It cannot, but the server may have missed the last writes of its former primary."""


class QuorumReply:
    """The replies that are about the node."""

    SITTING_OUT = b"Q"
    UNSYNCED = b"U"
    """The node keeps no cells, because it replies before it writes to disk."""
    OTHER_LAYOUT_PREFIX = b"L "
    STAMPED_PREFIX = b"S "
    NO_LOSS = b"-"
    """In the reply to a stamp, this replaces the name of the last loss."""


class QuorumAdmit:
    """The arguments of node/admit.lua."""

    NOTICED_AT_MS = LuaArgument(1)
    HIGHEST_TOKEN = LuaArgument(2)
    LONGEST_TTL_MS = LuaArgument(3)
    IS_WHOLE = LuaArgument(4)


class QuorumAnnounce:
    """The argument of node/announce.lua."""

    TTL_MS = LuaArgument(1)


class QuorumScan:
    """The arguments of node/scan.lua."""

    CURSOR = LuaArgument(1)
    PATTERN = LuaArgument(2)


class QuorumStamp:
    """The arguments of node/stamp.lua."""

    SENT_AT = LuaArgument(1)
    """The client's time, which is only returned."""
    NAMESPACE = LuaArgument(2)
    ENDS_DELAY = LuaArgument(3)
    LOSS_AGE_S = LuaArgument(4)
    """The age of a loss to post, or empty."""
    SAME_LOSS_AGE_S = LuaArgument(5)
    """Up to this age, a loss that is already posted is the same."""


NODE_TABLES = (
    QuorumKey,
    QuorumField,
    QuorumConstant,
    QuorumFlag,
    QuorumAck,
    QuorumSuffix,
    QuorumDurability,
    QuorumReply,
    QuorumAdmit,
    QuorumAnnounce,
    QuorumScan,
    QuorumStamp,
)
