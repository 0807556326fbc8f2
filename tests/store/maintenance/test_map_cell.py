"""The map of a store in a cell: one process changes it at a time, and all clients see the change."""

import uuid
from collections.abc import Iterator

import pytest

import holdfast
from holdfast._runtime.threads import drive
from holdfast.errors import AcquireTimeout, LeaseLost, Misuse, StaleToken
from holdfast.store.data.map import Server, StoreMap
from holdfast.store.maintenance import map_cell as books
from holdfast.store.maintenance.map_cell import ChangeProgress, MapCell
from holdfast.sync.eviction import evict, find_claims

MAP = StoreMap("s", "of-a-cell", {name: Server(f"redis://{name}") for name in "abcd"}, partitions=8)
LATER = MAP.begun({name: Server(f"redis://{name}") for name in "abcde"})


@pytest.fixture
def client() -> Iterator[holdfast.sync.Client]:
    with holdfast.connect(f"memory://{uuid.uuid4().hex}") as client:
        yield client


def opened(client: holdfast.sync.Client, timeout_s: float | None = 0.0) -> MapCell:
    return drive(MapCell.open(client.session, "s", timeout_s))


def test_what_was_written_is_read_back_with_its_progress(client: holdfast.sync.Client) -> None:
    book = opened(client)
    assert not book.founded
    drive(book.write(MAP))
    assert drive(books.progress(client.session, "s")) is None
    drive(book.write(LATER, ChangeProgress(1, 8, 5, 70, 1.5, 2.5)))
    drive(book.close())
    assert drive(books.load(client.session, "s")) == LATER
    assert drive(books.progress(client.session, "s")) == ChangeProgress(1, 8, 5, 70, 1.5, 2.5)
    again = opened(client)
    assert again.map == LATER
    drive(again.close())


def test_only_one_process_changes_the_map_at_a_time(client: holdfast.sync.Client) -> None:
    book = opened(client)
    with pytest.raises(AcquireTimeout, match="another process is changing the store 's'"):
        opened(client)
    drive(book.close())
    drive(opened(client).close())


def test_a_mover_that_was_paused_past_its_lease_writes_nothing(client: holdfast.sync.Client) -> None:
    paused = opened(client)
    drive(paused.write(MAP))
    assert list(evict(client, find_claims(client, "store", "s")))
    other = opened(client, 10.0)
    drive(other.write(LATER))
    with pytest.raises((StaleToken, LeaseLost)):
        drive(paused.write(LATER.finished()))
    assert drive(books.load(client.session, "s")) == LATER
    drive(other.close())


def test_a_watcher_sees_a_change_of_the_map(client: holdfast.sync.Client) -> None:
    book = opened(client)
    drive(book.write(MAP))
    watch = books.watch(client.session, "s")
    assert drive(watch.next_change()) == (MAP,)
    drive(book.write(LATER))
    drive(book.close())
    assert drive(watch.next_change()) == (LATER,)
    drive(watch.stop())


def test_where_nobody_founded_a_store_that_is_told(client: holdfast.sync.Client) -> None:
    with pytest.raises(Misuse, match="there is no store 's' on this engine"):
        drive(books.load(client.session, "s"))
    book = opened(client)
    with pytest.raises(Misuse, match="holdfast store create"):
        _ = book.map
    drive(book.close())
