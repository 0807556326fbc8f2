"""The code of the page on migrating works on real servers, and what it says about other libraries is true."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import placement
from tests.support.pages import ROOT, blocks

pytestmark = pytest.mark.live

PAGE = ROOT / "docs" / "migrating.md"


def test_the_old_and_the_new_side_of_the_page_s_code_run(redis_url: str, zookeeper_url: str, tmp_path: Path) -> None:
    for module in ("redis", "redis_lock", "kazoo", "tooz"):
        pytest.importorskip(module)
    found = [block.text for block in blocks(PAGE) if block.kind == "python" and not block.wanted]
    assert len(found) == 6
    text = "\n".join(found).replace("redis://localhost", redis_url)
    (tmp_path / "page.py").write_text(text.replace("localhost:2181", zookeeper_url.removeprefix("zookeeper://")))
    done = subprocess.run([sys.executable, "page.py"], check=False, cwd=tmp_path, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert done.stdout.count("leading") == 2


def test_redis_py_s_lock_ends_while_its_holder_works_and_without_a_timeout_never(redis_url: str) -> None:
    redis = pytest.importorskip("redis")
    with redis.Redis.from_url(redis_url) as client:
        first, second = client.lock("x", timeout=0.05), client.lock("x")
        assert first.acquire()
        assert second.acquire(blocking_timeout=60)
        with pytest.raises(redis.exceptions.LockNotOwnedError):
            first.release()
        assert client.pttl("x") == -1
        with pytest.raises(redis.exceptions.LockError), client.lock("x", blocking_timeout=0):
            pass


def test_python_redis_lock_s_objects_serve_one_holder_and_not_again_after_a_loss(redis_url: str) -> None:
    redis, redis_lock = pytest.importorskip("redis"), pytest.importorskip("redis_lock")
    with redis.Redis.from_url(redis_url) as client:
        lock = redis_lock.Lock(client, "x")
        assert lock.acquire()
        assert client.pttl("lock:x") == -1
        with pytest.raises(redis_lock.AlreadyAcquired):
            lock.acquire()
        with (
            pytest.raises(holdfast.Misuse, match="function that makes a new lock object"),
            holdfast.connect("memory://") as hf,
        ):
            holdfast.Both(lock, hf.lock("x")).acquire()
        assert client.exists("lock:x"), "it is still the other's"
        lock.release()


def test_uhashring_s_ketama_is_ours_but_for_roundings_and_a_port() -> None:
    old_ring = pytest.importorskip("uhashring").HashRing
    keys = [f"user:{number}" for number in range(2000)]

    def differ(nodes: Any, suffix: str = "") -> float:
        old = old_ring(nodes, hash_fn="ketama")
        new = placement.ketama_libmemcached([f"{name}{suffix}" for name in nodes] if suffix else nodes)
        return sum(old.get_node(key) + suffix != new.get_node(key) for key in keys) / len(keys)

    for count in (1, 2, 3, 7, 24):
        assert differ([f"10.0.0.{number}:6379" for number in range(count)]) == 0
    assert differ([f"10.0.0.{number}:6379" for number in range(25)]) < 0.05
    assert differ({"a": 9, "b": 7, "c": 6, "d": 1, "e": 2}) < 0.05
    memcached = [f"10.0.0.{number}:11211" for number in range(3)]
    assert differ(memcached) > 0.5
    assert differ(memcached, suffix=":11211") == 0


def test_the_presets_agree_with_the_installed_uhashring_and_pymemcache() -> None:
    nodes = ["a", "b", "c"]
    others = [
        pytest.importorskip("uhashring").HashRing(nodes),
        pytest.importorskip("pymemcache.client.rendezvous").RendezvousHash(list(nodes)),
    ]
    keys = [f"{prefix}{number}" for prefix in ("", "a-", "ключ") for number in range(300)]
    for other, ours in zip(others, (placement.UhashRing(nodes), placement.PymemcacheRendezvous(nodes)), strict=True):
        assert ours.locate(keys) == [other.get_node(key) for key in keys]
