"""`holdfast store repair` says what it has done."""

import subprocess
import sys
from pathlib import Path

import pytest

from holdfast import ShardedStore
from holdfast.store.transport.node_health import NodeHealth


@pytest.mark.slow
def test_a_repair_that_delivers_hints_does_not_say_that_all_copies_were_equal(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    urls = {name: f"sqlite:///{tmp_path}/{name}.db" for name in "abcd"}
    with ShardedStore(urls, keep=False, within_s=30.0) as store:
        store.set("first", b"")
        monkeypatch.setattr(NodeHealth, "is_away", lambda health, name: name == "d")
        store.set_many({f"user:{number}": b"v" for number in range(20)})
    nodes = [word for name, url in urls.items() for word in ("--node", f"{name}={url}")]
    argv = [sys.executable, "-m", "holdfast", "store", "repair", "store", *nodes]
    said = subprocess.run(argv, check=True, capture_output=True, text=True).stderr
    assert "these nodes had missed writes, and have them now: d" in said
    assert "were equal" not in said
