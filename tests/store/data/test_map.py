"""The map of a store: which nodes keep a key, before, during and after a change of nodes."""

import uuid
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast.errors import Misuse
from holdfast.placement import Rendezvous
from holdfast.store.data.map import Server, StoreMap, path_in, servers_of

FIVE = [f"redis://h{number}" for number in range(5)]
ZONED = {f"n{number}": Server(f"redis://h{number}", zone=f"zone-{number % 3}") for number in range(6)}


def more(map: StoreMap, **servers: Server) -> StoreMap:
    return map.begun({**map.nodes, **servers})


def test_every_partition_has_its_copies_on_as_many_nodes_in_different_zones() -> None:
    map = StoreMap.static(ZONED)
    for partition in range(map.partitions):
        (kept,) = map.sets(partition)
        assert len(set(kept)) == 3
        assert {ZONED[name].zone for name in kept} == {"zone-0", "zone-1", "zone-2"}
        assert sorted([*kept, *map.spares(partition)]) == sorted(ZONED)


def test_a_key_falls_into_one_partition_however_it_is_written() -> None:
    map = StoreMap.static(FIVE)
    assert map.partition("7") == map.partition(b"7") == map.partition(7)
    assert len({map.partition(f"key-{number}") for number in range(20_000)}) == map.partitions


def test_two_lists_of_the_same_nodes_are_one_store_and_any_other_list_is_another() -> None:
    same = StoreMap.static(reversed(FIVE))
    assert same.origin == StoreMap.static(FIVE).origin
    others = [
        StoreMap.static(FIVE, name="other"),
        StoreMap.static(FIVE[:4]),
        StoreMap.static(FIVE, read=3),
        StoreMap.static(FIVE, write=3),
        StoreMap.static(FIVE, partitions=512),
        StoreMap.static({"h0:6379": Server(FIVE[0], weight=2)} | servers_of(FIVE[1:])),
        StoreMap.static(
            servers_of(FIVE[:3]) | {f"h{number}:6379": Server(FIVE[number], zone="z") for number in (3, 4)}
        ),
    ]
    assert len({map.store for map in (same, *others)}) == 1 + len(others)


def test_while_a_node_joins_only_partitions_that_it_takes_have_two_sets() -> None:
    before = StoreMap.static(FIVE)
    moving = more(before, new=Server("redis://h9"))
    assert moving.moving
    assert moving.origin == (before.store, 2)
    twice = 0
    for partition in range(moving.partitions):
        sets = moving.sets(partition)
        assert sets[0] == before.sets(partition)[0] or set(sets[0]) == set(before.sets(partition)[0])
        if len(sets) == 2:
            twice += 1
            assert set(sets[1]) - set(sets[0]) == {"new"}
        assert not {name for names in sets for name in names} & set(moving.spares(partition))
    assert 0.4 < twice / moving.partitions < 0.6  # half of them want one of their three on the sixth node


def test_a_partition_that_is_done_stands_on_the_new_set_only_and_after_the_change_all_do() -> None:
    before = StoreMap.static(FIVE)
    moving = more(before, new=Server("redis://h9"))
    two = [partition for partition in range(moving.partitions) if len(moving.sets(partition)) == 2]
    some = moving.with_done(two[:10])
    for partition in two[:10]:
        assert some.sets(partition) == moving.sets(partition)[1:]
    assert len(some.sets(two[10])) == 2
    after = some.finished()
    assert not after.moving
    assert not after.done
    assert after.epoch == before.epoch + 2
    assert set(after.nodes) == {*before.nodes, "new"}
    assert all(after.sets(partition) == moving.sets(partition)[-1:] for partition in two)


def test_one_change_at_a_time() -> None:
    moving = more(StoreMap.static(FIVE), new=Server("redis://h9"))
    with pytest.raises(Misuse, match="being changed already"):
        moving.begun(moving.nodes)


@pytest.mark.parametrize(
    ("write", "read", "strict"), [(2, 2, True), (3, 1, True), (1, 3, False), (1, 1, False), (2, 1, False)]
)
def test_a_map_is_strict_where_any_two_quorums_meet(write: int, read: int, strict: bool) -> None:
    assert StoreMap.static(FIVE, write=write, read=read).strict is strict


def test_what_was_stored_is_read_back() -> None:
    before = StoreMap.static(ZONED)
    for map in (before, more(before, new=Server("redis://h9", 2.5)).with_done([0, 5, 1023])):
        assert StoreMap.from_bytes(map.to_bytes()) == map


