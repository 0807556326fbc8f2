"""A free lock with a new name takes no more of Redis's instructions than `record.toml` says.

Redis runs under valgrind's callgrind, whose counts do not depend on the machine's load. They do depend on the build of
Redis, so the record is a multiple of what redis-py's lock takes on the same server.
"""

import itertools
import re
import shutil
import tomllib
from pathlib import Path

import pytest
import redis

import holdfast
from holdfast.lab.servers.redis import RedisServer

RECORD = tomllib.loads(Path(__file__).with_name("record.toml").read_text())["redis-instructions"]

MARGIN = 0.03

LOCKS = 50
"""The locks in one count. Redis collects Lua's garbage once in 50 scripts, so each count has the same share of that."""

TRIES = 8
"""The least of so many counts stands. The others may include a first use, or a client's check of the server."""

TTL_S = 600
"""No lease is renewed or expires, even on a busy machine."""

NAMES = map("order:{}".format, itertools.count(1_000_000))


class CountingRedis(RedisServer):
    """A server that writes its count of instructions to a new file at each LASTSAVE, which no lock sends."""

    def argv(self) -> list[str]:
        options = ["--tool=callgrind", "--dump-before=lastsaveCommand", f"--callgrind-out-file={self.folder}/count"]
        return ["valgrind", *options, *super().argv(), "--hz", "1"]

    def take_count(self) -> int:
        """Return the instructions since the last call."""
        self.command("LASTSAVE")
        (file,) = self.folder.glob("count.*")
        (count,) = re.findall(r"^totals: (\d+)", file.read_text(), re.MULTILINE)
        file.unlink()
        return int(count)


def instructions_per_lock(server, make_lock):
    counts = []
    for _ in range(TRIES):
        for name in itertools.islice(NAMES, LOCKS):
            with make_lock(name):
                pass
        counts.append(server.take_count())
    return min(counts) / LOCKS


def release_of(client):
    """Return the server's name in the record, such as "redis 7.0"."""
    info = client.info("server")
    name = info.get("server_name", "redis")
    major, minor, _ = info[f"{name}_version"].split(".")
    return f"{name} {major}.{minor}"


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("valgrind"), reason="valgrind is not installed (make servers)")
def test_a_new_name_takes_no_more_instructions_than_recorded_and_leaves_no_key(tmp_path):
    with (
        CountingRedis(tmp_path) as server,
        redis.Redis.from_url(server.url, socket_timeout=60) as peer,
        holdfast.connect(server.url, patience_s=60) as hf,
    ):
        theirs = instructions_per_lock(server, lambda name: peer.lock(name, timeout=TTL_S))
        ours = instructions_per_lock(server, lambda name: hf.lock(name, ttl_s=TTL_S))
        assert peer.keys("*order:*") == []
        release = release_of(peer)
    recorded = RECORD.get(release, max(RECORD.values()))
    assert ours / theirs <= recorded * (1 + MARGIN), (
        f"holdfast takes {ours:.0f} instructions, and redis-py {theirs:.0f}. A commit that raises the record says why. "
        f'If this is meant, write it into record.toml: [redis-instructions] "{release}" = {ours / theirs:.2f}'
    )
