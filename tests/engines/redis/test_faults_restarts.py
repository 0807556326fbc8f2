"""Redis servers that restart, lose their scripts, run out of memory, or have their clock changed."""

import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from holdfast import LeaseLost, StaleToken, Unavailable
from holdfast._transport.redis.script import Script
from holdfast.engines.redis import lock_scripts, scripts
from holdfast.lab.servers import eventually
from tests.support.client_control import renew_now, set_patience
from tests.support.redis_live import LiveRedis, gone, renewed

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]


def test_leases_go_on_through_a_restart_with_persistence(tmp_path: Path, connect: Connect) -> None:
    folder = tmp_path / "kept"
    folder.mkdir()
    server = LiveRedis(folder, "--appendonly", "yes", "--appendfsync", "always")
    try:
        client = connect(server.url)
        lease = client.lock("x", ttl_s=60.0).acquire()
        opened = client.cell("ledger").open(lease)
        opened.put(b"before")
        server.restart()
        assert client.lock("x").try_acquire() is None
        renewed(lease, client)
        assert lease.state == "HELD"
        opened.put(b"after")
        lease.release()
        following = client.lock("x").acquire(timeout_s=60)
        assert following.token > lease.token
        assert server.cell("ledger").value == b"after"
        following.release()
    finally:
        server.close()


