"""With hiredis installed, which redis-py then uses to connect, both APIs read large replies as they do without it."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast.lab.servers.redis import RedisServer
from tests.support import hiredis

PROGRAM = """
import asyncio, sys
import holdfast
from holdfast import aio
from holdfast._transport.redis.protocol import ReplyParser

pieces, feed = [], ReplyParser._feed_hiredis
ReplyParser._feed_hiredis = lambda self, piece: pieces.append(len(piece)) or feed(self, piece)
values = {f"key {n}": b"\\r\\n$-1\\xff" * n for n in range(300)} | {"large": b"v" * 2**20}
asked = [name for key in values for name in (key, f"no {key}")]

with holdfast.ShardedStore.cache(sys.argv[1:], within_s=60) as store:
    store.set_many(values)
    assert store.get_many(asked) == values
    assert sum(1 for _ in store.scan()) == len(values)
assert pieces
pieces.clear()

async def main():
    async with aio.ShardedStore.cache(sys.argv[1:], within_s=60) as store:
        assert await asyncio.gather(store.get_many(asked), store.get("key 1")) == [values, values["key 1"]]

asyncio.run(main())
assert pieces
"""


@pytest.mark.live
def test_large_replies_are_parsed_by_hiredis_where_it_is_installed(tmp_path: Path) -> None:
    path = os.pathsep.join(filter(None, (hiredis.folder(), os.environ.get("PYTHONPATH"))))
    with RedisServer(tmp_path) as server:
        command = [sys.executable, "-c", PROGRAM, server.url]
        ended = subprocess.run(command, env={**os.environ, "PYTHONPATH": path}, capture_output=True, check=False)
    assert ended.returncode == 0, ended.stderr.decode()
