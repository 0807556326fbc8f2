"""A real Redis server whose clock moves only when a test moves it."""

from typing import Any

import pytest

from holdfast._transport.redis.protocol import pack
from holdfast.lab.servers import NotInstalled
from simulator.backends import real_redis
from simulator.clocks import EPOCH_S


class StoppedRedis:
    """An empty database of the simulator's server. ``messages`` are those that the last request published."""

    def __init__(self, database: int = 0) -> None:
        try:
            real_redis.require()
        except NotInstalled as missing:
            pytest.skip(str(missing))
        self.real = real_redis.real_redis()
        self.now_ms = int(EPOCH_S) * 1000
        self.messages: real_redis.Published = []
        self._database = database
        self.command("FLUSHDB")

    def exchange(self, payload: bytes, count: int) -> list[Any]:
        unix_s = self.now_ms / 1000 + 5e-7  # the clock rounds down to microseconds
        replies, self.messages = self.real.execute(self._database, unix_s, payload, count)
        return replies

    def command(self, *words: str | bytes | int) -> Any:
        return self.exchange(pack(*(str(word) if isinstance(word, int) else word for word in words)), 1)[0]

    def contents(self) -> dict[bytes, tuple[Any, int]]:
        """Return the value and the PTTL of each key."""
        return {key: (value, left_ms) for key, value, left_ms in self.command("EVAL", _CONTENTS, 0)}


_CONTENTS = """
local reads = {string = {'GET'}, hash = {'HGETALL'}, set = {'SMEMBERS'}, zset = {'ZRANGE', 0, -1, 'WITHSCORES'}}
local found = {}
for _, key in ipairs(redis.call('KEYS', '*')) do
  local read = reads[redis.call('TYPE', key).ok]
  table.insert(found, {key, redis.call(read[1], key, unpack(read, 2)), redis.call('PTTL', key)})
end
return found
"""
