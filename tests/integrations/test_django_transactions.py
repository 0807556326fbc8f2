"""`lock_until_commit` holds a lock until the transaction around it has ended."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pytest
from django.db import connection, transaction
from django.http import HttpResponse
from django.test import Client, override_settings
from django.urls import path

import holdfast
from holdfast.integrations.django import lock_until_commit
from holdfast.lab.servers import eventually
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


def test_the_transaction_of_a_test_case_does_not_count(taken: Any) -> None:
    around = transaction.atomic()
    around._from_testcase = True
    with around:
        with lock_until_commit("invoice:1"):
            pass
        assert taken() == []
        with transaction.atomic(), lock_until_commit("invoice:1"):
            pass
        with lock_until_commit("invoice:1", timeout_s=0):
            pass  # the test goes on as the next request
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
