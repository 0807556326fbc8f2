"""The Lua scripts for a cell on one node of a quorum. `cell_layout` describes their keys, arguments and replies."""

from ..._transport.redis.script import Script
from ..._util.lua_files import read_lua
from .cell_layout import CELL_TABLES
from .node_layout import NODE_TABLES


def _script(file: str) -> Script:
    return Script(read_lua(__name__, file, *NODE_TABLES, *CELL_TABLES))


RAISE = _script("cell/raise.lua")
COMMIT = _script("cell/commit.lua")
DESCRIBE = _script("cell/describe.lua")
DUMP = _script("cell/dump.lua")
RESTORE = _script("cell/restore.lua")
WRITE_BACK = _script("cell/write_back.lua")
PUT = _script("cell/put.lua")
PUT_EVEN_IF_FULL = _script("cell/put_even_if_full.lua")
READ = _script("cell/read.lua")
DROP = _script("cell/drop.lua")
LOWER = _script("cell/lower.lua")
