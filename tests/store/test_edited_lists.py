"""Programs and commands use a cache whose list of servers is edited."""

import asyncio
import pickle
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import ShardedStore, StoreAdmin
from holdfast.errors import Misuse, Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support.releases import PREVIOUS, unpack

pytestmark = pytest.mark.live

VALUES = {f"k{number}": b"%d" % number for number in range(100)}
LEAST_PRIVILEGE = (
    "ACL SETUSER app on >secret ~holdfast:* resetchannels +ping +time +scan +eval +evalsha +publish +subscribe "
    "+unsubscribe +@connection +@keyspace +@string +@hash +@sortedset -@dangerous +info +config|get +script|load "
    "+@set &__redis__:invalidate"
)


@pytest.fixture
def files(tmp_path: Path) -> list[str]:
    return [f"sqlite:///{tmp_path}/{name}.db" for name in "abcd"]


@pytest.fixture
def urls(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[str]]:
    with ExitStack() as stack:
        servers = [stack.enter_context(RedisServer(tmp_path_factory.mktemp("redis"))) for _ in range(4)]
        for server in servers:
            server.command(*LEAST_PRIVILEGE.split())
        yield [server.url.replace("//", "//app:secret@") for server in servers]


def cache(urls: Any, **options: Any) -> ShardedStore:
    return ShardedStore.cache(urls, within_s=20, **options)


@pytest.mark.parametrize("size", [1, 3])
def test_a_cache_and_a_strict_store_never_take_over_each_other(files: list[str], size: int) -> None:
    numbers: Any = {"replicas": 1, "write": 1, "read": 1} if size == 1 else {}
    with ShardedStore(files[:size], name="strict", **numbers) as strict, cache(files[:size]) as first:
        strict.set("k", b"v")
        first.set("k", b"v")
        for other in (cache(files, name="strict"), ShardedStore(files, name="cache", **numbers)):
            with pytest.raises(Misuse, match="another store"), other:
                other.get("k")
        assert strict.get("k") == first.get("k") == b"v"


def test_a_cache_is_refused_after_a_strict_store_was_refused_the_same_list(urls: list[str]) -> None:
    with ShardedStore(urls[:3], within_s=20) as strict:
        strict.set("k", b"v")
        for other in (ShardedStore(urls), cache(urls, name="store"), cache(urls, name="store")):
            with pytest.raises(Misuse, match="another store"), other:
                other.set("k", b"cached")
        assert strict.get("k") == b"v"


def test_a_cache_refuses_a_strict_store_on_an_engine(files: list[str]) -> None:
    with holdfast.connect(files[3]) as hf:
        StoreAdmin.create(hf, "cache", files[:3])
        with ShardedStore(hf, name="cache", within_s=20) as strict:
            strict.set("k", b"v")
            with pytest.raises(Misuse, match="is not a cache"), pickle.loads(pickle.dumps(cache(hf))) as other:
                other.clear()
            assert strict.get("k") == b"v"


def test_advice_names_the_numbers_of_a_cache(files: list[str]) -> None:
    numbers = "--replicas 2 --write 1 --read 1"
    with holdfast.connect(files[3]) as hf, pytest.raises(Misuse, match=f"store create cache --node URL … {numbers}"):
        cache(hf).get("k")
    with cache(files) as first:
        first.set("k", b"v")
    command = [sys.executable, "-m", "holdfast", "store", "status", "cache", *(f"--node={url}" for url in files)]
    status = subprocess.run(command, capture_output=True, text=True, check=False)
    assert numbers in status.stdout + status.stderr


def test_a_store_with_other_numbers_is_no_cache_even_if_it_is_not_strict(files: list[str]) -> None:
    options: Any = {"name": "events", "replicas": 3, "write": 1, "read": 1, "within_s": 20}
    with ShardedStore(files, **options) as store:
        store.set("k", b"v")
    for other in (ShardedStore(files[:3], **options), cache(files, name="events")):
        with pytest.raises(Misuse, match="another store"), other:
            other.get("k")


