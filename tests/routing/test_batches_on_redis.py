"""The MGET and DEL of examples/sharded_cache.py, on real Redis servers."""

import runpy
from contextlib import ExitStack, closing
from pathlib import Path

import pytest
import redis

from holdfast import BatchFailed
from holdfast.lab.servers.redis import RedisServer
from tests.support import ROOT

pytestmark = pytest.mark.live

EXAMPLE = str(ROOT / "examples" / "sharded_cache.py")
KEYS = [f"item:{number}" for number in range(90)]


@pytest.mark.parametrize("is_avoided", [False, True])
@pytest.mark.parametrize("dead", ["", "a", "ab"])
def test_the_examples_batches_reach_the_values_of_single_calls(
    dead: str, is_avoided: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    example = runpy.run_path(EXAMPLE)
    with ExitStack() as stack:
        for name in "abc":
            (tmp_path / name).mkdir()
        servers = {name: stack.enter_context(RedisServer(tmp_path / name)) for name in "abc"}
        urls = {name: server.url for name, server in servers.items()}
        for name in dead:
            servers[name].kill()
        example["main"]([f"{name}={url}" for name, url in urls.items()])
        assert capsys.readouterr().out == "{'user:7': b'Ada', 'user:8': None}\n1\n"

        cache = stack.enter_context(closing(example["Cache"](urls)))
        for key in KEYS:
            cache.set(key, key, ttl_s=3600)
        assert set(cache.router.avoided()) == set(dead)
        if not is_avoided:
            cache = stack.enter_context(closing(example["Cache"](urls)))
        assert cache.get_many(KEYS) == {key: key.encode() for key in KEYS}
        assert cache.delete_many(KEYS) == len(KEYS)
        assert not any(cache.clients[name].dbsize() for name in servers if name not in dead)

        for name in servers.keys() - set(dead):
            servers[name].kill()
        with pytest.raises(BatchFailed) as failed:
            cache.get_many(KEYS)
        assert isinstance(failed.value.__cause__, redis.ConnectionError)
        assert sorted(failed.value.unserved) == sorted(KEYS)

        # The only server that answers is one that the router may still avoid.
        servers["a"].start()
        assert cache.get_many(KEYS) == dict.fromkeys(KEYS)
