"""The locks of Django's `hf`, and `lock_until_commit`, are held until the transaction around them has ended."""

import contextvars
import pickle
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any
from unittest import mock

import pytest
from celery import Celery
from django.db import connection, connections, transaction
from django.db.migrations.recorder import MigrationRecorder
from django.http import HttpResponse
from django.test import Client, override_settings
from django.urls import path

import holdfast
from holdfast._clients import until_commit
from holdfast.integrations import django as ours
from holdfast.integrations.celery import locked
from holdfast.integrations.django import lock_until_commit
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.core.test_time_limits import TimeLimit, slow_operand
from tests.support.django_live import clients

pytestmark = pytest.mark.live

NAMES = ("invoice:1", "invoice:2")


@pytest.fixture(autouse=True)
def taken() -> Iterator[Any]:
    """Return a function that tells which locks another client finds taken."""
    with clients({"URL": "memory://transactions"}), holdfast.connect("memory://transactions") as client:

        def find() -> list[str]:
            found = []
            for name in NAMES:
                lease = client.lock(name).try_acquire()
                if lease is None:
                    found.append(name)
                else:
                    lease.release()
            return found

        yield find


class Failed(Exception):
    """Rolls a transaction back."""


@contextmanager
def rolled_back(using: str = "default") -> Iterator[None]:
    """Run a block in a transaction or savepoint, and roll it back."""
    with suppress(Failed), transaction.atomic(using):
        yield
        raise Failed


def test_a_lock_lasts_until_the_commit(taken: Any) -> None:
    seen = []
    with transaction.atomic():
        transaction.on_commit(lambda: seen.append(taken()))
        with lock_until_commit("invoice:1") as lease:
            assert lease.is_held
            # For example, this starts a task that acquires the same lock.
            transaction.on_commit(lambda: seen.append(taken()))
        assert taken() == ["invoice:1"]
        assert seen == []
    assert seen == [[], []]
    assert taken() == []


def test_a_lock_ends_with_the_commit_though_a_function_for_on_commit_fails(taken: Any) -> None:
    def send_task() -> None:
        raise Failed

    # The traceback keeps the functions that Django has not called, as a page or a report of the error does.
    with pytest.raises(Failed) as failed, transaction.atomic():  # noqa: PT012
        transaction.on_commit(send_task)
        with lock_until_commit("invoice:1"), lock_until_commit("invoice:2"), lock_until_commit("invoice:1"):
            pass
    assert failed.tb is not None
    assert taken() == []


def test_a_lock_lasts_until_the_rollback(taken: Any) -> None:
    with rolled_back():
        with lock_until_commit("invoice:1"):
            pass
        assert taken() == ["invoice:1"]
    assert taken() == []


def test_without_a_transaction_a_lock_ends_with_its_block(taken: Any) -> None:
    with lock_until_commit("invoice:1"), transaction.atomic():
        assert taken() == ["invoice:1"]
    assert taken() == []
    with pytest.raises(Failed), lock_until_commit("invoice:1"):
        raise Failed
    assert taken() == []


def test_a_rolled_back_savepoint_ends_its_locks_and_no_others(taken: Any) -> None:
    with transaction.atomic():
        with lock_until_commit("invoice:1"), lock_until_commit("invoice:1"):
            pass
        with rolled_back():
            with lock_until_commit("invoice:1"), lock_until_commit("invoice:2"):
                pass
            assert taken() == ["invoice:1", "invoice:2"]
        assert taken() == ["invoice:1"]
        with transaction.atomic(), lock_until_commit("invoice:2"):
            pass
        assert taken() == ["invoice:1", "invoice:2"]
    assert taken() == []


def test_with_two_databases_a_lock_lasts_until_both_transactions_have_ended(taken: Any) -> None:
    with transaction.atomic():
        with rolled_back("other"), lock_until_commit("invoice:1"):
            pass
        assert taken() == ["invoice:1"]
    assert taken() == []


def test_a_closed_connection_ends_a_lock(taken: Any) -> None:
    with rolled_back():
        with lock_until_commit("invoice:1"):
            pass
        connection.run_on_commit = []  # what close() does, which a database in memory ignores
        assert taken() == []


def test_inside_a_test_case_a_lock_ends_with_its_block(taken: Any) -> None:
    around = transaction.atomic()
    around._from_testcase = True
    with around:
        with lock_until_commit("invoice:1"):
            pass
        assert taken() == []
        with transaction.atomic(), lock_until_commit("invoice:1"):
            pass
        assert taken() == []
        assert connection.run_on_commit == []  # tests may count the callbacks
    assert taken() == []


