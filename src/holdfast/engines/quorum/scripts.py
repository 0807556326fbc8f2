"""The Lua scripts for one node of a quorum and its locks. `protocol` combines the nodes' replies.

`node_layout` and `lock_layout` describe their keys, arguments and replies.
"""

from ..._transport.redis.script import Script
from ..._util.lua_files import read_lua
from .lock_layout import LOCK_TABLES
from .node_layout import NODE_TABLES


def _script(file: str) -> Script:
    return Script(read_lua(__name__, file, *NODE_TABLES, *LOCK_TABLES))


TAKE = _script("lock/take.lua")
STORE_TOKEN = _script("lock/store_token.lua")
UNDO = _script("lock/undo.lua")
LEAVE = _script("lock/leave.lua")
RENEW = _script("lock/renew.lua")
REGRANT = _script("lock/regrant.lua")
LOOK = _script("lock/look.lua")

ANNOUNCE = _script("node/announce.lua")
STATE = _script("node/state.lua")
ADMIT = _script("node/admit.lua")
STAMP = _script("node/stamp.lua")
SCAN = _script("node/scan.lua")
