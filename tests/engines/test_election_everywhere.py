"""Elections on every shared engine, while leaders are killed, resign or lose their connection."""

import signal
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from holdfast.sync import Client
from tests.support import blocking
from tests.support.client_control import renew_now
from tests.support.engines import ON_SESSIONS, SHARED
from tests.support.observer import Observer
from tests.support.peer import Peer
from tests.support.redis_live import LiveRedis
from tests.support.zookeeper_live import LONG

pytestmark = pytest.mark.live

TTL_S = 5
"""As short as a busy machine lets a leader live, so that the dead are not waited for long."""
ONE_OF_EACH = ("sqlite", "redis", "zookeeper", "etcd", "postgres", "quorum")


@pytest.fixture(params=SHARED)
def url(request: pytest.FixtureRequest) -> str:
    return url_of(request)


@pytest.fixture(params=ONE_OF_EACH)
def url_of_one(request: pytest.FixtureRequest) -> str:
    return url_of(request)


def url_of(request: pytest.FixtureRequest) -> str:
    value = request.getfixturevalue(f"{request.param}_url")
    assert isinstance(value, str)
    return f"{value}?ttl_s={TTL_S}" if request.param in ON_SESSIONS else value


@pytest.fixture
def peer(url_of_one: str) -> Iterator[Peer]:
    peer = Peer("sync", url_of_one)
    yield peer
    peer.close()


class Candidate:
    """Someone who campaigns in a thread."""

    def __init__(self, election: Any, payload: bytes) -> None:
        self.leadership: Any = None
        self._election, self._payload = election, payload
        self._thread = threading.Thread(target=self._campaign)
        self._thread.start()
        eventually(lambda: any(one.payload == payload for one in election.candidates()))

    def _campaign(self) -> None:
        self.leadership = self._election.campaign(self._payload, timeout_s=30)

    def leads(self) -> Any:
        self._thread.join(40)
        assert self.leadership is not None
        return self.leadership


@pytest.mark.parametrize("engine", ["sqlite", "redis", "zookeeper", "etcd", "postgres"])
def test_a_leader_that_is_asked_hands_over_to_who_is_named(request: pytest.FixtureRequest, engine: str) -> None:
    url = str(request.getfixturevalue(f"{engine}_url"))
    with holdfast.connect(url) as hf, holdfast.connect(url, owner="b") as b, holdfast.connect(url, owner="c") as c:
        leadership = hf.election("e").campaign(b"first")
        asked = threading.Event()
        leadership.on_hand_over(lambda request: (asked.set(), leadership.resign()))
        candidates = [Candidate(client.election("e"), payload) for client, payload in ((b, b"b"), (c, b"c"))]
        leader = hf.election("e").hand_over("c", timeout_s=60)
        assert (leader.payload, asked.is_set()) == (b"c", True)
        for candidate in reversed(candidates):
            candidate.leads().resign()


@pytest.mark.quick_on("postgres")
def test_a_killed_leader_is_followed_and_never_shown_again(url_of_one: str, peer: Peer) -> None:
    url = url_of_one
    token = peer.do("campaign", "e", "first", TTL_S)
    with holdfast.connect(url) as hf, holdfast.connect(url) as another:
        election = hf.election("e", TTL_S)
        first = election.leader()
        assert first is not None
        assert (first.payload, first.token, first.owner.split(":")[1]) == (b"first", token, str(peer.process.pid))
        seen: list[Any] = []
        observer = threading.Thread(target=lambda: observe(another, seen, b"second"))
        observer.start()
        eventually(lambda: seen == [first])
        waiting = Candidate(election, b"second")
        peer.signal(signal.SIGKILL)
        leadership = waiting.leads()
        now = election.leader()
        assert now is not None
        assert (now.payload, now.token) == (b"second", leadership.token)
        assert now.token > token
        observer.join(30)
        assert (seen[0], seen[-1]) == (first, now)
        assert election.history()[-1].why == f"{first.owner} stopped without resigning"
        leadership.resign()
        assert election.leader() is None


def observe(client: Client, seen: list[Any], last: bytes) -> None:
    for leader in client.election("e").observe(timeout_s=60):
        seen.append(leader)
        if leader is not None and leader.payload == last:
            return


@pytest.mark.quick_on("cluster")
def test_a_leader_that_resigns_is_followed_at_once_and_what_it_wrote_is_seen(url: str) -> None:
    """Its lease would have gone on for longer than anybody waits here."""
    first, second = blocking.connect("aio", url), blocking.connect("aio", url)
    ttl_s = None if first.capabilities.ttl_s else 600.0
    leadership = first.election("e", ttl_s).campaign(b"starting")
    leadership.update(b"ready")
    election = second.election("e")
    assert election.leader().payload == b"ready"
    waiting = Candidate(election, b"next")
    leadership.resign()
    following = waiting.leads()
    assert election.history()[-1].why.endswith(" resigned")
    assert (following.is_leader, leadership.is_leader) == (True, False)
    following.resign()
    first.close()
    second.close()


# -- a leader that is cut off


@pytest.fixture
def lost() -> threading.Event:
    return threading.Event()


def fails(proxy: TcpProxy) -> bool:
    """End what waits for an answer."""
    proxy.cut()
    return True


def test_a_leader_that_cannot_renew_stops_long_before_its_deadline_and_gives_its_seat_back(
    server: LiveRedis, proxy: TcpProxy, connect: Callable[..., Any], lost: threading.Event
) -> None:
    client = connect(proxy.url)
    leadership = client.election("e", 600.0, "stop").campaign()
    leadership.on_lost(lost.set)
    proxy.silence()
    eventually(lambda: renew_now(client) and fails(proxy) and lost.is_set())
    assert not leadership.is_leader
    proxy.heal()
    following = connect(server.url).election("e", 600.0).campaign(timeout_s=30)  # long before that lease would end
    assert not leadership.is_leader
    with pytest.raises(LeaseLost, match="a renewal failed"):
        leadership.resign()
    following.resign()


def test_a_leader_that_keeps_on_outlasts_the_same_silence(
    server: LiveRedis, proxy: TcpProxy, connect: Callable[..., Any]
) -> None:
    client = connect(proxy.url)
    leadership = client.election("e", 600.0, on_unsure="keep_until_deadline").campaign()
    proxy.silence()
    eventually(lambda: renew_now(client) and fails(proxy) and leadership.state == "UNSURE")
    assert leadership.is_leader
    proxy.heal()
    eventually(lambda: renew_now(client) and leadership.state == "HELD")
    leadership.resign()


def test_on_a_session_a_leader_stops_as_its_connection_breaks(
    zookeeper_server: ZooKeeperServer,
    connect: Callable[..., Any],
    observer: Callable[[str], Observer],
    lost: threading.Event,
) -> None:
    leadership = connect(f"{zookeeper_server.url}?{LONG}").election("e", on_unsure="stop").campaign()
    leadership.on_lost(lost.set)
    zookeeper_server.kill()
    assert lost.wait(30)  # its renewal would have been due in ten seconds
    assert not leadership.is_leader
    zookeeper_server.start()
    eventually(lambda: not observer(zookeeper_server.url).claims("e", "election"))