def test_the_history_never_expires_so_that_volatile_policies_spare_it(tmp_path: Path) -> None:
    with RedisServer(tmp_path) as server:
        with cache([server.url]) as first:
            first.set("k", b"v")
        key = server.command("KEYS", "*bookmark:lists").split()[-1].decode()
        assert server.command("TTL", key) == b":-1\r\n"


def test_a_cache_of_one_server_grows_and_shrinks_also_for_commands(files: list[str]) -> None:
    with pickle.loads(pickle.dumps(cache(files[:1]))) as single:
        assert single.cas("k", b"1", version=None)
    with cache(files[:2], keep=False) as pair:
        assert pair.incr("k") == 2
    for listed in (files[:2], files[1:2]):
        with cache(listed) as edited:
            assert edited.get("k") == b"2"
        options = [*(f"--node={url}" for url in listed), f"--replicas={len(listed)}", "--write=1", "--read=1"]
        command = [sys.executable, "-m", "holdfast", "store", "count", "cache", *options]
        assert subprocess.check_output(command).strip() == b"1"


def test_a_mistyped_list_is_no_edit(files: list[str]) -> None:
    with cache(files) as first:
        first.set_many(VALUES)
    with pytest.raises(Misuse), cache(dict(zip("wxyz", files, strict=True))) as misnamed:
        misnamed.get("k1")
    options = [*(f"--node={url}" for url in files[:2]), "--replicas=2", "--write=1", "--read=1"]
    command = [sys.executable, "-m", "holdfast", "store", "count", "cache", *options]
    assert b"no program has used" in subprocess.run(command, capture_output=True, check=False).stderr
    with cache(files) as again:
        assert not again.map().was_edited


def test_two_caches_of_one_name_become_one(urls: list[str]) -> None:
    for listed in (urls[:2], urls[2:], urls, urls[2:]):
        with cache(listed) as edited:
            edited.set_many(VALUES)
            assert edited.get_many(VALUES) == VALUES
            edited.clear()
            assert edited.get_many(VALUES) == {}


def test_the_asyncio_cache_follows_an_edit(files: list[str]) -> None:
    async def read() -> dict[str, bytes]:
        async with holdfast.aio.ShardedStore.cache(files[1:], within_s=20, spread=True) as edited:
            return await edited.get_many(VALUES)

    with cache(files) as first:
        first.set_many(VALUES)
    assert asyncio.run(read()) == VALUES


@pytest.mark.parametrize("founder", ["0.4.0", PREVIOUS, "this release"])
def test_the_previous_release_shares_a_cache_before_and_after_a_server_is_added(urls: list[str], founder: str) -> None:
    def count_on(release: str) -> int:
        program = "import holdfast, sys; print(holdfast.ShardedStore.cache(sys.argv[1:], within_s=20).incr('n'))"
        command = [sys.executable, "-c", program, *urls[:3]]
        return int(subprocess.check_output(command, env={"PYTHONPATH": unpack(release)}))

    if founder == "this release":
        with cache(urls[:3]) as first:
            first.set("n", b"1")
    else:
        assert count_on(founder) == 1
    with cache(urls) as grown:
        assert grown.incr("n") == 2
        assert count_on(PREVIOUS) == 3


@pytest.mark.slow
def test_an_edited_cache_repairs_itself_and_can_then_move_to_an_engine(urls: list[str], tmp_path: Path) -> None:
    with cache(urls, local=1000) as grown, holdfast.connect(f"sqlite:///{tmp_path}/engine.db") as hf:
        grown.set_many(VALUES)
        with cache(urls[:3]) as other:
            assert other.get_many(VALUES) == grown.get_many(VALUES) == VALUES
            other.clear()
            other.set("k1", b"kept")
            with pytest.raises(Unavailable, match="has not been repaired"):
                StoreAdmin.create(hf, "cache", urls, replicas=2, write=1, read=1, adopt=True)
            eventually(lambda: grown.map().unproven)
        eventually(lambda: not grown.map().unproven)
        assert grown.get_many(VALUES) == {"k1": b"kept"}
        grown.close()
        StoreAdmin.create(hf, "cache", urls, replicas=2, write=1, read=1, adopt=True)
        with cache(hf) as adopted:
            assert adopted.get_many(VALUES) == {"k1": b"kept"}
