"""The guide's MGET and DEL, on real Redis servers."""

from __future__ import annotations

import re
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import redis

from holdfast import BatchFailed, HashRing
from holdfast.lab.servers.redis import RedisServer

pytestmark = pytest.mark.live

GUIDE = Path(__file__).parents[2] / "docs" / "hashing.md"
KEYS = [f"item:{number}" for number in range(90)]


@pytest.mark.parametrize("is_avoided", [False, True])
@pytest.mark.parametrize("dead", ["", "a", "ab"])
def test_the_guides_batches_reach_the_values_of_single_calls(
    dead: str, is_avoided: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (code,) = [block for block in re.findall(r"```python\n(.*?)```", GUIDE.read_text(), re.DOTALL) if "mget" in block]
    with ExitStack() as stack:
        for name in "abc":
            (tmp_path / name).mkdir()
        servers = {name: stack.enter_context(RedisServer(tmp_path / name)) for name in "abc"}
        for name, server in servers.items():
            code = code.replace(f"redis://cache-{name}", server.url)
        assert "redis://cache-" not in code
        for name in dead:
            servers[name].kill()
        guide: dict[str, Any] = {}
        exec(code, guide)
        clients = guide["clients"]
        for client in clients.values():
            stack.callback(client.close)
        assert capsys.readouterr().out == "{'user:7': b'Ada', 'user:8': None}\n1\n"

        router = guide["router"]
        for key in KEYS:
            router.call(key, lambda node, key=key: clients[node].set(key, key))
        assert set(router.avoided()) == set(dead)
        if not is_avoided:
            guide["router"] = type(router)(HashRing(list(clients)), repeatable=True)
        assert guide["get_many"](KEYS) == {key: key.encode() for key in KEYS}
        assert guide["delete_many"](KEYS) == len(KEYS)
        assert not any(clients[name].dbsize() for name in servers if name not in dead)

        for name in servers.keys() - set(dead):
            servers[name].kill()
        with pytest.raises(BatchFailed) as failed:
            guide["get_many"](KEYS)
        assert isinstance(failed.value.__cause__, redis.ConnectionError)
        assert sorted(failed.value.unserved) == sorted(KEYS)

        # The only server that answers is one that the router may still avoid.
        servers["a"].start()
        assert guide["get_many"](KEYS) == dict.fromkeys(KEYS)