def test_a_lost_lease_rolls_the_transaction_back(taken: Any) -> None:
    committed: list[int] = []

    @transaction.atomic
    def charge() -> None:
        transaction.on_commit(lambda: committed.append(1))
        with lock_until_commit("invoice:1", renew=False, ttl_s=0.1) as lease:
            assert lease.wait_lost(60)

    with pytest.raises(holdfast.LeaseLost):
        charge()
    assert committed == []
    eventually(lambda: taken() == [])


def test_a_view_with_atomic_requests_is_locked_until_the_commit(taken: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[Any] = []

    def note_before_commit(view: Any) -> Any:
        def noted(request: Any, number: int) -> HttpResponse:
            response: HttpResponse = view(request, number)
            seen.append(taken())
            return response

        return noted

    @note_before_commit
    @lock_until_commit("invoice:{number}", on_busy="skip")
    def charge(request: Any, number: int) -> HttpResponse:
        if request.GET:
            raise Failed
        return HttpResponse(f"charged {number}")

    class Urls:
        urlpatterns = (path("charge/<int:number>", charge),)

    monkeypatch.setitem(connection.settings_dict, "ATOMIC_REQUESTS", True)
    with override_settings(ROOT_URLCONF=Urls):
        for number in (1, 2):
            assert Client().get(f"/charge/{number}").content == b"charged %d" % number
        assert seen == [["invoice:1"], ["invoice:2"]]
        assert Client(raise_request_exception=False).get("/charge/1?fail=1").status_code == 500
    assert len(seen) == 2
    assert taken() == []


def test_a_transaction_enters_its_lock_again_after_the_function_that_took_it_has_returned(taken: Any) -> None:
    lock = lock_until_commit("invoice:1", timeout_s=0)

    def charge() -> None:
        with lock:
            pass

    for first in (charge, lock(lambda: None)):
        with transaction.atomic():
            first()
            with lock:
                assert taken() == ["invoice:1"]
        assert taken() == []


def test_a_time_limit_at_the_end_of_the_block_frees_the_lock_with_the_rollback(taken: Any) -> None:
    slow = slow_operand()
    with pytest.raises(TimeLimit), transaction.atomic(), lock_until_commit("invoice:1"):
        _ = -slow
    assert taken() == []


@pytest.fixture
def hf() -> Any:
    return ours.hf


@pytest.fixture
def other() -> Iterator[Any]:
    with holdfast.connect("memory://transactions") as client:
        yield client


def is_free(lock: Any) -> bool:
    lease = lock.try_acquire()
    if lease is not None:
        lease.release()
    return lease is not None


def run_block(manager: Any) -> Any:
    with manager as lease:
        if connection.in_atomic_block:
            connection.cursor().execute("SELECT 1")
        return lease


EXCLUSIVE: dict[str, Callable[..., Any]] = {
    "lock": lambda hf, **options: hf.lock("x", **options),
    "reentrant": lambda hf, **options: hf.lock("x", reentrant=True, **options),
    "sticky": lambda hf, **options: hf.lock("x", sticky=True, **options),
    "set": lambda hf, **options: hf.locks(["x", "y"], **options),
    "write": lambda hf, **options: hf.rwlock("x", **options).write(),
}


def is_released(kind: str, other: Any) -> bool:
    """Return whether another client gets the lock. A sticky one is given up only when it is wanted."""
    with suppress(holdfast.AcquireTimeout):
        EXCLUSIVE[kind](other, timeout_s=60 if kind == "sticky" else 0).acquire().release()
        return True
    return False


@pytest.mark.parametrize("kind", EXCLUSIVE)
@pytest.mark.parametrize("ending", [transaction.atomic, rolled_back])
@pytest.mark.parametrize("of_lease", [False, True])
def test_a_block_of_hf_leaves_its_lock_to_the_transaction(
    hf: Any, other: Any, kind: str, ending: Any, of_lease: bool
) -> None:
    lock = EXCLUSIVE[kind](hf, timeout_s=0)
    with ending():
        for _ in range(3):
            lease = run_block(lock.acquire() if of_lease else lock)
            lease.ensure_held()
            with pytest.raises(holdfast.AcquireTimeout):
                EXCLUSIVE[kind](other).acquire(timeout_s=0.02)
    assert is_released(kind, other)


def test_a_release_undoes_its_own_acquire_and_not_the_block_of_the_transaction(hf: Any, taken: Any) -> None:
    lock = hf.lock("invoice:1", reentrant=True)
    with transaction.atomic():
        lock.acquire()
        run_block(lock)
        lock.release()
        lock.acquire()
        lock.release()
        assert taken() == ["invoice:1"]
    assert taken() == []


def test_read_locks_semaphores_and_pairs_end_with_their_block(hf: Any, other: Any) -> None:
    with transaction.atomic():
        run_block(hf.rwlock("x").read())
        run_block(hf.semaphore("x", 1))
        run_block(holdfast.sync.Both(threading.Lock(), hf.lock("x")))
        assert is_free(other.rwlock("x").write())
        assert is_free(other.semaphore("x", 1))
        assert is_free(other.lock("x"))


def test_a_transaction_reads_under_the_write_lock_that_it_keeps(hf: Any, other: Any) -> None:
    rwlock = hf.rwlock("x", timeout_s=0)
    with transaction.atomic():
        run_block(rwlock.write())
        with rwlock.read(), rwlock.read():
            run_block(rwlock.write())
        assert not is_free(other.rwlock("x").read())
    assert is_free(other.rwlock("x").write())


def test_a_set_takes_only_the_locks_that_its_transaction_lacks(hf: Any, taken: Any) -> None:
    with transaction.atomic():
        token = run_block(hf.lock("invoice:2")).token
        with rolled_back():
            leases = run_block(hf.locks(NAMES))
            assert [*leases] == [*NAMES]
            assert leases["invoice:2"].token == token
            run_block(hf.lock("invoice:1"))
        assert taken() == ["invoice:2"]
    assert taken() == []


def test_a_set_that_fails_leaves_the_kept_lock_as_it_was(hf: Any, other: Any, taken: Any) -> None:
    with transaction.atomic(), other.lock("invoice:1"):
        run_block(hf.lock("invoice:2"))
        assert hf.locks(NAMES).try_acquire() is None
        assert taken() == [*NAMES]
    assert taken() == []


def test_a_set_that_outlasts_the_transaction_releases_a_borrowed_sticky_lock(hf: Any, other: Any) -> None:
    with transaction.atomic():
        run_block(hf.lock("x", sticky=True))
        leases = hf.locks(["x", "y"]).acquire()
    leases.release()
    assert is_released("sticky", other)


def test_a_kept_lock_is_lent_to_every_context_of_its_thread_and_to_no_other_thread(hf: Any) -> None:
    lock = hf.lock("x", timeout_s=0)
    found: list[bool] = []
    with transaction.atomic():
        contextvars.Context().run(run_block, lock)
        run_block(lock)
        thread = threading.Thread(target=contextvars.copy_context().run, args=[lambda: found.append(is_free(lock))])
        thread.start()
        thread.join()
    assert found == [False]


def test_a_mutex_still_refuses_a_block_inside_its_own_block(hf: Any) -> None:
    with transaction.atomic():
        for _ in range(2):
            with hf.lock("x"), pytest.raises(holdfast.Misuse, match="would wait for itself"):
                run_block(hf.lock("x"))


def test_a_loop_over_one_lock_piles_nothing_up(hf: Any) -> None:
    with transaction.atomic():
        for _ in range(20):
            run_block(hf.locks(["x"]))
            run_block(hf.lock("x").acquire())
            lease = run_block(hf.lock("x"))
        assert len(lease._shares) == len(hf._held_leases.acquisitions("1 lock:x")) == 1
    assert not hf._held_leases.by_key


def test_once_and_a_block_of_the_same_name_share_the_transactions_lock(hf: Any, taken: Any) -> None:
    runs: list[str] = []
    for _ in range(2):
        with transaction.atomic():
            run_block(hf.lock("invoice:1"))
            for name in NAMES * 2:
                hf.once(name, same_arguments=False, transaction=True).call(runs.append, name)
                run_block(hf.lock(name))
            assert taken() == [*NAMES]
        assert taken() == []
    assert runs == [*NAMES]


def test_a_periodic_job_is_not_skipped_for_its_own_transactions_lock(hf: Any) -> None:
    with transaction.atomic():
        run_block(hf.lock("report"))
        assert hf.once_per("report", 3600, timeout_s=0).call(lambda: "ran") == "ran"


@pytest.mark.parametrize("kind", [*EXCLUSIVE, "read"])
def test_a_wait_in_a_transaction_ends_and_names_the_deadlock(
    hf: Any, other: Any, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(until_commit, "DEADLOCK_S", 0.05)
    lock = hf.rwlock("x").read() if kind == "read" else EXCLUSIVE[kind](hf)
    with other.lock("x"), other.rwlock("x").write():
        for wait in (lock.acquire, lambda: run_block(lock)):
            with pytest.raises(holdfast.AcquireTimeout, match="may be a deadlock"), transaction.atomic():
                wait()
        with pytest.raises(holdfast.AcquireTimeout) as outside:
            lock.acquire(timeout_s=0.01)
    assert "deadlock" not in str(outside.value)


def test_a_bounded_lock_lasts_until_the_commit_and_its_refusal_names_no_deadlock(hf: Any, other: Any) -> None:
    lock = hf.lock("x", max_waiters=1)
    with transaction.atomic():
        run_block(lock)
        assert other.lock("x").try_acquire() is None
    waiter = threading.Thread(target=run_block, args=[lock])
    with other.lock("x"):
        waiter.start()
        eventually(lock.waiters)
        with pytest.raises(holdfast.TooManyWaiters) as refused, transaction.atomic():
            run_block(lock)
    waiter.join()
    assert "deadlock" not in str(refused.value)


def test_the_default_timeout_does_not_prolong_an_outage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.core.patience.PATIENCE_S", 0.5)
    monkeypatch.setattr(until_commit, "DEADLOCK_S", 86_400.0)
    with RedisServer(tmp_path) as server, clients({"URL": server.url}) as hf, hf:
        eventually(lambda: is_free(hf.lock("x")))
        server.kill()
        with pytest.raises(holdfast.Unavailable), transaction.atomic():
            run_block(hf.lock("x"))


def test_a_lease_that_is_lost_after_its_block_is_logged_at_the_commit(
    hf: Any, caplog: pytest.LogCaptureFixture
) -> None:
    with transaction.atomic():
        lease = run_block(hf.lock("x", ttl_s=1))
        hf.evict("x")
        assert lease.wait_lost(60)
        assert run_block(hf.lock("x")).token > lease.token
    assert caplog.text.count("may have been lost before the end of the database transaction") == 1


def test_a_lock_ends_with_its_block_if_the_connection_was_closed_in_it(
    hf: Any, taken: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    with transaction.atomic(), monkeypatch.context() as patch:
        with hf.lock("invoice:1"):
            connection.cursor().execute("SELECT 1")
            patch.setattr(connections["default"], "closed_in_transaction", True)  # SQLite in memory ignores close()
        assert taken() == []


@pytest.mark.parametrize("on_busy", ["retry", "skip", "wait"])
def test_a_celery_task_in_a_transaction_leaves_its_lock_to_it(hf: Any, taken: Any, on_busy: Any) -> None:
    task = locked(hf, "invoice:1", on_busy=on_busy)(lambda: connection.cursor().execute("SELECT 1") and "ran")
    with transaction.atomic():
        assert [task(), task()] == ["ran", "ran"]
        assert taken() == ["invoice:1"]
    assert taken() == []


def test_an_eager_task_in_a_transaction_does_not_wait_for_ever(
    hf: Any, other: Any, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(until_commit, "DEADLOCK_S", 0.05)

    @Celery(set_as_current=False).task(shared=False)
    @locked(hf, "x")
    def charge() -> None:
        pass

    with other.lock("x"), pytest.raises(holdfast.AcquireTimeout, match="deadlock"), transaction.atomic():
        charge.apply(throw=True)


def test_a_pickled_hf_and_its_locks_still_follow_transactions(tmp_path: Path) -> None:
    url = f"sqlite:///{tmp_path}/locks.db"
    with clients({"URL": url}) as hf, hf, holdfast.connect(url) as other:
        copy, lock = pickle.loads(pickle.dumps((hf, hf.lock("y"))))
        with copy, transaction.atomic():
            run_block(pickle.loads(pickle.dumps(copy)).lock("x"))
            run_block(lock)
            assert not is_free(other.lock("x"))
            assert not is_free(other.lock("y"))


@pytest.mark.parametrize("choice", [{}, {"same_arguments": True}])
def test_once_does_not_take_a_row_for_a_session(hf: Any, choice: Any) -> None:
    user = MigrationRecorder.Migration(id=1)  # a model that needs no installed application
    with pytest.raises(holdfast.Misuse, match="same_arguments"):
        hf.once("pay:{key}", **choice)(lambda key, user: "receipt")("k", user)


@pytest.mark.parametrize(("method", "name"), [("lock", "a"), ("locks", ["a", "b"]), ("rwlock", "a")])
def test_a_patch_of_the_clients_class_reaches_hf(method: str, name: Any) -> None:
    from holdfast.integrations.django import hf

    with mock.patch.object(holdfast.Client, method) as patched:
        assert getattr(hf, method)(name, timeout_s=5) is patched.return_value
    patched.assert_called_once_with(name, timeout_s=5)


@pytest.mark.parametrize("side", ["read", "write"])
def test_a_patch_of_a_read_write_locks_class_reaches_hf(side: str) -> None:
    from holdfast.integrations.django import hf

    with mock.patch.object(holdfast.RWLock, side) as patched:
        assert getattr(hf.rwlock("a"), side)() is patched.return_value
