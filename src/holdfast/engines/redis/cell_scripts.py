"""The layout of cells on Redis, and their Lua scripts, which are in ``lua/cell``. Each operation is one script call.

A cell is two hashes, which never expire: the *head*, with the fields of `RedisCellField`, and the entries.

Until the cell is dropped, every script keeps these invariants:

* The fence keeps its turnstile, and only rises: to a higher token, or to a later opening by the same lease.
* Only a put with the stored fence and the stored version changes the value or the entries.
* Each such put and each rise of the fence adds 1 to the version. So no put is applied twice.
"""

from ... import contract
from ..._transport.redis.script import Script
from ..._util.lua_files import LuaArgument, LuaKey, read_lua
from .lock_layout import LockReply


class RedisCellKey:
    HEAD = LuaKey(1)
    ENTRIES = LuaKey(2)


class RedisCellField:
    LAYOUT = "layout"
    VERSION = "version"
    VALUE = "value"  # may be large, so a script fetches it only in order to return it
    ABSENT = ""  # is never stored, so deleting it is a write that changes nothing

    # The fence.
    TURNSTILE = "turnstile"
    TOKEN = "token"
    CLAIM = "claim"
    OPENING = "opening"

    # The last put under this fence, if there was one.
    LAST_PUT_ID = "op"
    LAST_APPLIED = "applied"  # a digit for each of its changes: 1 if the change was applied, otherwise 0


class RedisCellValue:
    """Values of fields and arguments."""

    LAYOUT = str(contract.LAYOUT)
    FIRST_VERSION = 1
    YES = "1"


class MissingCell:
    """What replies say of a cell that does not exist."""

    VERSION = 0
    TURNSTILE = ""
    TOKEN = "0"
    CLAIM = ""


class OpenArgument:
    """The caller's fence."""

    TURNSTILE = LuaArgument(1)
    TOKEN = LuaArgument(2)
    CLAIM = LuaArgument(3)
    OPENING = LuaArgument(4)


class PutArgument(OpenArgument):
    VERSION = LuaArgument(5)
    ID = LuaArgument(6)
    REPLACES_VALUE = LuaArgument(7)
    VALUE = LuaArgument(8)
    FIRST_CHANGE = 9
    PER_CHANGE = 3  # a `ChangeVerb`, the entry's key and its content


class ChangeVerb:
    SET = "set"
    CREATE = "create"
    DELETE = "delete"


class ReadArgument:
    WITH_VALUE = LuaArgument(1)
    SCOPE = LuaArgument(2)
    FIRST_KEY = 3


class RedisCellScope:
    """Which entries a read returns."""

    ALL = "all"
    GIVEN_KEYS = "keys"


_TABLES = (RedisCellKey, RedisCellField, RedisCellValue, MissingCell, LockReply)

OPEN = Script(read_lua(__name__, "cell/open.lua", *_TABLES, OpenArgument))
PUT = Script(read_lua(__name__, "cell/put.lua", *_TABLES, PutArgument, ChangeVerb))
PUT_EVEN_IF_FULL = Script(read_lua(__name__, "cell/put_even_if_full.lua", *_TABLES, PutArgument, ChangeVerb))
READ = Script(read_lua(__name__, "cell/read.lua", *_TABLES, ReadArgument, RedisCellScope))
DROP = Script(read_lua(__name__, "cell/drop.lua", *_TABLES))
