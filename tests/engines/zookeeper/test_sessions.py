"""A session opens past a silent host, outlasts the leases that it is trusted for, and survives deleted znodes."""

import contextlib
import os
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
from kazoo.client import KazooClient

import holdfast
from holdfast.engines.zookeeper import client as kazoo_client
from holdfast.engines.zookeeper.target import ZooKeeperTarget
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperEnsemble, ZooKeeperServer
from tests.support.zookeeper_live import session_of

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="the faults are a Unix's")]


@pytest.mark.parametrize("is_off", [True, False], ids=["off", "hung"])
def test_a_new_client_passes_a_silent_host_within_its_timeout(
    zookeeper_url: str, monkeypatch: pytest.MonkeyPatch, is_off: bool
) -> None:
    # All times are stretched, so that a busy machine cannot fail the test.
    monkeypatch.setattr(kazoo_client, "CONNECT_S", 20.0)
    monkeypatch.setattr(ZooKeeperTarget, "silence_s", 20.0)
    with socket.create_server(("127.0.0.1", 0), backlog=0) as silent, contextlib.ExitStack() as stack:
        if is_off:  # a full backlog drops new connections
            stack.enter_context(socket.create_connection(silent.getsockname()))
        hosts = f"127.0.0.1:{silent.getsockname()[1]},{zookeeper_url.partition('://')[2]}"
        with holdfast.connect(KazooClient(hosts, timeout=40, randomize_hosts=False)) as hf:
            hf.lock("x", timeout_s=10).acquire().release()


@pytest.mark.parametrize("deleted", ["/holdfast", "/holdfast/n:/t"])
def test_a_client_goes_on_after_its_znodes_were_deleted(zookeeper_session: ZooKeeperServer, deleted: str) -> None:
    url = zookeeper_session.new_url()
    with holdfast.connect(f"{url}?ttl_s=2") as hf, contextlib.closing(zookeeper_session.client()) as operator:
        hf.lock("x").acquire().release()
        operator.delete(url.removeprefix(zookeeper_session.url) + deleted, recursive=True)
        operator.stop()
        with hf.lock("x", timeout_s=15) as lease:
            hf.cell("ledger").open(lease).put(b"written")


def test_a_rate_limit_goes_on_after_its_znodes_were_deleted(zookeeper_session: ZooKeeperServer) -> None:
    url = zookeeper_session.new_url()
    with holdfast.connect(url, patience_s=15) as hf, contextlib.closing(zookeeper_session.client()) as operator:
        limit = hf.rate_limit("partner", calls=5, per_s=2)
        assert limit.take()
        operator.delete(url.removeprefix(zookeeper_session.url) + "/holdfast", recursive=True)
        operator.stop()
        eventually(limit.take)


FREEZING = """
import os, signal, sys, time
import holdfast

events = []
hf = holdfast.connect(sys.argv[1], patience_s=30, hooks=[events.append])
hf.ping()
{before}
os.kill(os.getpid(), signal.SIGSTOP)
{after}
"""


@contextlib.contextmanager
def frozen(url: str, frozen_s: float, *, before: str = "", after: str) -> Iterator[str]:
    """Run a client that freezes between two pieces of code, and yield the first line that it prints."""
    argv = [sys.executable, "-uc", FREEZING.format(before=before, after=after), url]
    with subprocess.Popen(argv, stdout=subprocess.PIPE, text=True) as process:
        try:
            os.waitpid(process.pid, os.WUNTRACED)
            time.sleep(frozen_s)
            process.send_signal(signal.SIGCONT)
            assert process.stdout is not None
            yield process.stdout.readline()
        finally:
            process.kill()


@pytest.mark.slow
def test_a_lease_that_begins_after_a_freeze_outlives_the_only_follower(tmp_path: Path) -> None:
    """The follower dies before it has told the leader that the client is back, which it does every half tick."""
    ensemble = ZooKeeperEnsemble(tmp_path)
    for server in ensemble.servers:
        server.settings += "tickTime=2000\n"
    with ensemble, holdfast.connect(ensemble.leader().url, patience_s=30) as hf:
        hf.ping()
        follower = next(ensemble.followers())
        assert follower.process is not None
        before = 'hf.lock("x").acquire().release()'
        after = f"""
lease = hf.lock("x").acquire()
os.kill({follower.process.pid}, signal.SIGKILL)
print(time.monotonic() + lease.remaining_s)
time.sleep(100)
"""
        with frozen(follower.url, 14, before=before, after=after) as trusted_until, hf.lock("x", timeout_s=60):
            assert time.monotonic() > float(trusted_until)


@pytest.mark.slow
def test_a_holder_stays_sure_of_its_lease_through_a_freeze(zookeeper_ensemble: ZooKeeperEnsemble) -> None:
    before = """
lease = hf.lock("x").acquire()
connection = hf.session.runtime.link.session.client._connection
first_socket = connection._socket
"""
    after = """
while events[-1].kind == "held":
    time.sleep(0.05)
print({event.kind for event in events} - {"held"}, "same" if connection._socket is first_socket else "reconnected")
"""
    with frozen(zookeeper_ensemble.url, 9.5, before=before, after=after) as printed:
        assert printed == "{'renewed'} reconnected\n"


@pytest.mark.slow
def test_a_longer_session_than_asked_for_makes_no_idle_client_reconnect(tmp_path: Path) -> None:
    with (
        ZooKeeperServer(tmp_path, "minSessionTimeout=60000\n") as server,
        holdfast.connect(f"{server.url}?ttl_s=2", patience_s=60) as hf,
    ):
        hf.cell("x").read()
        session = session_of(hf)
        session._has_followers = True  # this spares the test two more servers
        time.sleep(3)  # longer than the margin that the client has asked for, but no ping is due yet
        assert session.is_usable()
