"""A `DistributedLock` lasts for its timeout, whatever becomes of its object and its client. Time is simulated."""

import gc
import weakref
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from holdfast import DistributedLock, Misuse, Unavailable, compat
from holdfast.testing import Clock, FakeClient, ScriptedEngine
from holdfast.testing.threads import FakeThreads

URL = "memory://lifetimes"
USUAL_SESSION_S = 15
LONGEST_SESSION_S = 25
YEAR_S = 365 * 86_400


class SessionEngine(ScriptedEngine):
    """Like ZooKeeper, this engine lets no claim of a living client expire, and refuses long sessions."""

    capabilities = replace(ScriptedEngine.capabilities, ttl_s=USUAL_SESSION_S)

    def __init__(self, clock):
        super().__init__(clock)
        self.sessions_asked_s = []

    def enter(self, turnstile, claim, nowait):
        self.sessions_asked_s.append(claim.ttl_s)
        if claim.ttl_s > LONGEST_SESSION_S:
            raise Misuse("the server grants no such session")
        return super().enter(turnstile, claim._replace(ttl_s=YEAR_S), nowait)


class Server:
    """The engine behind every URL, and a rival in another process."""

    def __init__(self, engine_type):
        self.clock = Clock()
        self.engine = engine_type(self.clock.now)
        self.rival = FakeClient(self.engine, self.clock, None, ())
        self.clients = weakref.WeakSet()

    def new_session(self, client):
        self.clients.add(client)
        return client._session_on(FakeThreads(self.engine, self.clock))

    def is_taken(self):
        return bool(self.rival.lock("x").holders())

    def close(self):
        for client in [*self.clients, self.rival]:
            client.close()


@pytest.fixture(params=[ScriptedEngine, SessionEngine], ids=["expiry", "sessions"])
def server(request, monkeypatch):
    server = Server(request.param)
    monkeypatch.setattr(compat, "resolve", lambda *_: server.engine)
    monkeypatch.setattr(compat._SharedClient, "_new_session", lambda client: server.new_session(client))  # noqa: PLW0108
    monkeypatch.setattr(compat, "_clients", weakref.WeakValueDictionary())
    monkeypatch.setattr(compat, "_holding", {})
    monkeypatch.setattr(compat, "_latest", None)
    yield server
    server.close()


with_expiry = pytest.mark.parametrize("server", [ScriptedEngine], ids=["expiry"], indirect=True)
with_sessions = pytest.mark.parametrize("server", [SessionEngine], ids=["sessions"], indirect=True)


def turn_to_another_server():
    """Make a lock with another URL, since the latest lock's client always stays open."""
    DistributedLock("y", "memory://another")
    gc.collect()


@pytest.mark.parametrize("timeout_s", [5, 20, 60])
def test_a_lock_ends_at_its_timeout_and_no_sooner(server, timeout_s):
    lock = DistributedLock("x", URL)
    assert lock.acquire(timeout_s)
    server.clock.advance(timeout_s - 0.5)
    assert server.is_taken()
    server.clock.advance(1)
    assert not server.is_taken()
    assert lock.release() is False


def test_a_release_just_before_the_timeout_frees_the_lock(server):
    lock = DistributedLock("x", URL)
    assert lock.acquire(60)
    server.clock.advance(59.9)
    assert lock.release() is True
    assert not server.is_taken()
    assert lock.release() is False


def test_a_lock_outlasts_its_object_while_the_program_uses_another_server(server):
    assert DistributedLock("x", URL).acquire(60)
    turn_to_another_server()
    server.clock.advance(59)
    assert server.is_taken()


@with_expiry
def test_a_lock_outlasts_the_client_that_is_closed_at_exit(server):
    lock = DistributedLock("x", URL)
    assert lock.acquire(60)
    [client] = server.clients
    client.close()
    server.clock.advance(59)
    assert server.is_taken()


@pytest.mark.parametrize("is_released", [True, False], ids=["released", "expired"])
def test_a_client_is_closed_once_it_has_neither_a_lock_nor_a_lock_object(server, is_released):
    lock = DistributedLock("x", URL)
    assert lock.acquire(60)
    [session] = [client.session for client in server.clients]
    if is_released:
        assert lock.release()
    else:
        server.clock.advance(61)
    del lock
    turn_to_another_server()
    assert session.lifecycle.closing


@with_expiry
def test_locks_with_equal_urls_share_a_client(server):
    urls = [f"memory://{name}" for name in ("same", "same")]
    locks = [DistributedLock("x", url) for url in urls]
    assert [lock.acquire() for lock in locks] == [True, False]
    assert len(server.clients) == 1


def test_a_list_in_the_place_of_a_client_is_misuse():
    with pytest.raises(Misuse, match="not list"):
        DistributedLock("x", [URL])


@with_expiry
def test_a_thread_that_has_outlasted_its_timeout_does_not_free_the_next_holder(server):
    lock = DistributedLock("x", URL)
    assert lock.acquire(5)
    server.clock.advance(6)
    with ThreadPoolExecutor(1) as next_holder:
        assert next_holder.submit(lock.acquire).result()
        assert lock.release() is False
        assert server.is_taken()
    assert lock.release() is True, "only the late release is held back"


@with_expiry
def test_a_thread_whose_acquire_has_failed_does_not_free_the_holder(server, caplog):
    lock = DistributedLock("x", URL)
    with ThreadPoolExecutor(1) as holder:
        assert holder.submit(lock.acquire).result()
    with server.engine.unavailable(op="enter"), pytest.raises(Unavailable):
        lock.acquire()
    assert lock.release() is False
    assert server.is_taken()
    assert "freed nothing" in caplog.text
    assert lock.release() is True, "only the next release is held back"


@with_expiry
def test_a_refusal_keeps_no_holder_from_releasing_and_is_not_logged_if_nothing_is_held(server, caplog):
    lock = DistributedLock("x", URL)
    assert lock.acquire()
    assert not lock.acquire()
    assert lock.release() is True
    with server.rival.lock("x"):
        assert not lock.acquire()
        assert lock.release() is False
    assert "freed nothing" not in caplog.text


@with_sessions
def test_a_release_at_the_timeout_fails_although_the_lock_could_not_be_removed_yet(server):
    lock = DistributedLock("x", URL)
    assert lock.acquire(20)
    with server.engine.unavailable(op="leave"):
        server.clock.advance(20)
    assert lock.release() is False


@with_sessions
def test_a_session_for_the_whole_timeout_is_asked_for_unless_one_as_short_was_refused(server):
    lock = DistributedLock("x", URL)

    def sessions_asked_s(timeout_s):
        server.engine.sessions_asked_s.clear()
        assert lock.acquire(timeout_s)
        assert lock.release()
        return server.engine.sessions_asked_s

    assert sessions_asked_s(5) == [5]
    assert sessions_asked_s(60) == [60, USUAL_SESSION_S]
    assert sessions_asked_s(90) == [USUAL_SESSION_S]
    assert sessions_asked_s(60) == [USUAL_SESSION_S]
    assert sessions_asked_s(30) == [30, USUAL_SESSION_S]
    assert sessions_asked_s(20) == [20]
