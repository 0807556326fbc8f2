"""What happens to a deployment. Each event returns once the deployment serves again.

- ``failover``: ``SENTINEL FAILOVER`` once the replica has caught up, ``CLUSTER FAILOVER``, etcd's transfer of
  leadership, ``replSetStepDown``, or a clean stop of PostgreSQL and a promotion.
- ``rolling``: each server is stopped cleanly and started again; the primary last, after a planned failover where there
  is one.
- ``replace``: a member without data takes the place and address of a follower; then comes a planned failover.
- ``reshard``: every slot that has keys moves to another primary, four keys a second.
- ``login``: etcd's tokens (JWT) expire every 8 s; on the other servers, a login lasts as long as its connection.
- ``restart``, ``crash``: all members sync their writes, and are started again with their data: after a clean stop, or
  after SIGKILL.
- ``kill``, ``hang``: the primary gets SIGKILL or SIGSTOP, and stays away.
- ``cut``: the primary, one sentinel and one process of clients are cut off from the rest, until 27.5 s after another
  member has taken over.
- ``follower``: a follower gets SIGSTOP, and stays away.
- ``return``, ``wake``: as ``kill`` and ``hang``, but the old primary is back as soon as it has been replaced; nobody
  fences PostgreSQL's.
- ``followers``: both replicas get SIGSTOP, and go on after 6 s.
- ``twice``: as ``return``; once the deployment has been whole for 16 s, the new primary is killed too.
- ``lag``, ``lag-both``: one replica, or both, cannot connect to the primary for 1.2 s; then the primary is killed.
- ``lag-promoted``: as ``lag``, and the replica that lags is promoted.
- ``lag-restart``: as ``lag``; the other replica dies with the primary, and restarts from a snapshot older than the lag.
- ``kill-replace``: a replica dies with the primary, and a server without data takes its place.
- ``kill-silent``: a replica gets SIGSTOP, the primary is killed, and the replica goes on 6 s after the promotion.
- ``kill-mixed``: a client without ``wait_replicas`` takes a lock; then the primary is killed.
- ``cut-pair``: as ``cut``, but one of the two replicas stays with the primary.
- ``empty``, ``recovery``: all members are killed, and start without data; ``recovery`` has ``recovery_s=15`` in the
  URL.
- ``restore``: all members are killed, and start from a snapshot of their disks, taken before the leaders were elected.
- ``move``, ``move-recovery``: the address moves to an empty server that has run for longer than a lease;
  ``move-recovery`` has ``recovery_s=15`` in the URL.
"""

from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from ...sync.client import connect
from ..servers import ServerProcess
from .asking import WAIT_S
from .deployment import StormCluster, Stuck

LAG_S = 1.2
"""For how long a replica lags before its primary dies."""

HANG_S = 6.0
"""For how long replicas hang before they go on."""

LEARN_S = 16.0
"""How long clients may need to learn of a replica's new process: sentinels ask every 10 s, and clients every 5 s."""


class Stage(NamedTuple):
    """What an event acts on."""

    servers: StormCluster[Any]
    near_pid: int
    """The process of the clients that a cut leaves with the primary."""
    restore: Callable[[], None] | None


class ClusterEvent(NamedTuple):
    """One kind of event."""

    title: str
    act: Callable[[Stage], None]
    is_planned: bool = False
    cuts: bool = False
    needs_backup: bool = False
    has_login: bool = False
    has_recovery: bool = False
    """Whether the clients' URL has ``recovery_s``."""
    needs_sync: bool = False
    """Whether all members stop at once, and keep what they have synced."""

    @property
    def loses_nothing(self) -> bool:
        """Whether every confirmed claim is still there afterwards, so that no client has a reason to wait."""
        return self.is_planned or self.needs_sync


def _fail_over(stage: Stage) -> None:
    stage.servers.hand_over()


def _roll(stage: Stage) -> None:
    stage.servers.roll()


