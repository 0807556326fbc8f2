"""An asyncio store that stays open does not delay the end of an event loop."""

import subprocess
import sys
from pathlib import Path

import pytest

from holdfast.lab.servers.redis import RedisServer

pytestmark = pytest.mark.live

VIEW = """
import asyncio, os, signal, sys
import redis
from holdfast import aio

store = aio.ShardedStore(sys.argv[1:], replicas=1, write=1, read=1, within_s=20)
server = redis.Redis.from_url(sys.argv[1]).info()["process_id"]

async def view():
    await store.set("page", b"small")
    os.kill(server, signal.SIGSTOP)
    writes = [asyncio.create_task(store.set(f"page{n}", bytes(900_000))) for n in range(20)]
    await asyncio.wait(writes, timeout=0.5)
    # The loop's clock stands still from here on, so that a wait for any timeout never ends.
    loop = asyncio.get_running_loop()
    loop.time = lambda now=loop.time(): now
    signal.alarm(15)

signal.signal(signal.SIGALRM, signal.default_int_handler)
try:
    asyncio.run(view())
finally:
    os.kill(server, signal.SIGCONT)
"""


@pytest.mark.skipif(sys.platform == "win32", reason="Windows cannot stop a process")
def test_a_loop_ends_without_waiting_for_a_hung_server(tmp_path: Path) -> None:
    with RedisServer(tmp_path) as server:
        subprocess.run([sys.executable, "-c", VIEW, server.url], check=True)
