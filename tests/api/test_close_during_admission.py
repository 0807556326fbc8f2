"""A lease that is granted while its client closes starts no work, and is free at once."""

import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from holdfast import Misuse, sync
from holdfast._clients.last_release import Closing
from holdfast.core import batches
from holdfast.core.election import Candidacy
from holdfast.core.locks import queueing
from holdfast.engines.memory import MemoryEngine
from tests.support.waiting import eventually

WAIT_S = 30


class LateGrant:
    """Delays the end of a wait until a closing client has waited for its holders, and that client until the outcome."""

    def __init__(self, patch: pytest.MonkeyPatch, owner: object, last_wait: str) -> None:
        self.is_granted = threading.Event()
        self.has_outcome = threading.Event()
        self.has_closed = threading.Event()
        self.has_worked = False
        has_waited = threading.Event()
        wait = getattr(owner, last_wait)
        release_unused = Closing.release_unused

        async def return_late(*arguments, **options):
            result = await wait(*arguments, **options)
            self.is_granted.set()
            assert has_waited.wait(WAIT_S)
            return result

        def let_the_grant_arrive(closing):
            release_unused(closing)
            has_waited.set()
            assert self.has_outcome.wait(WAIT_S)

        patch.setattr(owner, last_wait, return_late)
        patch.setattr(Closing, "release_unused", let_the_grant_arrive)

    def work(self, lease: object) -> None:
        self.has_worked = True
        self.has_outcome.set()
        assert self.has_closed.wait(WAIT_S)


def test_a_candidate_that_is_elected_while_its_client_closes_starts_no_job(monkeypatch: pytest.MonkeyPatch) -> None:
    engine = MemoryEngine()
    with ThreadPoolExecutor(1) as pool:
        with monkeypatch.context() as patch, sync.Client(engine) as hf:
            grant = LateGrant(patch, Candidacy, "_announce")
            call = pool.submit(hf.election("e", ttl_s=600.0).run, grant.work)
            call.add_done_callback(lambda _: grant.has_outcome.set())
            assert grant.is_granted.wait(WAIT_S)
        grant.has_closed.set()

    with sync.Client(engine) as other:
        assert other.election("e").leader() is None
    assert not grant.has_worked
    assert isinstance(call.exception(), Misuse)


@pytest.mark.parametrize("kind", ["plain", "sticky", "set"])
def test_a_waiter_that_is_admitted_while_its_client_closes_gets_no_lease(
    monkeypatch: pytest.MonkeyPatch, kind: str
) -> None:
    engine = MemoryEngine()

    def use(hf: sync.Client) -> None:
        lock = hf.locks(["x"], ttl_s=600.0) if kind == "set" else hf.lock("x", ttl_s=600.0, sticky=kind == "sticky")
        with lock as lease:
            grant.work(lease)

    with sync.Client(engine) as other, ThreadPoolExecutor(1) as pool:
        with monkeypatch.context() as patch, sync.Client(engine) as hf:
            grant = LateGrant(patch, queueing, "_wait_for_admission")
            with other.lock("x"):
                call = pool.submit(use, hf)
                call.add_done_callback(lambda _: grant.has_outcome.set())
                eventually(lambda: hf.session.waiters.lines)
            assert grant.is_granted.wait(WAIT_S)
        grant.has_closed.set()

        assert not other.lock("x").holders()
        assert not grant.has_worked
        assert isinstance(call.exception(), Misuse)


def test_a_set_of_free_locks_that_is_granted_while_its_client_closes_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    engine = MemoryEngine()

    def use(hf: sync.Client) -> None:
        with hf.locks(["x", "y"], ttl_s=600.0) as leases:
            grant.work(leases)

    with sync.Client(engine) as other, ThreadPoolExecutor(1) as pool:
        with monkeypatch.context() as patch, sync.Client(engine) as hf:
            grant = LateGrant(patch, batches, "enter_many")
            call = pool.submit(use, hf)
            call.add_done_callback(lambda _: grant.has_outcome.set())
            assert grant.is_granted.wait(WAIT_S)
        grant.has_closed.set()

        assert not other.lock("x").holders()
        assert not other.lock("y").holders()
        assert isinstance(call.exception(), Misuse)