def _replace(stage: Stage) -> None:
    servers = stage.servers
    member = servers.followers()[0]
    servers.shut_down(member)
    servers.replace(member)
    servers.settle()
    servers.hand_over()


def _reshard(stage: Stage) -> None:
    stage.servers.reshard()


def _let_logins_expire(stage: Stage) -> None:
    stage.servers.sleep(stage.servers.ground.ttl_s)


def _restart_cleanly(stage: Stage) -> None:
    servers = stage.servers
    # All at once, or the remaining members would elect another primary.
    with ThreadPoolExecutor(len(servers.members)) as pool:
        list(pool.map(servers.shut_down, servers.members))
    servers.start_again()


def _crash(stage: Stage) -> None:
    for member in stage.servers.members:
        member.kill()
    stage.servers.start_again()


def _move(stage: Stage) -> None:
    stage.servers.move_address()


def _lose_primary(servers: StormCluster[Any], how: Callable[[ServerProcess], None]) -> ServerProcess:
    old: ServerProcess = servers.primary()
    servers.absent.add(old)
    how(old)
    servers.take_over(old)
    return old


def _kill(stage: Stage) -> None:
    _lose_primary(stage.servers, lambda old: old.kill())


def _hang(stage: Stage) -> None:
    _lose_primary(stage.servers, lambda old: old.pause())


def _kill_and_return(stage: Stage) -> None:
    _lose_primary(stage.servers, lambda old: old.kill()).launch()
    stage.servers.absent.clear()


def _hang_and_wake(stage: Stage) -> None:
    _lose_primary(stage.servers, lambda old: old.pause()).resume()
    stage.servers.absent.clear()


def _cut(stage: Stage, followers: Sequence[ServerProcess] = ()) -> None:
    servers = stage.servers

    def cut(old: ServerProcess) -> None:
        near = [*servers.beside(old), *followers]
        servers.absent.update(followers)
        ports = [port for server in near for port in servers.ports(server)]
        servers.ground.network.cut(ports, [stage.near_pid, *(server.process.pid for server in near if server.process)])

    _lose_primary(servers, cut)
    # The far side must outlast the near side's leases, and ZooKeeper's sessions, to be granted their locks.
    servers.sleep(1.5 * servers.ground.ttl_s + 5)
    servers.ground.network.heal()
    servers.absent.clear()


def _hang_follower(stage: Stage) -> None:
    follower = stage.servers.followers()[0]
    stage.servers.absent.add(follower)
    follower.pause()
    stage.servers.go_on_without(follower)


def _hang_followers(stage: Stage) -> None:
    followers = stage.servers.followers()
    for follower in followers:
        follower.pause()
    stage.servers.sleep(HANG_S)
    for follower in followers:
        follower.resume()


def _kill_twice(stage: Stage) -> None:
    _kill_and_return(stage)
    stage.servers.settle()
    stage.servers.sleep(LEARN_S)
    _kill(stage)


def _kill_after_lag(
    servers: StormCluster[Any], lagging: Sequence[ServerProcess], kill: Callable[[ServerProcess], None]
) -> None:
    """Let the primary go on for a moment without the ``lagging`` replicas, and then ``kill`` it."""

    def lag_and_kill(old: ServerProcess) -> None:
        with servers.holding_back(lagging):
            servers.sleep(LAG_S)
            kill(old)

    _lose_primary(servers, lag_and_kill)


def _lag_and_kill(stage: Stage) -> None:
    _kill_after_lag(stage.servers, stage.servers.followers()[:1], lambda old: old.kill())


def _lag_both_and_kill(stage: Stage) -> None:
    _kill_after_lag(stage.servers, stage.servers.followers(), lambda old: old.kill())


def _promote_lagging(stage: Stage) -> None:
    servers = stage.servers
    lagging = servers.followers()[0]
    servers.prefer(lagging)
    _kill_after_lag(servers, [lagging], lambda old: old.kill())
    if servers.primary() is not lagging:
        raise Stuck("the replica that lags was not promoted")


