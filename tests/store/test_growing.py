"""A store that began as a list of nodes in code grows, while programs use it."""

from pathlib import Path

import pytest

import holdfast
from holdfast import StoreAdmin
from holdfast.errors import Misuse

pytestmark = pytest.mark.live

VALUES = {f"k{number}": b"%d" % number for number in range(50)}


@pytest.mark.parametrize("cache", [False, True])
def test_an_engine_takes_over_the_list_in_code_and_then_nodes_can_be_added(tmp_path: Path, cache: bool) -> None:
    urls = [f"sqlite:///{tmp_path}/{name}.db" for name in "abcd"]
    numbers = {"replicas": 2, "write": 1, "read": 1} if cache else {}
    wrong = {} if cache else {"replicas": 2, "write": 2, "read": 2}
    with (
        holdfast.connect(f"sqlite:///{tmp_path}/engine.db") as hf,
        holdfast.ShardedStore(urls[:3], name="s", **numbers) as listed,
    ):
        listed.set_many(VALUES)
        with pytest.raises(
            Misuse, match="its original node names, weights, zones, replicas, quorum sizes and partitions"
        ):
            StoreAdmin.create(hf, "s", urls[:3], adopt=True, **wrong)
        with pytest.raises(Misuse, match="there is no store"):
            StoreAdmin(hf, "s").status()
        admin = StoreAdmin.create(hf, "s", urls[:3], adopt=True, **numbers)
        with holdfast.ShardedStore(hf, name="s") as store:
            assert store.get_many(VALUES) == VALUES
            store.set("k1", b"by the engine")
            listed.set("k2", b"by the list")
            assert (listed.get("k1"), store.get("k2")) == (b"by the engine", b"by the list")
            assert "--node" not in admin.map.command("repair")
            admin.apply(admin.plan(add={"d": urls[3]}))
            assert store.get_many(["k1", "k2", "k3"]) == {"k1": b"by the engine", "k2": b"by the list", "k3": b"3"}
            assert len(store.map().nodes) == 4
            assert store.count() == len(VALUES)
            with pytest.raises(Misuse, match=r"is out of date. To load .* use ShardedStore\(holdfast"):
                listed.set("k1", b"late")
            assert store.get("k1") == b"by the engine"
