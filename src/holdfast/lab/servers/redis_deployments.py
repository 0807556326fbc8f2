"""Redis on several servers: a primary with replicas and three sentinels, or a cluster of six nodes."""

import contextlib
import socket
from collections.abc import Sequence
from pathlib import Path
from typing import Any, override

import redis

from .redis import RedisServer
from .server import eventually, find_program, free_port
from .several import ServerGroup

SERVICE = "mymaster"
"""The name under which the sentinels know the primary."""


class Sentinel(RedisServer):
    """A Redis sentinel. It watches the primary, and promotes a replica if the primary fails."""

    def __init__(self, folder: Path, primary_port: int, down_after_ms: int, *lines: str) -> None:
        super().__init__(folder)
        watched = f"sentinel monitor {SERVICE} 127.0.0.1 {primary_port} 2"
        times = [
            f"sentinel down-after-milliseconds {SERVICE} {down_after_ms}",
            f"sentinel failover-timeout {SERVICE} 4000",
        ]
        config = ["bind 127.0.0.1", f"dir {folder}", watched, *times, *lines, ""]
        (folder / "sentinel.conf").write_text("\n".join(config))

    @override
    def argv(self) -> list[str]:
        binary = find_program("redis", "redis-sentinel", "valkey-sentinel", package="redis-sentinel")
        return [binary, str(self.folder / "sentinel.conf"), "--port", str(self.port)]


def ask(port: int, *words: Any, password: str = "") -> Any:
    """Send a command to the local Redis server at ``port``, and return the raw reply.

    The further arguments are the words of the command, as in ``ask(6379, "INFO", "replication")``.
    """
    made: Any = redis.Redis("127.0.0.1", port, password=password or None, socket_timeout=5, protocol=2)
    with made as client:
        client.response_callbacks.clear()
        return client.execute_command(*words)


def info(port: int, section: str, password: str = "") -> dict[str, str]:
    """Return the reply of a Redis server to a command such as ``INFO REPLICATION`` as a dictionary."""
    text = ask(port, *section.split(" "), password=password).decode()
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def _folder(folder: Path) -> Path:
    folder.mkdir()
    return folder


class SentinelDeployment(ServerGroup[RedisServer]):
    """A Redis primary, its ``replicas``, and three sentinels, for tests."""

    # Clients need the `password` for the primary and the replicas, but not for the sentinels.

    def __init__(self, folder: Path, password: str = "", *, down_after_ms: int = 20000, replicas: int = 1) -> None:
        secret = ["--requirepass", password, "--masterauth", password] if password else []
        quick = ["--repl-ping-replica-period", "1", "--repl-diskless-sync-delay", "0", "--repl-timeout", "5"]
        self.servers = [RedisServer(_folder(folder / f"r{n}"), *quick, *secret) for n in range(1 + replicas)]
        self.password = password
        self.down_after_ms = down_after_ms
        self._folder = folder
        self.sentinels: list[Sentinel] = []

    @property
    def url(self) -> str:
        hosts = ",".join(f"127.0.0.1:{sentinel.port}" for sentinel in self.sentinels)
        login = f":{self.password}@" if self.password else ""
        return f"redis+sentinel://{login}{hosts}/{SERVICE}"

    def ask(self, server: RedisServer, *words: Any) -> Any:
        """Send a command to one of the Redis servers, and return the reply."""
        return ask(server.port, *words, password="" if isinstance(server, Sentinel) else self.password)

    @property
    def primary(self) -> RedisServer:
        """The Redis server that most of the reachable sentinels regard as the primary."""
        named: list[int] = []
        for sentinel in self.sentinels:
            with contextlib.suppress(redis.RedisError):
                answer = self.ask(sentinel, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE)
                named.append(int(answer[1]))
        port = max(named, key=named.count)
        return next(server for server in self.servers if server.port == port)

    @property
    def replica(self) -> RedisServer:
        """The first Redis server that is not the primary."""
        primary = self.primary
        return next(server for server in self.servers if server is not primary)

    def is_settled(self) -> bool:
        """Return whether the replicas follow the primary, and all sentinels know the replicas and each other."""
        try:
            replication = info(self.primary.port, "INFO REPLICATION", self.password)
            return self._all_replicas_show("state=online", replication) and all(map(self._knows_all, self.sentinels))
        except redis.RedisError:
            return False

    def _all_replicas_show(self, text: str, replication: dict[str, str]) -> bool:
        return all(text in replication.get(f"slave{n}", "") for n in range(len(self.servers) - 1))

    def _knows_all(self, sentinel: Sentinel) -> bool:
        flat = self.ask(sentinel, "SENTINEL", "MASTER", SERVICE)
        state = dict(zip(flat[::2], flat[1::2], strict=True))
        wanted = {b"num-slaves": b"%d" % (len(self.servers) - 1), b"num-other-sentinels": b"2", b"flags": b"master"}
        return all(state[name] == value for name, value in wanted.items())

    def has_caught_up(self) -> bool:
        """Return whether the replicas have received all writes of the primary."""
        replication = info(self.primary.port, "INFO REPLICATION", self.password)
        return self._all_replicas_show(f"offset={replication['master_repl_offset']},", replication)

    def fails_over(self, before: RedisServer, timeout_s: float = 40) -> None:
        """Wait for a failover: return once a Redis server other than ``before`` has become the
        primary and accepts writes.
        """

        def took_over() -> bool:
            with contextlib.suppress(redis.RedisError):
                now = self.primary
                return now is not before and bool(self.ask(now, "ROLE")[0] == b"master")
            return False

        eventually(took_over, timeout_s, "no failover")

    @override
    def start(self) -> None:
        """Start all Redis servers and sentinels, and wait until the sentinels know each other."""
        first, *replicas = self.servers
        first.start()
        for replica in replicas:
            replica.arguments += ("--replicaof", "127.0.0.1", str(first.port))
            replica.start()
        lines = [f"sentinel auth-pass {SERVICE} {self.password}"] if self.password else []
        self.sentinels = [
            Sentinel(_folder(self._folder / f"s{n}"), first.port, self.down_after_ms, *lines) for n in (1, 2, 3)
        ]
        for sentinel in self.sentinels:
            sentinel.start()
        eventually(self.is_settled, 30, "the deployment does not settle")

    def reset(self) -> None:
        """Delete all data, so that another test can use these Redis servers."""
        self.ask(self.primary, "FLUSHALL")

    @override
    def all(self) -> Sequence[RedisServer]:
        return [*self.sentinels, *self.servers]


