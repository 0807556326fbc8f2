"""Redis with Sentinel, while primaries die, are replaced, and come back."""

import math
import os
import threading
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

redis = pytest.importorskip("redis")

from redis.asyncio.sentinel import Sentinel as AsyncSentinel  # noqa: E402
from redis.sentinel import Sentinel  # noqa: E402

import holdfast  # noqa: E402
from holdfast import LeaseLost, Misuse, OutcomeUnknown, Unavailable, aio  # noqa: E402
from holdfast.doctor import examine  # noqa: E402
from holdfast.engines import engine_for  # noqa: E402
from holdfast.engines.redis import marker_scripts  # noqa: E402
from holdfast.engines.redis.sentinel import PrimarySearch  # noqa: E402
from holdfast.lab.servers import eventually, free_port  # noqa: E402
from holdfast.lab.servers.redis import RedisServer  # noqa: E402
from holdfast.lab.servers.redis_deployments import SERVICE, SentinelDeployment, info  # noqa: E402
from tests.support.client_control import renew_now, set_patience  # noqa: E402
from tests.support.least_privilege import as_user, can_do_everything, make_redis_user  # noqa: E402
from tests.support.observer import Observer  # noqa: E402
from tests.support.redis_live import Waiter, gone, renewed  # noqa: E402

pytestmark = [pytest.mark.live]

type Connect = Callable[..., Any]
type Look = Callable[[str], Observer]


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[SentinelDeployment]:
    """One of the test's own, to be harmed, whose sentinels are quick to act."""
    folder = tmp_path / "deployment"
    folder.mkdir()
    with SentinelDeployment(folder, down_after_ms=1000) as deployment:
        yield deployment


@pytest.fixture
def patient(tmp_path: Path) -> Iterator[SentinelDeployment]:
    """One of the test's own, whose sentinels act when they are told to."""
    folder = tmp_path / "patient"
    folder.mkdir()
    with SentinelDeployment(folder) as deployment:
        yield deployment


def fail_over(deployment: SentinelDeployment, before: RedisServer) -> None:
    deployment.ask(deployment.sentinels[0], "SENTINEL", "FAILOVER", SERVICE)
    deployment.fails_over(before)


def cut_off(deployment: SentinelDeployment) -> None:
    """From now on the replica hears nothing of what its primary does."""
    deployment.ask(deployment.replica, "CONFIG", "SET", "masterauth", "not-the-password")
    deployment.ask(deployment.primary, "CLIENT", "KILL", "TYPE", "replica")
    eventually(lambda: deployment.ask(deployment.primary, "ROLE")[2] == [])


# -- failover


@pytest.mark.quick_on("aio")
def test_a_failover_in_the_middle_of_a_wait_keeps_holder_queue_and_cell(
    deployment: SentinelDeployment, connect: Connect, observer: Look
) -> None:
    look = observer(deployment.url)
    holder = connect(deployment.url)
    lease = holder.lock("x", ttl_s=30).acquire()
    opened = holder.cell("ledger").open(lease)
    opened.put(b"before")
    waiters = [Waiter(look, connect(deployment.url), ttl_s=6, timeout_s=60) for _ in range(2)]
    eventually(deployment.has_caught_up)
    old = deployment.primary
    old.kill()
    deployment.fails_over(old)
    opened.put(b"after")
    assert look.holders("x") == [lease.token]
    lease.release()
    tokens = [lease.token]
    while waiters:
        eventually(lambda: any(waiter.lease for waiter in waiters))
        (waiter,) = [waiter for waiter in waiters if waiter.lease]
        tokens.append(waiter.entered().token)
        assert look.holders("x") == tokens[-1:]
        waiter.lease.release()
        waiters.remove(waiter)
    assert tokens == sorted(tokens)
    assert look.cell("ledger").value == b"after"


@pytest.mark.slow
def test_a_holder_is_unsure_while_there_is_no_primary_and_held_again_by_the_next(
    patient: SentinelDeployment, connect: Connect
) -> None:
    client = connect(patient.url)
    lease = client.lock("x", ttl_s=60).acquire()
    eventually(patient.has_caught_up)
    old = patient.primary
    old.kill()
    eventually(lambda: renew_now(client) and lease.state == "UNSURE")
    fail_over(patient, old)
    eventually(lambda: renew_now(client) and lease.state == "HELD")
    renewed(lease, client)
    lease.release()


