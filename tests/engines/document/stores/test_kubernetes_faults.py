"""An API server of Kubernetes that throttles, fails, loses replies or restarts costs no lease."""

import contextlib
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from holdfast import Misuse, OutcomeUnknown, Unavailable
from holdfast._insides import other_stacks
from holdfast.engines.document import Throttled
from holdfast.engines.document.stores.kubernetes import KubernetesStore
from holdfast.lab.servers import eventually
from holdfast.lab.servers.kubernetes import KubernetesServer
from tests.support.client_control import renew_now
from tests.support.kubernetes_live import WRITES, RefusingApi
from tests.support.observer import Observer
from tests.support.zookeeper_live import Waiter

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]

KEPT_S = 120.0
"""The length of leases that last, however long a process waits for a processor."""


@pytest.fixture
def api(kubernetes_session: KubernetesServer, monkeypatch: pytest.MonkeyPatch) -> Iterator[RefusingApi]:
    monkeypatch.setattr("holdfast.engines.document.stores.kubernetes.api.PAUSE_S", 0.01)
    api = RefusingApi(kubernetes_session)
    yield api
    api.close()


@pytest.fixture
def connect(api: RefusingApi) -> Iterator[Connect]:
    import holdfast

    clients: list[Any] = []

    def connect(url: str = api.url) -> Any:
        clients.append(holdfast.connect(url, patience_s=60.0))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def store(api: RefusingApi) -> Iterator[KubernetesStore]:
    with contextlib.closing(KubernetesStore(api.url)) as store:
        yield store


def test_what_a_proxy_says_is_an_outage(api: RefusingApi, store: KubernetesStore) -> None:
    version = store.write("a", "{}", None, 60)
    other = b'{"kind": "Status", "details": {"kind": "clusters"}}'  # as a manager of several clusters says it
    replies = [(status, b"<html>") for status in (200, 302, 400, 404, 409, 413, 429, 502)]
    for status, body in [*replies, (200, b"{}"), (200, b""), (404, b"{}"), (404, other), (409, other)]:
        api.refuse("GET", *WRITES, status=status, body=body, times=6)
        for read in (lambda: store.read("a", 60), lambda: store.list("a", "", 60), lambda: store.rough_time(60)):
            with pytest.raises(Unavailable, match=f"did not answer itself.* {status}"):
                read()
        for known in (None, version):
            with pytest.raises(OutcomeUnknown):
                store.write("a", "{ }", known, 60)
        with pytest.raises(OutcomeUnknown):
            store.delete("a", version, 60)
    for status in (401, 403):
        api.refuse("PUT", status=status, body=b"<html>")
        with pytest.raises(OutcomeUnknown):
            store.write("a", "{ }", version, 60)


def test_no_request_is_sent_during_a_pause_that_was_asked_for(api: RefusingApi, store: KubernetesStore) -> None:
    api.refuse("POST", "GET", status=503, headers={"Retry-After": "30"}, times=2)
    with pytest.raises(OutcomeUnknown):
        store.write("a", "{}", None, 60)
    with pytest.raises(Throttled, match="has asked for a pause"):
        store.read("a", 60)
    assert api.refused == 1


