"""A client that finds that its store has forgotten lets nobody in early, and one that only sees it change does."""

from typing import Any

import pytest

import holdfast
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.model import Turnstile


def connect(store: MemoryStore) -> Any:
    """Return a client that shares only the documents with the other clients of ``store``."""
    own = MemoryStore(waits=False)
    own._documents, own._versions = store._documents, store._versions
    return holdfast.connect(own)


def is_let_in(client: Any) -> bool:
    lease = client.lock("x", ttl_s=300).try_acquire()
    if lease is not None:
        lease.release()
    return lease is not None


def delete_queue(client: Any) -> None:
    link = client._engine.blocking_link()
    assert link.call(client._engine.forget(Turnstile("lock", "x", 1)), 60)
    link.close()


@pytest.mark.parametrize("is_set_up_again", [False, True])
def test_a_store_that_has_lost_all_documents_lets_nobody_in(is_set_up_again: bool) -> None:
    store = MemoryStore()
    with connect(store) as client, connect(store) as newcomer:
        client.ping()
        store._documents.clear()
        if is_set_up_again:
            newcomer.ping()
        assert not is_let_in(client)


def test_a_queue_that_has_gone_back_lets_nobody_in() -> None:
    store = MemoryStore()
    with connect(store) as client:
        assert is_let_in(client)
        backup = dict(store._documents)
        assert is_let_in(client)
        store._documents.update(backup)
        assert not is_let_in(client)
        with connect(store) as newcomer:
            assert not is_let_in(newcomer)


def test_a_held_queue_that_is_missing_from_a_backup_lets_nobody_in() -> None:
    store = MemoryStore()
    with connect(store) as client, connect(store) as holder:
        client.ping()
        backup = dict(store._documents)
        holder.lock("x", ttl_s=300).acquire().detach()
        assert not is_let_in(client)
        store._documents.clear()
        store._documents.update(backup)
        assert not is_let_in(client)


def test_a_second_loss_is_noticed_like_the_first(monkeypatch: pytest.MonkeyPatch) -> None:
    store, losses = MemoryStore(), list[str]()
    with connect(store) as client:
        client.ping()
        monkeypatch.setattr(client._engine.continuity, "lost", lambda why, **_: losses.append(why))
        for name in "ab":
            store._documents.clear()
            client.lock(name).acquire().release()
        assert len(losses) == 2


def test_a_store_that_was_set_up_again_is_noticed_though_its_floor_has_risen() -> None:
    store = MemoryStore()
    with connect(store) as client, connect(store) as newcomer:
        client.ping()
        store._documents.clear()
        assert is_let_in(newcomer)
        delete_queue(newcomer)
        assert not is_let_in(client)


def test_a_queue_that_another_client_has_deleted_is_no_loss() -> None:
    store = MemoryStore()
    with connect(store) as client, connect(store) as other:
        with other.lock("x", ttl_s=300):
            assert not is_let_in(client)
        delete_queue(other)
        assert is_let_in(client)


@pytest.mark.parametrize(("recovery_s", "is_young"), [(600.0, True), (1e-6, False)])
def test_with_recovery_s_a_new_client_waits_on_a_young_store(recovery_s: float, is_young: bool) -> None:
    store = MemoryStore()
    with connect(store) as first, connect(store) as second:
        first.ping()
        second._engine.continuity.recovery_s = recovery_s
        assert is_let_in(second) is not is_young


@pytest.mark.parametrize("is_exact", [True, False])
def test_a_restore_binds_others_only_if_they_can_date_it(is_exact: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if not is_exact:
        monkeypatch.setattr(MemoryStore, "time", lambda self, timeout_s: None)
    store = MemoryStore()
    reports: list[bool] = []
    with connect(store) as client:
        assert is_let_in(client)
        backup = dict(store._documents)
        assert is_let_in(client)
        store._documents.update(backup)
        monkeypatch.setattr(client._engine.continuity, "lost", lambda why, binds: reports.append(binds))
        is_let_in(client)
    assert set(reports) == {is_exact}