BUS_ABOVE = 10_000
"""How far the port of a node's cluster bus is above the port for clients. Only Redis 7 and later can change that."""


def _free_port_pair() -> int:
    """Return a free port for a Redis cluster node, such that the matching cluster bus port is free as well."""
    while True:
        port = free_port()
        with contextlib.suppress(OSError), socket.socket() as probe:
            if port + BUS_ABOVE < 32768:  # The OS uses ports from 32768 up for outgoing connections.
                probe.bind(("127.0.0.1", port + BUS_ABOVE))
                return port


class ClusterNode(RedisServer):
    """A node of a Redis cluster for tests."""

    def __init__(self, folder: Path, timeout_ms: int, *arguments: str) -> None:
        quick = ["--cluster-node-timeout", str(timeout_ms), "--cluster-replica-validity-factor", "0"]
        quick += ["--repl-diskless-sync-delay", "0", "--repl-ping-replica-period", "1"]
        super().__init__(folder, "--cluster-enabled", "yes", *quick, *arguments)
        self.port = _free_port_pair()

    @override
    def move(self) -> None:
        self.port = _free_port_pair()

    def ask(self, *words: Any) -> Any:
        return ask(self.port, *words)

    @property
    def id(self) -> str:
        return str(self.ask("CLUSTER", "MYID").decode())

    @property
    def lines(self) -> list[list[str]]:
        """The reply of this Redis cluster node to CLUSTER NODES, as lines that are split into fields."""
        return [line.split(" ") for line in self.ask("CLUSTER", "NODES").decode().splitlines()]

    def known_replicas(self) -> int:
        """Count the replicas whose primary this node knows. It refuses its vote in a failover to any other."""
        # After a handshake it has the flag "slave", but learns whom the replica follows only with the next ping.
        return sum("slave" in fields[2] and fields[3] != "-" for fields in self.lines)


class RedisCluster(ServerGroup[ClusterNode]):
    """A Redis cluster for tests, with three primaries and their replicas."""

    def __init__(self, folder: Path, *arguments: str, replicas: bool = True, timeout_ms: int = 20000) -> None:
        count = 6 if replicas else 3
        self.servers = [ClusterNode(_folder(folder / str(n)), timeout_ms, *arguments) for n in range(count)]

    @property
    def url(self) -> str:
        return "redis+cluster://" + ",".join(f"127.0.0.1:{node.port}" for node in self.servers[:3])

    @override
    def start(self) -> None:
        """Start all nodes of the Redis cluster, and wait until they have found each other."""
        super().start()
        primaries = self.servers[:3]
        replicas = self.servers[3:]
        for number, node in enumerate(primaries):
            node.ask("CLUSTER", "ADDSLOTS", *range(number * 16384 // 3, (number + 1) * 16384 // 3))
            node.ask("CLUSTER", "SET-CONFIG-EPOCH", number + 1)
        for node in self.servers[1:]:
            self.servers[0].ask("CLUSTER", "MEET", "127.0.0.1", node.port)
        eventually(lambda: all(self._knows_all(node) for node in self.servers), 30, "the nodes do not meet")
        for primary, replica in zip(primaries, replicas, strict=False):
            replica.ask("CLUSTER", "REPLICATE", primary.id)
        eventually(self.is_settled, 30, "the cluster does not settle")

    def _knows_all(self, node: ClusterNode) -> bool:
        return len(node.lines) == len(self.servers) and not any("handshake" in fields[2] for fields in node.lines)

    def is_settled(self) -> bool:
        """Return whether the Redis cluster is healthy, and each replica is connected to its primary."""

        def agrees(node: ClusterNode) -> bool:
            flags = [fields[2] for fields in node.lines]
            is_ok = info(node.port, "CLUSTER INFO")["cluster_state"] == "ok"
            sees_failure = any("fail" in flag for flag in flags)
            return is_ok and not sees_failure and node.known_replicas() == len(self.servers) - 3

        def follows(node: ClusterNode) -> bool:
            role = node.ask("ROLE")
            return bool(role[0] == b"slave" and role[3] == b"connected")

        return all(map(agrees, self.servers)) and sum(map(follows, self.servers)) == len(self.servers) - 3

    def owner(self, slot: int) -> ClusterNode:
        """Return the primary server for a hash slot of the Redis cluster."""
        for node in self.servers:
            with contextlib.suppress(redis.RedisError):
                for first, last, primary, *_ in node.ask("CLUSTER", "SLOTS"):
                    if first <= slot <= last:
                        return next(server for server in self.servers if server.port == primary[1])
        raise AssertionError(
            f"no reachable node of the Redis test cluster knows which primary serves the hash slot {slot}"
        )

    def reset(self) -> None:
        """Delete all data, so that another test can use this Redis cluster."""
        for node in self.servers:
            if node.ask("ROLE")[0] == b"master":
                node.ask("FLUSHALL")