@pytest.mark.parametrize(
    ("nodes", "options", "told"),
    [
        (FIVE[:2], {}, "3 replicas need at least 3 nodes"),
        ([], {}, "3 replicas need at least 3 nodes that keep data, but the store has only 0$"),
        (FIVE[0], {}, "a list of URLs"),
        (FIVE, {"write": 4}, "write must be a whole number from 1 to 3"),
        (FIVE, {"read": 0}, "read must be a whole number from 1 to 3"),
        (FIVE, {"replicas": 0}, "replicas must be"),
        (FIVE, {"replicas": True}, "replicas must be"),
        (FIVE, {"partitions": 70_000}, "partitions must be"),
        (FIVE, {"name": ""}, "store's name"),
        ([*FIVE, "redis://h0:6379/1"], {}, "h0:6379 is listed twice"),
        (["http://h"], {"replicas": 1, "write": 1, "read": 1}, "one server, beginning with one of redis://"),
        (["redis://h:port"], {"replicas": 1, "write": 1, "read": 1}, "is not a valid URL"),
        ({"a": "redis://h", "b": "redis://h:6379", "c": "redis://g"}, {}, "'a' and 'b' are one server"),
        ({"a": Server("redis://h", weight=-1), "b": "redis://g", "c": "redis://f"}, {}, "weight of node 'a'"),
        ({"a": 1, "b": "redis://g", "c": "redis://f"}, {}, "URL must be text, not int"),
    ],
)
def test_bad_settings_of_a_map_are_refused_with_the_reason(nodes: Any, options: Any, told: str) -> None:
    with pytest.raises(Misuse, match=told):
        StoreMap.static(nodes, **options)


def test_a_password_is_not_shown_in_an_error() -> None:
    with pytest.raises(Misuse) as refused:
        StoreMap.static(["http://user:geheim@h", *FIVE])
    assert "geheim" not in str(refused.value)


@pytest.mark.parametrize("value", [b"", b"{}", b"[1]", b'{"layout": 1, "nodes": 5}', b"\xff"])
def test_data_that_is_no_map_is_refused(value: bytes) -> None:
    with pytest.raises(Misuse):
        StoreMap.from_bytes(value)


def test_the_map_of_a_newer_release_is_refused() -> None:
    value = StoreMap.static(FIVE).to_bytes().replace(b'"layout": 1', b'"layout": 2')
    with pytest.raises(Misuse, match="by a newer release"):
        StoreMap.from_bytes(value)


def test_the_command_for_a_list_of_nodes_has_its_numbers() -> None:
    """Without them, the nodes would belong to another store."""
    urls = ["redis://a", "redis://b", "redis://c"]
    assert StoreMap.static(urls, name="s").command("status") == "holdfast store status s --node URL …"
    cache = StoreMap.static(urls, name="c", replicas=2, write=1, read=1)
    assert cache.command("wait") == "holdfast store wait c --node URL … --replicas 2 --write 1 --read 1"


def test_other_urls_leave_a_list_the_same_store() -> None:
    listed = StoreMap.static(["redis://a", "redis://b", "redis://c"])
    moved = listed.with_urls({"c:6379": "redis://:secret@d"})
    assert moved == StoreMap.static({"a:6379": "redis://a", "b:6379": "redis://b", "c:6379": "redis://:secret@d"})
    assert (moved.store, moved.epoch) == (listed.store, listed.epoch)
    with pytest.raises(Misuse, match="there is no node 'd:6379'"):
        listed.with_urls({"d:6379": "redis://d"})
    with pytest.raises(Misuse, match="are one server"):
        listed.with_urls({"c:6379": "redis://a"})


def test_the_maps_of_a_change_rank_each_list_of_nodes_only_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """A client gets a new map at each step of the change, and its requests would wait while it ranks again."""
    ranked: list[object] = []
    rank = Rendezvous.iterate_nodes
    monkeypatch.setattr(Rendezvous, "iterate_nodes", lambda self, key: ranked.append(key) or rank(self, key))  # type: ignore[func-returns-value]
    names = [f"redis://{uuid.uuid4().hex}" for _ in range(5)]
    before = StoreMap.static(names[:4])
    moving = before.begun(StoreMap.static(names).nodes)
    for map in (before, moving, moving.with_done([7]), moving.finished()):
        StoreMap.from_bytes(map.to_bytes()).sets(7)
    assert ranked == [7, 7]


@pytest.mark.parametrize("url", ["sqlite:///D:/data/a.db", "sqlite://D:/data/a.db"])
def test_the_path_of_a_node_on_windows_has_its_drive(url, monkeypatch):
    monkeypatch.setattr("holdfast.store.data.map.sys", SimpleNamespace(platform="win32"))
    assert path_in(url) == "D:/data/a.db"