def _restart_only_copy(stage: Stage) -> None:
    servers = stage.servers
    lagging, ahead = servers.followers()
    servers.take_snapshot(ahead)

    def kill_both(old: ServerProcess) -> None:
        old.kill()
        ahead.kill()
        ahead.launch()

    _kill_after_lag(servers, [lagging], kill_both)


def _kill_and_replace(stage: Stage) -> None:
    servers = stage.servers
    remaining, replaced = servers.followers()
    servers.prefer(remaining)

    def kill_both(old: ServerProcess) -> None:
        old.kill()
        replaced.kill()
        servers.replace(replaced)

    _lose_primary(servers, kill_both)


def _kill_beside_silent(stage: Stage) -> None:
    servers = stage.servers
    silent = servers.followers()[0]
    servers.absent.add(silent)
    silent.pause()
    servers.sleep(LAG_S)
    _kill(stage)
    servers.sleep(HANG_S)
    silent.resume()
    servers.absent.remove(silent)


def _kill_among_mixed_clients(stage: Stage) -> None:
    with connect(stage.servers.default_url(), namespace="") as client:
        client.lock("mixed").acquire(WAIT_S).release()
    _kill(stage)


def _cut_pair(stage: Stage) -> None:
    _cut(stage, stage.servers.followers()[:1])
    stage.servers.settle()


def _restart_all(stage: Stage) -> None:
    for member in stage.servers.members:
        member.kill()
    if stage.restore is None:
        stage.servers.start_empty()
    else:
        stage.restore()
    stage.servers.settle()


OF_TWO_REPLICAS = {
    "followers": ClusterEvent("both replicas hang", _hang_followers),
    "twice": ClusterEvent("two primaries killed in turn", _kill_twice),
    "lag": ClusterEvent("one replica lags, primary killed", _lag_and_kill),
    "lag-both": ClusterEvent("both replicas lag, primary killed", _lag_both_and_kill),
    "lag-promoted": ClusterEvent("lagging replica promoted", _promote_lagging),
    "lag-restart": ClusterEvent("one replica lags, the other restarts, primary killed", _restart_only_copy),
    "kill-replace": ClusterEvent("replica replaced, primary killed", _kill_and_replace),
    "kill-silent": ClusterEvent("replica hangs, primary killed", _kill_beside_silent),
    "kill-mixed": ClusterEvent("client without the option, primary killed", _kill_among_mixed_clients),
    "cut-pair": ClusterEvent("primary and one replica cut off", _cut_pair, cuts=True),
}
"""The events that put the proof of ``wait_replicas=strict`` to the test."""

EVENTS = {
    "failover": ClusterEvent("planned failover", _fail_over, is_planned=True),
    "rolling": ClusterEvent("rolling restart", _roll, is_planned=True),
    "replace": ClusterEvent("member replaced", _replace, is_planned=True),
    "reshard": ClusterEvent("reshard", _reshard, is_planned=True),
    "login": ClusterEvent("login expires", _let_logins_expire, is_planned=True, has_login=True),
    "restart": ClusterEvent("all restarted cleanly", _restart_cleanly, needs_sync=True),
    "crash": ClusterEvent("all killed and restarted", _crash, needs_sync=True),
    "kill": ClusterEvent("primary killed", _kill),
    "hang": ClusterEvent("primary hangs", _hang),
    "cut": ClusterEvent("primary cut off", _cut, cuts=True),
    "follower": ClusterEvent("follower hangs", _hang_follower),
    "return": ClusterEvent("killed primary returns", _kill_and_return),
    "wake": ClusterEvent("hung primary wakes", _hang_and_wake),
    **OF_TWO_REPLICAS,
    "empty": ClusterEvent("restart without data", _restart_all),
    "recovery": ClusterEvent("restart without data, with recovery_s", _restart_all, has_recovery=True),
    "restore": ClusterEvent("backup restored", _restart_all, needs_backup=True),
    "move": ClusterEvent("address moved", _move),
    "move-recovery": ClusterEvent("address moved, with recovery_s", _move, has_recovery=True),
}