@pytest.mark.slow
def test_a_lease_that_the_next_primary_lacks_is_reported_lost_and_its_cell_refuses_writes(
    patient: SentinelDeployment, connect: Connect
) -> None:
    client, other = connect(patient.url), connect(f"{patient.url}?recovery_s=0")
    kept = client.lock("kept", ttl_s=60).acquire()
    kept_cell = client.cell("kept").open(kept)
    eventually(patient.has_caught_up)
    cut_off(patient)
    lease = client.lock("x", ttl_s=60).acquire()
    stale = client.cell("ledger").open(lease)
    old = patient.primary
    old.kill()
    fail_over(patient, old)
    following = other.lock("x", ttl_s=60).acquire()
    assert following.token > lease.token
    opened = other.cell("ledger").open(following)
    eventually(lambda: renew_now(client) and lease.state == "LOST")
    with pytest.raises(LeaseLost):
        lease.release()
    with pytest.raises((LeaseLost, holdfast.StaleToken)):
        stale.put(b"late")
    opened.put(b"new")
    kept_cell.put(b"still ours")
    following.release()
    kept.release()


@pytest.mark.slow
def test_after_a_failover_that_lost_a_claim_even_a_new_client_waits_until_its_lease_is_over(
    patient: SentinelDeployment, connect: Connect
) -> None:
    client = connect(patient.url)
    client.lock("earlier").acquire().release()
    eventually(patient.has_caught_up)
    cut_off(patient)
    lease = client.lock("x", ttl_s=10, renew=False).acquire()
    old = patient.primary
    old.kill()
    fail_over(patient, old)
    connect(patient.url).lock("x", ttl_s=10).acquire(timeout_s=60).release()
    assert not lease.is_held


@pytest.mark.slow
@pytest.mark.parametrize("was_behind", [False, True])
def test_after_a_planned_failover_that_lost_nothing_nobody_waits(
    patient: SentinelDeployment, connect: Connect, was_behind: bool
) -> None:
    client = connect(patient.url, patience_s=30)
    if was_behind:
        cut_off(patient)
    held = client.lock("x", ttl_s=60).acquire()
    patient.ask(patient.replica, "CONFIG", "SET", "masterauth", "")
    eventually(patient.has_caught_up, 30)
    client.cell("x").read()
    eventually(patient.has_caught_up)
    fail_over(patient, patient.primary)
    for asking in (connect(patient.url), client):
        asking.cell("y").read()
        assert asking.lock("y", ttl_s=60).try_acquire().release() is None
        assert asking.lock("x").try_acquire() is None
    assert held.is_held


@pytest.mark.quick_on("sync")
def test_an_idle_waiter_follows_a_planned_failover_before_sentinel_disconnects_it(
    patient: SentinelDeployment, connect: Connect, observer: Look
) -> None:
    lease = connect(patient.url).lock("x", ttl_s=3600).acquire()
    client = connect(patient.url + "?recovery_s=0")  # so it does not look for losses every few seconds
    waiter = Waiter(observer(patient.url), client, ttl_s=3600)
    eventually(lambda: client.session.listening)
    eventually(patient.has_caught_up)
    old = patient.primary
    patient.ask(old, "ACL", "SETUSER", "default", "-slaveof", "-replicaof")  # Sentinel can never demote it
    fail_over(patient, old)
    connect(patient.url).lock("y").acquire().release()
    eventually(lambda: patient.ask(old, "PUBSUB", "CHANNELS", f"*{client.session.runtime.inbox}") == [], 15)
    lease.release()
    waiter.entered().release()


