"""The Lua scripts that serve a program's reads and writes. Begin with ``lua/write_records.lua``.

`layout` describes what they store, and `packing` calls them. `node.StoreNode` does the same in Python.

When you change a script, mind that Lua's numbers are exact only below 2^53, and must be formatted with ``%.0f``.
"""

from ..._transport.redis.script import Script
from ..._util.lua_files import read_lua
from ..data.record import RecordLayout
from .layout import HintsCall, NodeCall, NodeKey, NodeLimit, NodeReply, NodeText, WriteCall


def node_script(file: str, *tables: type) -> Script:
    """Read a script, which may use ``tables`` besides those that all scripts share."""
    return Script(read_lua(__name__, file, NodeCall, NodeKey, NodeLimit, NodeReply, NodeText, RecordLayout, *tables))


READ_BOUNDED = node_script("read_bounded.lua")
WRITE_RECORDS = node_script("write_records.lua", WriteCall)
RAISE_FENCE = node_script("raise_fence.lua")
TAKE_TURN = node_script("take_turn.lua")
END_TURN = node_script("end_turn.lua")
STORE_HINTS = node_script("store_hints.lua", HintsCall)