def test_a_pause_that_a_watch_was_asked_for_holds_back_only_watches(
    api: RefusingApi, store: KubernetesStore, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level("DEBUG", "holdfast.kubernetes")
    api.refuse("WATCH", status=429, headers={"Retry-After": "30"})
    with contextlib.closing(store.watch(lambda key, document: None)) as watch:
        watch.follow("a")
        # The client must have read the refusal, since the next `follow` aborts a request that is still open.
        eventually(lambda: "cannot watch Kubernetes" in caplog.text)
        caplog.clear()
        watch.follow("b")  # this makes the watch try again at once
        eventually(lambda: "has asked for a pause" in caplog.text)
        assert store.write("a", "{}", None, 60) is not None
    assert api.watches == 1


def test_a_pause_that_a_listing_was_asked_for_holds_back_only_listings(
    api: RefusingApi, store: KubernetesStore
) -> None:
    api.refuse("GET", status=429, headers={"Retry-After": "30"})
    for says in ("refused by the test", "has asked for a pause"):
        with pytest.raises(Throttled, match=says):
            store.list("a", "", 60)
    assert store.write("a", "{}", None, 60) is not None


def test_a_watch_that_ends_at_once_is_repeated_with_pauses(api: RefusingApi, store: KubernetesStore) -> None:
    lease = {"kind": "Lease", "metadata": {"name": "holdfast.a", "uid": "1", "resourceVersion": "1"}}
    api.events = [{"type": "ADDED", "object": lease}] * 4
    began = time.monotonic()
    with contextlib.closing(store.watch(lambda key, document: None)) as watch:
        watch.follow("a")
        eventually(lambda: api.watches > 4)
    assert time.monotonic() - began > 0.3


@pytest.mark.parametrize("name", [b"holdfast/document", b"holdfast/key"])
def test_a_webhook_that_drops_what_holdfast_stores_is_noticed(
    name: bytes, api: RefusingApi, store: KubernetesStore
) -> None:
    api.mutate = lambda body: body.replace(name, b"other")
    with pytest.raises(Misuse, match="webhooks"):
        store.write("a", "{}", None, 60)


def test_throttled_requests_are_repeated(api: RefusingApi, connect: Connect, observer: Look) -> None:
    client = connect()
    client.lock("x").acquire().release()
    for methods in (WRITES, ("GET",)):
        api.refuse(*methods, status=429, headers={"Retry-After": "0"}, times=3)
    lease = client.lock("x").acquire()
    assert observer(api.url).holders("x") == [lease.token]
    lease.release()
    assert not api.refusals


@pytest.mark.parametrize("status", [500, 503, 504])
def test_a_write_whose_reply_was_an_error_counts_once(
    status: int, api: RefusingApi, connect: Connect, observer: Look
) -> None:
    """The server may have stored the object before it answered so."""
    client, look = connect(), observer(api.url)
    for is_done in (True, False):
        api.refuse(*WRITES, status=status, is_done=is_done)
        lease = client.lock("x").acquire()
        assert look.holders("x") == [lease.token]
        api.refuse(*WRITES, status=status, is_done=is_done)
        lease.release()
        assert look.claims("x") == ()
    assert api.refused == 4


def test_a_lease_outlives_a_time_in_which_everything_fails(api: RefusingApi, connect: Connect, observer: Look) -> None:
    client = connect()
    lease = client.lock("x", ttl_s=KEPT_S).acquire()
    api.refuse("GET", *WRITES, status=503, times=8, headers={"Retry-After": "0"})
    eventually(lambda: renew_now(client) and not api.refusals)
    eventually(lambda: renew_now(client) and lease.state == "HELD")
    assert observer(api.url).holders("x") == [lease.token]
    lease.release()


@pytest.mark.parametrize("is_ready", [False, True])
def test_a_server_that_has_not_loaded_its_roles_yet_is_asked_again(
    is_ready: bool, api: RefusingApi, connect: Connect
) -> None:
    """It may have become ready between its refusal and the question whether it is."""
    client = connect()
    client.ping()
    api.refuse("GET", status=403, times=1 if is_ready else 4)
    client.lock("x").acquire().release()
    assert not api.refusals


def test_a_watch_that_the_server_ends_begins_anew(api: RefusingApi, connect: Connect, observer: Look) -> None:
    """It says 410 if it has forgotten the version from which a watch wants to go on."""
    gone = {"type": "ERROR", "object": {"kind": "Status", "code": 410, "message": "too old resource version"}}
    api.events = [gone, gone]
    lease = connect().lock("x", ttl_s=KEPT_S).acquire()
    waiter = Waiter(observer(api.url), connect(), ttl_s=KEPT_S)
    eventually(lambda: api.watches > 2)
    lease.release()
    waiter.entered().release()


def test_a_waiter_whose_watch_has_gone_silent_learns_by_its_renewal_that_it_is_next(
    api: RefusingApi, connect: Connect, observer: Look
) -> None:
    api.is_silent = True
    lease, other = connect().lock("x", ttl_s=KEPT_S).acquire(), connect()
    waiter = Waiter(observer(api.url), other, ttl_s=KEPT_S)
    eventually(lambda: api.watches)
    lease.release()
    eventually(lambda: renew_now(other) and waiter.lease)
    waiter.entered().release()


def functions_of(name: str) -> list[str]:
    """Return the functions that a thread is in, the innermost first."""
    frames = other_stacks.top_frames()
    frame = next((frames.get(one.ident or 0) for one in threading.enumerate() if one.name == name), None)
    found = []
    while frame is not None:
        found.append(frame.f_code.co_name)
        frame = frame.f_back
    return found


def test_a_forked_process_acquires_a_lock_while_its_parent_waits_for_another(
    kubernetes_url: str, connect: Connect, observer: Look
) -> None:
    """The parent has a thread that reads the changes of the queue."""
    lease, other = connect(kubernetes_url).lock("x", ttl_s=KEPT_S).acquire(), connect(kubernetes_url)
    waiter = Waiter(observer(kubernetes_url), other, ttl_s=KEPT_S)
    eventually(lambda: "readinto" in functions_of("holdfast-watch"))
    child = os.fork()
    if child == 0:
        try:
            other.lock("y").acquire().release()
            os._exit(0)
        finally:
            os._exit(1)
    try:
        ends: list[tuple[int, int]] = []
        eventually(lambda: ends.append(os.waitpid(child, os.WNOHANG)) or ends[-1][0])  # type: ignore[func-returns-value]
        assert os.waitstatus_to_exitcode(ends[-1][1]) == 0
    except BaseException:
        os.kill(child, signal.SIGKILL)
        raise
    lease.release()
    waiter.entered().release()


@pytest.mark.slow
def test_a_restart_of_the_server_costs_no_lease(kubernetes_server: KubernetesServer, connect: Connect) -> None:
    url = kubernetes_server.new_url()
    one, other = connect(url), connect(url)
    lease = one.lock("x", ttl_s=KEPT_S).acquire()
    observer = Observer(url)
    waiter = Waiter(observer, other, ttl_s=KEPT_S)
    kubernetes_server.restart()
    eventually(lambda: renew_now(one) and lease.state == "HELD")
    assert observer.holders("x") == [lease.token]
    lease.release()
    assert waiter.entered().token > lease.token
    waiter.lease.release()
    observer.close()
