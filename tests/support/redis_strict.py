"""A Sentinel service with two replicas, whose failovers and lagging replicas a test brings about by itself."""

import contextlib
from pathlib import Path

import redis

from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import SERVICE, SentinelDeployment, ask, info

MARKER = "holdfast:{:}:marker"


class StrictService(SentinelDeployment):
    """The Sentinels act only when told to, and promote the first of ``servers`` that they can."""

    def __init__(self, folder: Path) -> None:
        super().__init__(folder, down_after_ms=120_000, replicas=2)
        for priority, server in enumerate(self.servers, 1):
            server.arguments += ("--replica-priority", str(priority))

    @property
    def strict_url(self) -> str:
        return f"{self.url}?wait_replicas=strict"

    def start(self) -> None:
        super().start()
        for sentinel in self.sentinels:
            self.ask(sentinel, "SENTINEL", "SET", SERVICE, "failover-timeout", "60000")
        eventually(self._are_processes_known, 60)

    def _are_processes_known(self) -> bool:
        states = [state for sentinel in self.sentinels for state in self.ask(sentinel, "SENTINEL", "SLAVES", SERVICE)]
        return all(state[state.index(b"runid") + 1] for state in states)

    def is_roll_current(self) -> bool:
        """Return whether each replica has a roll that names the processes of both."""
        primary = self.primary
        replicas = [server for server in self.servers if server is not primary]
        runs = [info(replica.port, "INFO SERVER")["run_id"].encode() for replica in replicas]
        rolls = [ask(replica.port, "HGET", MARKER, "roll") or b"" for replica in replicas]
        return all(run in roll for run in runs for roll in rolls)

    def crash(self) -> RedisServer:
        """Kill the primary, and return it once another server leads and the third follows that."""
        dead = self.primary
        survivors = [server for server in self.servers if server is not dead]
        dead.kill()
        for server in survivors:
            _allow_login(server)
        eventually(lambda: self.sentinels[0].command("SENTINEL", "FAILOVER", SERVICE).startswith(b"+OK"), 60)
        self.fails_over(dead, 60)
        eventually(lambda: self._has_followers(1) and self._is_named_by_all(), 60)
        return dead

    def rejoin(self, server: RedisServer) -> None:
        """Start a dead server as a replica, and wait until the Sentinels know it and have ended the failover."""
        server.arguments += ("--replicaof", "127.0.0.1", str(self.primary.port))
        server.start()
        eventually(lambda: self.is_settled() and self._are_processes_known(), 120)

    def _has_followers(self, count: int) -> bool:
        with contextlib.suppress(redis.ConnectionError):  # Sentinel closes the connections of a server that it changes
            return sum(int(offset) > 0 for _, _, offset in ask(self.primary.port, "ROLE")[2]) == count
        return False

    def _is_named_by_all(self) -> bool:
        named = [self.ask(sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE) for sentinel in self.sentinels]
        return all(address == named[0] for address in named)


def cut_off(replica: RedisServer) -> None:
    """Stop a replica's replication with a login that its primary refuses. It keeps its data and its offset."""
    ask(replica.port, "CONFIG", "SET", "masteruser", "nobody")
    ask(replica.port, "CONFIG", "SET", "masterauth", "wrong")
    ask(replica.port, "CLIENT", "KILL", "TYPE", "master")


def reconnect(replica: RedisServer) -> None:
    _allow_login(replica)
    eventually(lambda: ask(replica.port, "ROLE")[3] == b"connected", 60)


def _allow_login(replica: RedisServer) -> None:
    ask(replica.port, "CONFIG", "SET", "masterauth", "")
    ask(replica.port, "CONFIG", "SET", "masteruser", "")


def is_proven(successor: RedisServer) -> bool:
    """Return whether the marker says that the promotion has lost nothing. A client must have noticed the promotion."""
    promoted, intact = ask(successor.port, "HMGET", MARKER, "promoted", "intact")
    assert int(promoted) > 0
    return bool(promoted == intact)
