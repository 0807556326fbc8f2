"""A Redis that may evict keys is refused when a program starts, and never later."""

import asyncio
import os
import pickle
import subprocess
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest
import redis
from apscheduler.schedulers.background import BackgroundScheduler
from celery import Celery

import holdfast
from holdfast import aio, compat
from holdfast._transport.redis.protocol import ErrorReply, exception_for
from holdfast.doctor.redis import eviction
from holdfast.engines import engine_for
from holdfast.engines.common.facts import NodeFacts
from holdfast.engines.common.key_eviction import eviction_policy
from holdfast.engines.redis.eviction_policies import read_policies
from holdfast.engines.redis.health import _read_config
from holdfast.integrations.apscheduler import LeaderOnly, candidate
from holdfast.integrations.celery_beat import LeaderScheduler
from holdfast.lab.servers.quorum import QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import RedisCluster
from holdfast.lab.servers.server import eventually
from holdfast.store.client.admin import StoreAdmin
from holdfast.store.client.fill_lock import fill_lock

pytestmark = pytest.mark.live

EVICTING = "--maxmemory", "100mb", "--maxmemory-policy", "volatile-lru"
REFUSAL = r"volatile-lru.*set maxmemory-policy noeviction.*allow_eviction=True.*HOLDFAST_ALLOW_EVICTION=1"

each_deployment = pytest.mark.parametrize("deployment", ["redis", "sentinel", "cluster", "quorum"])


class Scheduler(LeaderOnly, BackgroundScheduler): ...