@pytest.mark.quick_on("aio")
def test_a_restart_without_persistence_ends_leases_and_queues_waiters_anew(server: LiveRedis, connect: Connect) -> None:
    client = connect(server.url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    lost = threading.Event()
    lease.on_lost(lost.set)
    waiters = [connect(server.url) for _ in range(3)]
    entered: list[Any] = []

    def wait(waiter: Any) -> None:
        entered.append(waiter.lock("x", ttl_s=9.0).acquire(timeout_s=60))
        entered[-1].release()

    threads = [threading.Thread(target=wait, args=(waiter,)) for waiter in waiters]
    for thread in threads:
        thread.start()
    eventually(lambda: server.waiters("x") == 3)
    server.restart()
    eventually(lambda: renew_now(client) and lost.is_set())
    assert lease.state == "LOST"
    for thread in threads:
        thread.join(60)
    tokens = [one.token for one in entered]
    assert len(tokens) == 3
    assert tokens == sorted(tokens)
    assert tokens[0] > lease.token
    with pytest.raises(LeaseLost):
        lease.release()
    gone(server, "x")


def test_a_waiter_survives_a_server_that_is_away_for_a_while(server: LiveRedis, connect: Connect) -> None:
    client, other = connect(server.url), connect(server.url)
    lease = client.lock("x", ttl_s=0.6).acquire()
    entered: list[Any] = []
    thread = threading.Thread(target=lambda: entered.append(other.lock("x", ttl_s=9.0).acquire(timeout_s=60)))
    thread.start()
    eventually(lambda: server.waiters("x") == 1)
    server.kill()
    assert lease.wait_lost(60)
    server.start()
    thread.join(60)
    assert entered[0].token > lease.token
    assert entered[0].state == "HELD"
    entered[0].release()


@pytest.mark.quick_on("aio")
def test_a_script_flush_in_the_middle_is_not_noticed(server: LiveRedis, connect: Connect) -> None:
    flush = server.client.script_flush
    client, other = connect(server.url), connect(server.url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    flush()
    opened = client.cell("ledger").open(lease)
    flush()
    opened.put(b"one")
    flush()
    entered: list[Any] = []
    thread = threading.Thread(target=lambda: entered.append(other.lock("x", ttl_s=60.0).acquire(timeout_s=60)))
    thread.start()
    eventually(lambda: server.waiters("x") == 1)
    flush()
    renewed(lease, client)
    flush()
    lease.release()
    thread.join(60)
    flush()
    entered[0].release()
    assert server.claims("x") == ()
    assert server.cell("ledger").value == b"one"


@pytest.mark.quick_on("aio")
def test_a_full_server_refuses_new_claims_with_a_clear_error_and_allows_renewals_and_releases(
    server: LiveRedis, connect: Connect
) -> None:
    client, patient = connect(server.url), connect(server.url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    entered: list[Any] = []
    thread = threading.Thread(target=lambda: entered.append(patient.lock("x", ttl_s=60.0).acquire(timeout_s=60)))
    thread.start()
    eventually(lambda: server.waiters("x") == 1)
    newcomer = connect(server.url)
    set_patience(newcomer, 1.0)
    server.client.config_set("maxmemory", "1")
    for refused in (newcomer.lock("new").acquire, newcomer.lock("x").acquire):
        with pytest.raises(Unavailable, match=r"the enter request to redis failed.*out of memory.*raise maxmemory"):
            refused()
    renew_now(patient)
    renewed(lease, client)
    assert lease.state == "HELD"
    lease.release()
    thread.join(60)
    assert entered[0].state == "HELD"
    entered[0].release()
    server.client.config_set("maxmemory", "0")
    assert server.claims("x") == server.claims("new") == ()


@pytest.fixture
def step(server: LiveRedis, monkeypatch: pytest.MonkeyPatch) -> Callable[[int], None]:
    """Steps the clock that scripts see (TIME is the only clock they have) by so many seconds, from now on.

    The server's key expiry keeps the true clock: keys live longer than the leases in them in any case.
    """
    skew = "local time = call('TIME')\ntime[1] = time[1] + (call('GET', 'skew') or 0)"
    places = [(scripts, name) for name in ("ENTER", "LEAVE", "RENEW", "LOOK", "COUNT_CLAIMS")]
    places += [(lock_scripts, f"{name}_LOCK") for name in ("ENTER", "LEAVE", "LOOK")]
    for module, name in (*places, (lock_scripts, "RENEW_LOCKS"), (lock_scripts, "COUNT_IN_LOCKS")):
        script: Script = getattr(module, name)
        text = script.by_text.split(b"\r\n", 3)[3].rsplit(b"\r\n", 1)[0].decode()
        assert "local time = call('TIME')" in text
        monkeypatch.setattr(module, name, Script(text.replace("local time = call('TIME')", skew)))
    return lambda seconds: server.client.set("skew", seconds)


def test_a_server_clock_stepped_back_neither_locks_for_ever_nor_lowers_tokens(
    server: LiveRedis, connect: Connect, step: Callable[[int], None]
) -> None:
    client, dead = connect(server.url), connect(server.url)
    abandoned = dead.lock("x", ttl_s=1.0, renew=False).acquire()
    kept = client.lock("kept", ttl_s=60.0).acquire()
    step(-3 * 86400)
    renewed(kept, client)
    assert kept.state == "HELD"
    lease = client.lock("x").acquire(timeout_s=60)
    assert lease.token > abandoned.token
    assert abandoned.state == "LOST"
    lease.release()
    kept.release()
    assert not server.client.exists("holdfast:{:lock:kept}:h")
    again = client.lock("kept").acquire()
    assert again.token > kept.token
    again.release()


def test_after_the_server_clock_steps_forward_leases_are_reported_lost_and_tokens_rise(
    server: LiveRedis, connect: Connect, step: Callable[[int], None]
) -> None:
    client, other = connect(server.url), connect(server.url)
    lease = client.lock("x", ttl_s=60.0).acquire()
    opened = client.cell("ledger").open(lease)
    step(3 * 86400)
    following = other.lock("x").acquire(timeout_s=60)
    assert following.token > lease.token
    renew_now(client)
    assert lease.wait_lost(60)
    after = other.cell("ledger").open(following)
    with pytest.raises(StaleToken, match=r"writes to .* are refused, because another holder"):
        opened.put(b"late")
    after.put(b"right")
    following.release()
    step(0)  # and back again: tokens do not fall with the clock
    last = other.lock("x").acquire(timeout_s=60)
    assert last.token > following.token
    last.release()
    assert server.claims("x") == ()
