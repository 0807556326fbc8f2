"""The Lua scripts for plain locks, which `plain_lock_layout` describes. Begin with ``lua/plain_lock/acquire.lua``."""

from ..._transport.redis.script import Script
from ..._util.lua_files import read_lua
from .plain_lock_layout import PlainEngineKey, PlainField, PlainKey, PlainMs, PlainReply, PlainText
from .token_layout import TokenKey


def _read(file: str) -> str:
    return read_lua(__name__, file, PlainEngineKey, PlainField, PlainKey, PlainMs, PlainReply, PlainText, TokenKey)


ACQUIRE = Script(_read("plain_lock/acquire.lua"))
LEAVE = Script(_read("plain_lock/leave.lua"))
RENEW = Script(_read("plain_lock/renew.lua"))
KEEP_HASH = Script(_read("plain_lock/keep_hash.lua"))
EVICT = Script(_read("plain_lock/evict.lua"))
LOOK = Script(_read("plain_lock/look.lua"))

_AFTER_RELEASE = _read("plain_lock/after_release.lua")
_AFTER_EXTENSION = _read("plain_lock/after_extension.lua")


def around_release(theirs: str) -> str:
    """Return redis-py's script for a release, followed by the start of the next turn."""
    return _around(theirs, _AFTER_RELEASE)


def around_extension(theirs: str) -> str:
    """Return a script of redis-py that changes the lock's expiry, followed by the same change of the hash."""
    return _around(theirs, _AFTER_EXTENSION)


def _around(theirs: str, ours: str) -> str:
    """Return a script that runs ``theirs``, and then ``ours`` if that has succeeded and the caller passed the hash."""
    return Script(
        f"local function theirs()\n{theirs}\nend",
        "local outcome = theirs()",
        f"if outcome ~= {PlainReply.DONE} or not KEYS[{PlainKey.HASH}] then return outcome end",
        ours,
    ).source.decode()
