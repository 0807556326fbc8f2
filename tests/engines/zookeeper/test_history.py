"""A session that is opened after a restore notices it by what its client, or the parent of a fork, has seen before."""

import contextlib
import math
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from kazoo.security import OPEN_ACL_UNSAFE, READ_ACL_UNSAFE

import holdfast
from holdfast._runtime.threads import drive
from holdfast.core.recovery import end_delay
from holdfast.engines.zookeeper import history
from holdfast.engines.zookeeper.requests import Create2
from holdfast.engines.zookeeper.session import ZooKeeperSession
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperEnsemble
from tests.engines.zookeeper.test_cluster import back_up, each_of, restore, servers  # noqa: F401
from tests.support.zookeeper_live import LONG, is_in_doubt, session_of

pytestmark = [pytest.mark.live, pytest.mark.slow]

FAMILY = """
import os, sys, warnings, holdfast

warnings.simplefilter("ignore")
client = holdfast.connect(sys.argv[1], patience_s=60.0)
for number in range(20):
    client.lock(f"free-{number}").acquire().release()
if not os.fork():
    print("forked", flush=True)
    for line in sys.stdin:
        if not os.fork():
            with client:
                print(client.lock("x", ttl_s=float(line)).try_acquire() is not None, flush=True)
            os._exit(0)
        os.wait()
    os._exit(0)
os.wait()
"""


@contextlib.contextmanager
def paused_parent(url: str) -> Iterator[Callable[[float], bool]]:
    """Yield a function that says whether a new forked child of a used client gets a free lock with this TTL.

    The parent is paused, so that it cannot notice a loss and tell its children through ZooKeeper.
    """
    command = [sys.executable, "-c", FAMILY, url]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as parent:

        def is_child_admitted(ttl_s: float) -> bool:
            print(ttl_s, file=parent.stdin, flush=True)
            return {"True\n": True, "False\n": False}[parent.stdout.readline()]

        try:
            assert parent.stdout.readline() == "forked\n"
            parent.send_signal(signal.SIGSTOP)
            yield is_child_admitted
        finally:
            parent.kill()


def use(url: str, times: int = 1) -> None:
    with holdfast.connect(url, patience_s=60.0) as client:
        for _ in range(times):
            client.lock("other").acquire(timeout_s=60).release()


def restart_all(ensemble: Any) -> None:
    for server in each_of(ensemble):
        server.kill()
    ensemble.start()


@pytest.mark.parametrize("ttl_s", [15, 20], ids=["the default TTL", "a TTL with its own session"])
def test_a_forked_child_notices_a_restore(servers: Any, ttl_s: float) -> None:  # noqa: F811
    use(servers.url)
    back_up(servers)
    with paused_parent(servers.url) as is_child_admitted:
        restore(servers)
        assert not is_child_admitted(ttl_s)


@pytest.mark.parametrize("has_election", [False, True], ids=["in a new epoch", "in a repeated epoch"])
def test_the_writes_of_new_clients_do_not_hide_a_restore(
    zookeeper_ensemble: ZooKeeperEnsemble, has_election: bool
) -> None:
    url = zookeeper_ensemble.url
    use(url)
    back_up(zookeeper_ensemble)
    if has_election:
        restart_all(zookeeper_ensemble)
    with paused_parent(url) as is_child_admitted:
        restore(zookeeper_ensemble)
        use(url, times=100)
        assert not is_child_admitted(15)


def test_later_children_do_not_begin_the_recovery_delay_again(zookeeper_ensemble: ZooKeeperEnsemble) -> None:
    url = zookeeper_ensemble.url
    use(url)
    back_up(zookeeper_ensemble)
    with paused_parent(url) as is_child_admitted:
        restore(zookeeper_ensemble)
        assert not is_child_admitted(15)
        time.sleep(2.5)  # the recovery delay of a lock with a TTL of 2 s
        assert is_child_admitted(2)