@pytest.mark.quick_on("sync")
def test_a_late_connection_to_the_former_primary_is_not_taken_for_a_restore(
    patient: SentinelDeployment, connect: Connect, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    client = connect(patient.url, patience_s=30)
    client.lock("x").acquire().release()
    eventually(patient.has_caught_up)
    old, new = patient.primary, patient.replica
    fail_over(patient, old)
    client.lock("x").acquire().release()

    def search_from_before_the_failover(search: PrimarySearch) -> Any:
        monkeypatch.setattr(PrimarySearch, "operation", operation)
        search._successor = f"127.0.0.1:{old.port}", math.inf
        return operation(search)

    operation = PrimarySearch.operation
    monkeypatch.setattr(PrimarySearch, "operation", search_from_before_the_failover)
    patient.ask(new, "CLIENT", "KILL", "TYPE", "normal")
    client.lock("x", ttl_s=2).acquire().release()
    assert PrimarySearch.operation is operation
    assert "restored" not in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("query", ["", "?wait_replicas=0"])
def test_a_planned_failover_to_a_replica_that_lacks_a_grant_is_a_loss(
    patient: SentinelDeployment, connect: Connect, query: str
) -> None:
    client = connect(patient.url + query)
    client.lock("earlier").acquire().release()
    eventually(patient.has_caught_up)
    cut_off(patient)
    lease = client.lock("x", ttl_s=15, renew=False).acquire()
    fail_over(patient, patient.primary)
    connect(patient.url).lock("x", ttl_s=15).acquire(timeout_s=60).release()
    assert not lease.is_held


@pytest.mark.slow
def test_a_restart_from_a_snapshot_is_not_backdated_to_when_the_server_became_primary(
    patient: SentinelDeployment, connect: Connect
) -> None:
    primary = patient.primary
    client = connect(patient.url)
    client.lock("earlier").acquire().release()
    patient.ask(primary, "SAVE")
    eventually(lambda: int(info(primary.port, "INFO SERVER")["uptime_in_seconds"]) > 6)
    lease = client.lock("x", ttl_s=4, renew=False).acquire()
    primary.restart()
    connect(patient.url).lock("x", ttl_s=4).acquire(timeout_s=60).release()
    assert not lease.is_held


def test_a_primary_that_its_successor_has_sealed_grants_nothing_without_its_replica(
    patient: SentinelDeployment, connect: Connect
) -> None:
    client = connect(patient.url, patience_s=1)
    cut_off(patient)
    client.lock("x").acquire().release()
    assert int(patient.ask(patient.primary, "HGET", "holdfast:{:}:marker", "vouched")) > 0
    patient.ask(patient.primary, "EVAL", marker_scripts.SEAL.source, 1, "holdfast:{:}:marker")
    with pytest.raises(Unavailable, match="another server has taken its place"):
        client.lock("x").acquire()


@pytest.mark.slow
def test_a_planned_failover_under_contention_causes_no_second_holder(
    patient: SentinelDeployment, connect: Connect
) -> None:
    turns: list[int] = []
    over = threading.Event()
    troubles: list[Exception] = []

    def work(client: Any) -> None:
        lock = client.lock("x", ttl_s=20)
        try:
            while not over.is_set():
                lease = lock.acquire(timeout_s=40)
                turns.append(lease.token)
                lease.release()
        except Exception as trouble:
            troubles.append(trouble)

    threads = [threading.Thread(target=work, args=(connect(patient.url),)) for _ in range(3)]
    for thread in threads:
        thread.start()
    eventually(lambda: len(turns) > 10)
    fail_over(patient, patient.primary)
    before = len(turns)
    eventually(lambda: len(turns) > before + 10)
    over.set()
    for thread in threads:
        thread.join(60)
    assert troubles == []
    assert turns == sorted(set(turns))


@pytest.mark.slow
def test_a_former_primary_that_resumes_after_a_pause_gets_no_request(
    deployment: SentinelDeployment, connect: Connect, observer: Look
) -> None:
    idle, holder, other = (connect(f"{deployment.url}?recovery_s=0") for _ in range(3))
    idle.lock("y").acquire().release()  # connected, and then silent all the while
    lease = holder.lock("x", ttl_s=1.5).acquire()
    eventually(deployment.has_caught_up)
    old = deployment.primary
    old.pause()
    assert lease.wait_lost(60)
    deployment.fails_over(old)
    following = other.lock("x", ttl_s=30).acquire(timeout_s=40)
    assert following.token > lease.token
    old.resume()
    assert deployment.ask(old, "ROLE")[0] == b"master"  # it has not been told yet
    assert idle.lock("x").try_acquire() is None
    assert holder.lock("x").try_acquire() is None

    def is_demoted() -> bool:
        try:
            return deployment.ask(old, "ROLE")[0] == b"slave"
        except redis.ConnectionError:  # Sentinel closes the connections of a server that it demotes
            return False

    eventually(is_demoted)
    assert observer(deployment.url).holders("x") == [following.token]
    following.release()


@pytest.mark.slow
def test_a_demoted_primary_is_left_and_the_next_one_found(patient: SentinelDeployment, connect: Connect) -> None:
    client = connect(patient.url)
    lease = client.lock("x", ttl_s=30).acquire()
    eventually(patient.has_caught_up)
    fail_over(patient, patient.primary)
    lease.release()
    client.lock("y", ttl_s=3).acquire(timeout_s=60).release()


# -- replicas' acknowledgements


@pytest.mark.slow
def test_with_wait_replicas_no_lock_is_granted_while_the_replica_is_away(
    patient: SentinelDeployment, connect: Connect, observer: Look
) -> None:
    look = observer(patient.url)
    client = connect(f"{patient.url}?wait_replicas=1&wait_timeout_s=0.2", patience_s=20)
    lease = client.lock("x", ttl_s=30).acquire()
    opened = client.cell("ledger").open(lease)
    opened.put(b"both have it")
    set_patience(client, 3.0)
    replica = patient.replica
    replica.pause()
    with pytest.raises(Unavailable, match="replicas"):
        client.lock("y").acquire(timeout_s=60)
    with pytest.raises((Unavailable, OutcomeUnknown), match="replicas"):
        opened.put(b"one has it")
    gone(look, "y")
    assert look.cell("ledger").value == b"one has it"  # unknown is not undone
    set_patience(client, 20.0)
    replica.resume()
    eventually(patient.has_caught_up)
    opened.put(b"both have it again")
    client.lock("y").acquire(timeout_s=60).release()
    lease.release()


@pytest.mark.quick_on("aio")
def test_a_client_without_wait_replicas_is_not_blocked_by_a_missing_replica(
    patient: SentinelDeployment, connect: Connect
) -> None:
    patient.replica.pause()
    connect(patient.url).lock("x").acquire(timeout_s=30).release()


# -- sentinels


@pytest.mark.quick_on("aio")
def test_a_dead_sentinel_and_a_wrong_host_are_skipped(patient: SentinelDeployment, connect: Connect) -> None:
    patient.sentinels[0].kill()
    wrong = patient.url.replace(f"127.0.0.1:{patient.sentinels[1].port}", f"no-such-host.invalid:{free_port()}")
    connect(wrong).lock("x").acquire().release()


@pytest.mark.quick_on("aio")
def test_a_silent_sentinel_uses_up_only_a_share_of_the_timeout(patient: SentinelDeployment, connect: Connect) -> None:
    patient.sentinels[0].pause()
    connect(patient.url).lock("x").acquire().release()


@pytest.mark.slow
def test_leases_outlive_all_sentinels_and_a_new_client_gets_an_error(
    patient: SentinelDeployment, connect: Connect
) -> None:
    client = connect(patient.url)
    lease = client.lock("x", ttl_s=60).acquire()
    for sentinel in patient.sentinels:
        sentinel.kill()
    for _ in range(2):
        renewed(lease, client)
    assert lease.state == "HELD"
    with pytest.raises(Unavailable, match=r"could not find a reachable primary .* through any Sentinel"):
        connect(patient.url, patience_s=1).lock("y").acquire()
    lease.release()


def test_errors_name_an_unknown_service_and_a_server_that_is_no_sentinel(
    sentinel_session: SentinelDeployment, connect: Connect
) -> None:
    with pytest.raises(Misuse, match="no service 'other' is known"):
        connect(sentinel_session.url.replace(SERVICE, "other")).lock("x").acquire()
    with pytest.raises(Misuse, match="is not a Sentinel"):
        connect(f"redis+sentinel://127.0.0.1:{sentinel_session.primary.port}/{SERVICE}").lock("x").acquire()


@pytest.mark.quick_on("aio")
def test_a_url_with_the_primarys_password_works_with_sentinels_that_have_none(tmp_path: Path, connect: Connect) -> None:
    with SentinelDeployment(tmp_path, "s3cret") as deployment:
        connect(deployment.url).lock("x").acquire().release()
        with pytest.raises(Misuse, match="refused the user or password") as refused:
            connect(deployment.url.replace("s3cret", "wr0ng")).lock("x").acquire()
        assert "wr0ng" not in str(refused.value)
        for sentinel in deployment.sentinels:
            deployment.ask(sentinel, "ACL", "SETUSER", "default", "resetpass", ">another")
        connect(f"{deployment.url}?sentinel_password=another").lock("x").acquire().release()
        for url in (deployment.url, f"{deployment.url}?sentinel_password=wr0ng"):
            with pytest.raises(Misuse, match=r"Sentinel at \S+ refused the user or password.*sentinel_password"):
                connect(url, patience_s=2).lock("x").acquire()


# -- clients of the user's own


def test_the_user_of_the_guide_to_least_privilege_can_do_everything(
    sentinel_url: str, sentinel_session: SentinelDeployment
) -> None:
    make_redis_user(sentinel_session.servers, "Sentinel")
    can_do_everything(as_user(sentinel_url, "app:s3cret"))


def test_the_users_own_sentinel_clients_are_accepted(
    sentinel_url: str, sentinel_session: SentinelDeployment, observer: Look
) -> None:
    hosts = [("127.0.0.1", sentinel.port) for sentinel in sentinel_session.sentinels]
    own = Sentinel(hosts, socket_timeout=30)
    with holdfast.connect(own.master_for(SERVICE)) as client, client.lock("x") as lease:
        assert observer(sentinel_url).holders("x") == [lease.token]
    with pytest.raises(Misuse, match="master_for"):
        holdfast.connect(own.slave_for(SERVICE)).lock("x").acquire()


def test_the_users_own_asyncio_sentinel_client_is_accepted(
    sentinel_url: str, sentinel_session: SentinelDeployment, observer: Look
) -> None:
    import asyncio

    look = observer(sentinel_url)

    async def main() -> None:
        hosts = [("127.0.0.1", sentinel.port) for sentinel in sentinel_session.sentinels]
        own = AsyncSentinel(hosts, socket_timeout=30)
        async with aio.connect(own.master_for(SERVICE)) as client, client.lock("x") as lease:
            assert await asyncio.to_thread(look.holders, "x") == [lease.token]

    asyncio.run(main())


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_finds_the_primary_for_itself(sentinel_url: str, observer: Look) -> None:
    look = observer(sentinel_url)
    with holdfast.connect(sentinel_url) as client, client.lock("x", ttl_s=30) as lease:
        child = os.fork()
        if child == 0:
            code = 1
            try:
                with client.lock("y"):
                    code = 0 if client.lock("x").try_acquire() is None else 2
            finally:
                os._exit(code)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert look.holders("x") == [lease.token]


def test_the_doctor_asks_the_replica_as_well_since_it_may_be_the_next_primary(
    sentinel_session: SentinelDeployment, sentinel_url: str
) -> None:
    replica = sentinel_session.replica
    for name, value in (("maxmemory", "200mb"), ("maxmemory-policy", "allkeys-lru")):
        sentinel_session.ask(replica, "CONFIG", "SET", name, value)
    try:
        report = examine(engine_for(sentinel_url), measure_s=0.02, watch_s=0.01)
    finally:
        sentinel_session.ask(replica, "CONFIG", "SET", "maxmemory", "0")
        sentinel_session.ask(replica, "CONFIG", "SET", "maxmemory-policy", "noeviction")
    found = {(one.severity, one.check): one.where for one in report.findings}
    assert found["unsafe", "eviction"] == (f"127.0.0.1:{replica.port}",)
    assert ("unsafe", "role") not in found
    assert found["risky", "replicas"] == (f"127.0.0.1:{sentinel_session.primary.port}",)
    assert ("fine", "sentinels") in found
    assert [one.check for one in report.findings if one.check == "failover"]


def test_celery_s_url_finds_the_only_service_and_does_not_guess_among_two(patient: SentinelDeployment) -> None:
    login = patient.url.partition("://")[2].rpartition("@")[0]
    url = ";".join(f"sentinel://{login}@127.0.0.1:{one.port}/0" for one in patient.sentinels)
    with holdfast.connect(url) as celery, holdfast.connect(patient.url) as own, celery.lock("a"):
        assert own.lock("a").try_acquire() is None
        for sentinel in patient.sentinels:
            patient.ask(sentinel, "SENTINEL", "MONITOR", "other", "127.0.0.1", patient.primary.port, 2)
        with holdfast.connect(url) as later, pytest.raises(Misuse, match="master_name"):
            later.lock("a").try_acquire()
        with holdfast.connect(f"{url}?master_name={SERVICE}") as named:
            assert named.lock("a").try_acquire() is None
