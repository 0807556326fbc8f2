"""What one node of a quorum stores about a cell, and the names that its scripts share with their callers.

A node's *copy* of a cell is the two hashes of `CopyKey`. Beside the content, it has a fence and a stamp.

The *fence* says who may write: a turnstile, a token, a claim, and an opening, which rises each time that the holder
opens the cell. Nodes can disagree on it, for example if a client crashes while it opens the cell.

The *stamp* says which write produced the content: the writer's token and opening, and the version.

Invariants:

1. Until the cell is dropped, its fence keeps its turnstile and never goes back to an earlier opening.
2. A put is accepted only if both fence and stamp are what the writer expects. So a node that has missed a write refuses
   further ones, until it gets a copy of the newest content.
3. A copy *stands* if it has a stamp, or if the node has certainly lost no cell. A copy that does not stand may have
   lost a fence. It takes content only from the writer that has raised its present fence, and has thus seen the loss.
4. Only a tombstone expires, and only while it has no fence.
"""

from ..._util.lua_files import LuaArgument, LuaKey


class CopyKey:
    """The keys of a copy. They follow those of the node."""

    CELL = LuaKey(3)
    """A hash with the fields of `CopyField`."""
    ENTRIES = LuaKey(4)


class CopyField:
    """The fields of `CopyKey.CELL`."""

    VALUE = "value"
    FENCE_TURNSTILE = "turnstile"
    FENCE_TOKEN = "token"
    FENCE_CLAIM = "claim"
    FENCE_OPENING = "opening"
    STAMP_TOKEN = "at"
    STAMP_OPENING = "in"
    STAMP_VERSION = "version"
    OP = "op"
    """The id of the last put."""
    APPLIED = "applied"
    """For each change of an entry in the last put, "1" if it had an effect and "0" if not."""
    IS_DROPPED = "dropped"
    """Only a tombstone has this field."""
    FORMER_WRITER = "by"
    """The writer's token, a space and its claim. It is stored when another fence replaces the writer's."""


class CopyTombstone:
    """The fixed values of a dropped cell. `cell_tombstones` explains the lowering."""

    KEPT_MS = 24 * 3600 * 1000
    LOWERED_TOKEN = 0
    LOWERED_OPENING = 1


class CopyOutcome:
    """What a script did. This begins each reply that is a list."""

    REFUSED = 0
    """Another writer has taken over, or the cell was dropped."""
    DONE = 1
    FOREIGN = 2
    """The fence was not raised, because the cell belongs to another turnstile."""
    BEHIND = 3
    """The put was not stored, because the node has missed a write or lost the cell."""


class CopyFence:
    """The arguments of cell/raise.lua. Those of each script that takes a fence begin with them."""

    TURNSTILE = LuaArgument(1)
    TOKEN = LuaArgument(2)
    CLAIM = LuaArgument(3)
    OPENING = LuaArgument(4)


class CopyCommit:
    """The arguments of cell/commit.lua after the fence."""

    SEEN_TOKEN = LuaArgument(5)
    SEEN_OPENING = LuaArgument(6)
    SEEN_VERSION = LuaArgument(7)
    SEEN_OP = LuaArgument(8)
    NEW_VERSION = LuaArgument(9)


class CopyPut:
    """The arguments of cell/put.lua after the fence."""

    EXPECTED_VERSION = LuaArgument(5)
    OP = LuaArgument(6)
    HAS_VALUE = LuaArgument(7)
    VALUE = LuaArgument(8)
    CHANGES_START = 9


class CopyChange:
    """The arguments for one change of an entry, by their distance from the first."""

    VERB = 0
    KEY = 1
    VALUE = 2
    LENGTH = 3


class CopyVerb:
    """What a change does to an entry."""

    SET = b"set"
    CREATE = b"create"
    DELETE = b"delete"


class CopyRestore:
    """The arguments of cell/restore.lua after the fence."""

    VERSION = LuaArgument(5)
    CONTENT_START = 6


class CopyWriteBack:
    """The arguments of cell/write_back.lua after the fence: the content's stamp, and the content."""

    TOKEN = LuaArgument(5)
    OPENING = LuaArgument(6)
    VERSION = LuaArgument(7)
    CONTENT_START = 8


class CopyContent:
    """The arguments that carry another node's content, by their distance from ``CONTENT_START``."""

    VALUE = 0
    HAS_VALUE = 1
    OP = 2
    APPLIED = 3
    ENTRIES = 4


class CopyEntry:
    """The arguments for one entry of that content, by their distance from the first."""

    KEY = 0
    VALUE = 1
    LENGTH = 2


class CopyRead:
    """The arguments of cell/read.lua."""

    WANTS_VALUE = LuaArgument(1)
    SELECTION = LuaArgument(2)
    KEYS_START = 3


class CopySelection:
    """Which entries a read returns."""

    ALL = b"all"
    LISTED = b"keys"


class CopySeen:
    """The arguments of cell/drop.lua and cell/lower.lua: a stamp that the caller has seen."""

    TOKEN = LuaArgument(1)
    OPENING = LuaArgument(2)
    VERSION = LuaArgument(3)


CELL_TABLES = (
    CopyKey,
    CopyField,
    CopyTombstone,
    CopyOutcome,
    CopyFence,
    CopyCommit,
    CopyPut,
    CopyChange,
    CopyVerb,
    CopyRestore,
    CopyWriteBack,
    CopyContent,
    CopyEntry,
    CopyRead,
    CopySelection,
    CopySeen,
)