def test_a_forked_child_is_not_held_back_by_restarts_with_data(servers: Any) -> None:  # noqa: F811
    with paused_parent(servers.url) as is_child_admitted:
        restart_all(servers)
        use(servers.url)
        assert is_child_admitted(15)


@pytest.mark.parametrize("api_name", ["sync", "aio"])
def test_an_idle_client_notices_a_restore_to_a_time_when_it_was_connected(
    zookeeper_ensemble: ZooKeeperEnsemble, connect: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The backup has its session, and it has no claims that the server could contradict."""
    monkeypatch.setattr(history, "REWRITE_S", math.inf)
    client = connect(f"{zookeeper_ensemble.url}?{LONG}", patience_s=60.0)
    client.ping()
    seen = session_of(client).history.seen
    first = seen().canary
    client.lock("x").acquire().release()
    assert seen().canary == first  # not with every write
    back_up(zookeeper_ensemble)
    monkeypatch.setattr(history, "REWRITE_S", 0.0)
    client.lock("x").acquire().release()
    eventually(lambda: seen().canary != first)
    restore(zookeeper_ensemble)
    client.ping()
    assert client.session.engine.continuity.noticed_at > -math.inf


@pytest.mark.parametrize("api_name", ["sync"])
def test_a_client_that_may_not_write_the_canary_still_gets_locks(
    zookeeper_ensemble: ZooKeeperEnsemble, connect: Callable[..., Any]
) -> None:
    first = connect(zookeeper_ensemble.url, patience_s=60.0)
    first.ping()
    session = session_of(first)
    session.client.set_acls(session.history.seen().canary.path, READ_ACL_UNSAFE)
    client = connect(zookeeper_ensemble.url, patience_s=60.0)
    client.lock("x").acquire(timeout_s=60).release()
    assert session_of(client).history.seen().canary is None
    assert not is_in_doubt(client)


@pytest.mark.parametrize("api_name", ["sync"])
def test_the_loss_board_is_open_if_an_anonymous_client_wins_the_race_to_create_the_namespace(
    zookeeper_ensemble: ZooKeeperEnsemble, connect: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a loss of all data, all clients find the namespace missing at the same time."""
    url = zookeeper_ensemble.url
    create_parents = ZooKeeperSession._create_parents

    def come_second(session: ZooKeeperSession, cells: str) -> Any:
        state = session.state
        yield [Create2(path, b"", OPEN_ACL_UNSAFE, 0) for path in (state.root, state.space)]
        return (yield from create_parents(session, cells))

    monkeypatch.setattr(ZooKeeperSession, "_create_parents", come_second)
    operator = connect(url.replace("://", "://bob:secret@"), patience_s=60.0)
    drive(end_delay(operator.session))
    session = session_of(operator)
    acl, _ = session.client.get_acls(f"{session.state.space}/l")
    assert acl == OPEN_ACL_UNSAFE


@pytest.mark.parametrize("api_name", ["sync"])
@pytest.mark.parametrize("owner", ["", "bob:secret@"], ids=["open", "with a login"])
def test_the_canary_and_the_loss_board_are_as_open_as_their_namespace(
    zookeeper_ensemble: ZooKeeperEnsemble, connect: Callable[..., Any], owner: str
) -> None:
    """The first client after an election may be an operator's command with a login."""
    url = zookeeper_ensemble.url
    use(url.replace("://", f"://{owner}"))
    restart_all(zookeeper_ensemble)
    operator = connect(url.replace("://", "://bob:secret@"), patience_s=60.0)
    operator.ping()
    session = session_of(operator)
    drive(end_delay(operator.session))
    board = f"{session.state.space}/l"
    for path in (session.history.seen().canary.path, board, f"{board}/ended"):
        acl, _ = session.client.get_acls(path)
        assert [entry.id.scheme for entry in acl] == ["digest" if owner else "world"]