@pytest.fixture
def url(deployment: str, request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(f"{deployment}_url")


@pytest.fixture
def set_eviction(deployment: str, url: str, request: pytest.FixtureRequest) -> Iterator[Callable[[bool], None]]:
    """Return a function that turns eviction on or off, on only one primary of the deployment."""
    group = request.getfixturevalue(f"{deployment}_session")
    if deployment == "sentinel":
        server = group.primary
    elif deployment == "cluster":
        server = group.owner(0)
    else:
        server = group if deployment == "redis" else group.servers[-1]

    def set_to(evicts: bool) -> None:
        server.command("CONFIG", "SET", "maxmemory", "1gb" if evicts else "0")
        server.command("CONFIG", "SET", "maxmemory-policy", "volatile-lru" if evicts else "noeviction")

    yield set_to
    set_to(False)


@pytest.fixture
def evicting(tmp_path: Path) -> Iterator[RedisServer]:
    """A server as managed services have it: it evicts, and forbids CONFIG."""
    with RedisServer(tmp_path, *EVICTING, "--rename-command", "CONFIG", "") as server:
        yield server


def beat_app(url: str) -> Celery:
    app = Celery("shop", broker="memory://", set_as_current=False)
    app.conf.holdfast_url = url
    return app


def command(url: str, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
    environment = {**os.environ, "HOLDFAST_URL": url, **variables}
    line = [sys.executable, "-m", "holdfast", *words]
    return subprocess.run(line, env=environment, capture_output=True, text=True, timeout=60, check=False)


@each_deployment
def test_one_evicting_primary_is_refused_until_it_is_corrected(url: str, set_eviction: Any) -> None:
    set_eviction(True)
    with holdfast.connect(url) as hf:
        for name in "abcdef":
            with pytest.raises(holdfast.Misuse, match=REFUSAL):
                hf.lock(name).acquire()
        with pytest.raises(holdfast.Misuse, match=REFUSAL), hf.election("a").running(lambda _: None):
            pass
        set_eviction(False)
        with hf.lock("a", timeout_s=30) as lease:
            assert lease.is_held


@each_deployment
def test_asyncio_refuses_an_evicting_primary_too(url: str, set_eviction: Any) -> None:
    async def job(_: object) -> None:
        pytest.fail("the job has run")

    async def main() -> None:
        async with aio.connect(url) as hf:
            with pytest.raises(holdfast.Misuse, match=REFUSAL):
                async with hf.election("a").running(job):
                    pass
            outcomes = await asyncio.gather(*(hf.lock(name).acquire() for name in "aabc"), return_exceptions=True)
            assert all(isinstance(outcome, holdfast.Misuse) for outcome in outcomes)
            set_eviction(False)
            async with hf.lock("a", timeout_s=30) as lease:
                assert lease.is_held

    set_eviction(True)
    asyncio.run(main())


@each_deployment
def test_a_running_client_goes_on_when_eviction_is_turned_on(url: str, set_eviction: Any) -> None:
    with holdfast.connect(url) as hf, hf.lock("held", timeout_s=30) as lease:
        set_eviction(True)
        for name in "abcdef":  # on a cluster, these open new connections
            hf.lock(name).acquire().release()
        assert lease.is_held


def test_a_holder_and_its_helper_process_reconnect_to_a_server_that_now_evicts(tmp_path: Path) -> None:
    with (
        RedisServer(tmp_path) as server,
        holdfast.connect(server.url, renewer="process") as hf,
        hf.lock("held") as lease,
    ):
        server.command("CONFIG", "SET", "maxmemory", "1gb")
        server.command("CONFIG", "SET", "maxmemory-policy", "volatile-lru")
        server.command("CLIENT", "KILL", "TYPE", "normal")
        hf.lock("another").acquire().release()
        assert lease.is_held


@pytest.mark.parametrize(
    "use",
    [
        lambda hf: hf.lock("a").try_acquire(),
        lambda hf: hf.locks(["a", "b"]).acquire(),
        lambda hf: hf.semaphore("a", 2).acquire(),
        lambda hf: hf.once("a").call(pytest.fail),
        lambda hf: hf.once_per("a", 3600).call(pytest.fail),
        lambda hf: hf.election("a").run(pytest.fail),
        lambda hf: hf.worker_id("a"),
    ],
    ids=["try", "set", "semaphore", "once", "once_per", "election", "worker_id"],
)
def test_all_that_excludes_or_records_is_refused(evicting: RedisServer, use: Callable[[Any], object]) -> None:
    with holdfast.connect(evicting.url) as hf, pytest.raises(holdfast.Misuse, match=REFUSAL):
        use(hf)


def test_only_a_cache_may_keep_its_map_on_an_evicting_engine(evicting: RedisServer, tmp_path: Path) -> None:
    with QuorumServers(tmp_path, count=3) as nodes, holdfast.connect(evicting.url) as hf:
        urls = {name: server.url for name, server in zip("abc", nodes.servers, strict=True)}
        with pytest.raises(holdfast.Misuse, match=REFUSAL):
            StoreAdmin.create(hf, "orders", urls)
        assert StoreAdmin.create(hf, "pages", urls, replicas=2, write=1, read=1).map.is_cache


def test_what_may_vanish_is_not_refused_and_lets_no_lock_through(evicting: RedisServer) -> None:
    with holdfast.connect(evicting.url) as hf, redis.Redis.from_url(evicting.url) as client:
        hf.ping()
        with hf.group("web").join():
            assert len(hf.group("web").members()) == 1
        assert hf.rate_limit("api", 1).take()
        with fill_lock(hf, "pages", "home", 5.0):
            assert client.keys("*:fill:*")
        assert compat.RedisLock(client, "plain").acquire(blocking=False)
        assert compat.DistributedLock("old", evicting.url).acquire()
        with pytest.raises(holdfast.Misuse, match=REFUSAL):
            hf.lock("a").acquire()


@pytest.mark.parametrize(
    ("option", "variable", "is_allowed"), [(True, "0", True), (None, "1", True), (False, "1", False)]
)
def test_the_option_or_else_the_variable_accepts_the_risk(
    evicting: RedisServer, monkeypatch: pytest.MonkeyPatch, option: bool | None, variable: str, is_allowed: bool
) -> None:
    monkeypatch.setenv("HOLDFAST_ALLOW_EVICTION", variable)
    with holdfast.connect(evicting.url, allow_eviction=option) as hf, ExitStack() as stack:
        if not is_allowed:
            stack.enter_context(pytest.raises(holdfast.Misuse, match=REFUSAL))
        assert hf.lock("a").try_acquire()


def test_a_bad_option_or_variable_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(holdfast.Misuse, match="allow_eviction must be True, False or None"):
        holdfast.connect("memory://", allow_eviction="no")
    monkeypatch.setenv("HOLDFAST_ALLOW_EVICTION", "no")
    with pytest.raises(holdfast.Misuse, match="HOLDFAST_ALLOW_EVICTION must be 0 or 1"):
        holdfast.connect("memory://")


def test_a_pickle_allows_eviction_only_if_the_option_was_given(
    evicting: RedisServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lock_in_another_process(pickled: bytes) -> subprocess.CompletedProcess[bytes]:
        program = "import pickle, sys; assert pickle.load(sys.stdin.buffer).lock('a').try_acquire()"
        command = [sys.executable, "-c", program]
        return subprocess.run(command, input=pickled, capture_output=True, check=False, timeout=60)

    with holdfast.connect(evicting.url, allow_eviction=True) as hf:
        assert lock_in_another_process(pickle.dumps(hf)).returncode == 0
    monkeypatch.setenv("HOLDFAST_ALLOW_EVICTION", "1")
    with holdfast.connect(evicting.url) as hf:
        monkeypatch.delenv("HOLDFAST_ALLOW_EVICTION")
        assert b"maxmemory-policy" in lock_in_another_process(pickle.dumps(hf)).stderr


@pytest.mark.parametrize(
    ("info", "policy"),
    [
        (b"maxmemory:100\r\nmaxmemory_policy:allkeys-lru\r\n", "allkeys-lru"),
        (b"maxmemory:0\r\nmaxmemory_policy:allkeys-lru\r\n", ""),
        (b"maxmemory:100\r\nmaxmemory_policy:noeviction\r\n", ""),
        (b"maxmemory_policy:allkeys-lru\r\n", "allkeys-lru"),
        (b"maxmemory_policy:noeviction\r\n", ""),
        (b"maxmemory:100\r\n", ""),
    ],
)
def test_a_policy_evicts_unless_the_server_says_that_it_has_no_limit(info: bytes, policy: str) -> None:
    assert eviction_policy(info) == policy


@pytest.mark.parametrize("config_reply", [ErrorReply("ERR unknown command"), []])
@pytest.mark.parametrize(("limit", "severity"), [({}, "unsafe"), ({"maxmemory": "0"}, "note")])
def test_the_doctor_does_not_take_a_hidden_limit_for_none(
    config_reply: object, limit: dict[str, str], severity: str
) -> None:
    says: dict[str, str] = {}
    _read_config(lambda *words: config_reply, {"maxmemory_policy": "volatile-lru", **limit}, says, {})
    assert eviction(NodeFacts("h:1", says=says)).severity == severity


def test_a_server_that_hides_info_is_not_refused(tmp_path: Path) -> None:
    with RedisServer(tmp_path, *EVICTING, "--rename-command", "INFO", "") as server, holdfast.connect(server.url) as hf:
        assert hf.lock("a").try_acquire()


@pytest.mark.parametrize(("error", "outcome"), [("ERR unsupported", StopIteration), ("BUSY", holdfast.Unavailable)])
def test_a_proxy_hides_the_policy_but_a_busy_server_is_asked_again(error: str, outcome: type[Exception]) -> None:
    operation = read_policies(engine_for("redis://127.0.0.1:1").deployment)
    next(operation)
    with pytest.raises(outcome):
        operation.send([exception_for(error)])


def test_a_silent_shard_stops_no_first_lock_on_another(tmp_path: Path) -> None:
    with RedisCluster(tmp_path, replicas=False) as cluster:
        engine = engine_for(cluster.url)
        silent = cluster.owner(engine._keys.slot("lock:a") ^ 8192)
        silent.pause()
        try:
            with holdfast.connect(cluster.url, patience_s=20) as hf:
                assert hf.lock("a").acquire().is_held
        finally:
            silent.resume()


def test_an_outage_stops_no_start_and_lets_no_evicting_server_through(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(candidate, "WAIT_S", 0.2)
    has_run = threading.Event()
    with RedisServer(tmp_path, *EVICTING) as server, holdfast.connect(server.url) as hf, ExitStack() as stack:
        server.kill()
        beat = LeaderScheduler(beat_app(server.url))
        scheduler = Scheduler(hf, "jobs", timezone="UTC")
        scheduler.add_job(has_run.set, id="job", misfire_grace_time=None)
        scheduler.start()
        stack.callback(scheduler.shutdown)
        stack.enter_context(hf.election("a").running(lambda _: None))
        server.start()
        with pytest.raises(holdfast.Misuse, match=REFUSAL):
            beat.tick()
        eventually(lambda: "this scheduler runs no jobs until" in caplog.text, 30, "the scheduler says nothing")
        assert not has_run.is_set()
        server.command("CONFIG", "SET", "maxmemory-policy", "noeviction")
        assert has_run.wait(60)


def test_beat_and_apscheduler_raise_at_their_start(evicting: RedisServer) -> None:
    with pytest.raises(holdfast.Misuse, match=REFUSAL):
        LeaderScheduler(beat_app(evicting.url))
    with holdfast.connect(evicting.url) as hf:
        scheduler = Scheduler(hf, "jobs", timezone="UTC")
        with pytest.raises(holdfast.Misuse, match=REFUSAL):
            scheduler.start()
        assert not scheduler.running


@pytest.mark.parametrize("words", [("run", "a"), ("lead", "a", "--once")], ids=["run", "lead"])
def test_a_command_is_refused_unless_the_variable_allows_eviction(
    evicting: RedisServer, words: tuple[str, ...]
) -> None:
    refused = command(evicting.url, *words, "--", "echo", "has run")
    assert refused.returncode != 0
    assert refused.stdout == ""
    assert "HOLDFAST_ALLOW_EVICTION=1" in refused.stderr
    assert "standing by" not in refused.stderr
    assert command(evicting.url, *words, "--", "echo", "has run", HOLDFAST_ALLOW_EVICTION="1").stdout == "has run\n"


def test_an_operator_can_still_see_and_free_locks(evicting: RedisServer) -> None:
    with holdfast.connect(evicting.url, allow_eviction=True) as hf:
        lease = hf.lock("nightly").acquire()
        assert "nightly" in command(evicting.url, "status").stdout
        assert command(evicting.url, "evict", "nightly").returncode == 0
        with pytest.raises(holdfast.LeaseLost):
            lease.release()
