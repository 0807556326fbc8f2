"""Redis alone, under Sentinel, as a cluster, and as a quorum. All servers sync every write."""

import contextlib
from collections.abc import Generator, Sequence
from pathlib import Path
from typing import Any, override

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from ..proxy import TcpProxy
from ..servers import ServerProcess
from ..servers.quorum import SYNCED
from ..servers.redis import RedisServer
from ..servers.redis_deployments import BUS_ABOVE, SERVICE, ClusterNode, Sentinel, ask, info
from .deployment import CLIENT_TIMEOUT_S, DETECT_S, Ground, StormCluster, Stuck, Write

library: Any = redis
TIMEOUTS = {"socket_timeout": CLIENT_TIMEOUT_S, "socket_connect_timeout": CLIENT_TIMEOUT_S}


class _OnRedis[R: RedisServer](StormCluster[R]):
    @override
    def version(self) -> str:
        found = info(self.members[0].port, "INFO SERVER")
        return f"Valkey {found['valkey_version']}" if "valkey_version" in found else found["redis_version"]

    @override
    def data(self, member: R) -> list[Path]:
        return [*member.folder.glob("appendonly*"), *member.folder.glob("*.rdb")]

    @override
    def shut_down(self, server: ServerProcess) -> None:
        # A replica that has just synchronized writes a new log, and meanwhile refuses to shut down.
        def is_idle() -> bool:
            told = info(server.port, "INFO PERSISTENCE")
            return "1" not in (told.get("aof_rewrite_in_progress"), told.get("aof_rewrite_scheduled"))

        self.wait("a member to write its log", is_idle)
        super().shut_down(server)

    @override
    def direct_write(self, member: R) -> Write:
        client = self._client(member.port, 1.0)
        return lambda: self._write(client)

    def _write(self, client: Any) -> None:
        client.set("probe", "1")

    def _client(self, port: int, timeout_s: float) -> Any:
        once = Retry(NoBackoff(), 0)
        client = library.Redis("127.0.0.1", port, socket_timeout=timeout_s, retry=once, protocol=2)
        self.ground.stack.callback(client.close)
        return client

    def _follows(self, member: R) -> bool:
        role = ask(member.port, "ROLE")
        return bool(role[0] == b"slave" and role[3] == b"connected")


class SingleRedis(_OnRedis[RedisServer]):
    """One server behind a proxy, as behind a service's address, and a spare to which that address can move."""

    def __init__(self, ground: Ground) -> None:
        super().__init__(ground)
        self.members = [self.own(RedisServer(self.new_folder("first"), *SYNCED))]
        self._spare = self.own(RedisServer(self.new_folder("spare"), *SYNCED))
        self._proxy = ground.stack.enter_context(contextlib.closing(TcpProxy(self.members[0].port)))

    @override
    def start(self) -> None:
        self._spare.start()
        super().start()

    @override
    def url(self, offset: int) -> str:
        return self._proxy.url

    @override
    def leads(self, member: RedisServer) -> bool:
        return member.answers()

    @override
    def is_whole(self) -> bool:
        return self.members[0].answers()

    @override
    def direct_write(self, member: RedisServer) -> Write:
        return self.client_write()  # The address is the deployment, whichever server is behind it.

    @override
    def client_write(self) -> Write:
        client = self._client(self._proxy.port, CLIENT_TIMEOUT_S)
        return lambda: self._write(client)

    @override
    def move_address(self) -> None:
        def is_old() -> bool:
            return int(info(self._spare.port, "INFO SERVER")["uptime_in_seconds"]) > self.ground.ttl_s + 2

        self.wait("the spare to be older than a lease", is_old)
        self._proxy.target = "127.0.0.1", self._spare.port
        self.members.pop().kill()
        self.members.append(self._spare)
        self._proxy.cut()


class _RememberingRedis(RedisServer):
    """A server with a configuration file, in which the sentinels record its role."""

    @override
    def argv(self) -> list[str]:
        program, *arguments = super().argv()
        (self.folder / "redis.conf").touch()
        return [program, str(self.folder / "redis.conf"), *arguments]


class Sentinels(_OnRedis[RedisServer]):
    """A primary, a replica and three sentinels."""

    options = ""
    names: tuple[str, ...] = ("first", "second")

    def __init__(self, ground: Ground) -> None:
        super().__init__(ground)
        for name in self.names:
            server = _RememberingRedis(self.new_folder(name), *SYNCED, "--repl-diskless-sync-delay", "0")
            server.arguments += ("--replica-announce-port", str(self.front(server.port)))
            self.members.append(self.own(server))
        self.sentinels: list[RedisServer] = []
        for number in range(3):
            sentinel = Sentinel(self.new_folder(f"s{number}"), self.front(self.members[0].port), int(1000 * DETECT_S))
            with (sentinel.folder / "sentinel.conf").open("a") as settings:
                settings.write(f"sentinel announce-port {self.front(sentinel.port)}\n")
            self.sentinels.append(self.own(sentinel))

    @override
    def start(self) -> None:
        first, *replicas = self.members
        for replica in replicas:
            (replica.folder / "redis.conf").write_text(f"replicaof 127.0.0.1 {self.front(first.port)}\n")
        for member in self.members:
            member.launch()
        # A sentinel that starts before the replica follows learns of it only ten seconds later.
        self.wait("the replicas to follow", lambda: all(map(self._follows, replicas)))
        for sentinel in self.sentinels:
            sentinel.launch()
        self.settle()

    @override
    def url(self, offset: int) -> str:
        return f"redis+sentinel://{self.addresses(self.sentinels, offset)}/{SERVICE}{self.options}"

    @override
    def leads(self, member: RedisServer) -> bool:
        named = [ask(sentinel.port, "SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE)[1] for sentinel in self.sentinels]
        return named.count(b"%d" % self.front(member.port)) >= 2 and ask(member.port, "ROLE")[0] == b"master"

    @override
    def is_whole(self) -> bool:
        followers = len(self.members) - 1

        def knows_all(sentinel: RedisServer) -> bool:
            primary = _fields(ask(sentinel.port, "SENTINEL", "MASTER", SERVICE))
            replicas = [_fields(replica) for replica in ask(sentinel.port, "SENTINEL", "REPLICAS", SERVICE)]
            flags = [fields[b"flags"] for fields in (primary, *replicas)]
            return flags == [b"master", *[b"slave"] * followers] and primary[b"num-other-sentinels"] == b"2"

        roles = sorted((self.leads(member), self._follows(member)) for member in self.members)
        return roles == [*[(False, True)] * followers, (True, False)] and all(map(knows_all, self.sentinels))

    @override
    def client_write(self) -> Write:
        addresses = [("127.0.0.1", self.front(sentinel.port)) for sentinel in self.sentinels]
        sentinels = library.Sentinel(addresses, **TIMEOUTS)
        client = sentinels.master_for(SERVICE)
        for connected in (*sentinels.sentinels, client):
            self.ground.stack.callback(connected.connection_pool.disconnect)
        return lambda: self._write(client)

    @override
    def hand_over(self) -> None:
        old = self.primary()
        replicas = self.followers()
        # Unlike a cluster, Sentinel promotes a replica that lags. One that has just synchronized counts as connected
        # for up to a second before it gets any write.
        offset = int(info(old.port, "INFO REPLICATION")["master_repl_offset"])
        self.wait(
            "the replicas to catch up", lambda: all(ask(replica.port, "ROLE")[4] >= offset for replica in replicas)
        )
        self.wait(
            "a sentinel to begin a failover", lambda: ask(self.sentinels[0].port, "SENTINEL", "FAILOVER", SERVICE)
        )
        self.primary(other_than=old)
        self.settle()

    @override
    def roll(self) -> None:
        for sentinel in self.sentinels:
            self.restart(sentinel)
        super().roll()

    @override
    def beside(self, primary: RedisServer) -> Sequence[ServerProcess]:
        return [primary, self.sentinels[0]]


class WaitingSentinels(Sentinels):
    """The same, for clients that wait until the replica has each write."""

    options = "?wait_replicas=1"

    @override
    def _write(self, client: Any) -> None:
        if not client.pipeline(transaction=False).set("probe", "1").wait(1, 500).execute()[1]:
            raise TimeoutError("the replica did not confirm the write")


class StrictSentinels(WaitingSentinels):
    """A primary, two replicas and three sentinels, for clients that count only what a replica has acknowledged."""

    options = "?wait_replicas=strict"
    names = ("first", "second", "third")

    @override
    def prefer(self, follower: RedisServer) -> None:
        ask(follower.port, "CONFIG", "SET", "replica-priority", 1)

    @contextlib.contextmanager
    @override
    def holding_back(self, followers: Sequence[RedisServer]) -> Generator[None]:
        # A replica whose login fails keeps its data and its place in the primary's history, and tries again.
        for follower in followers:
            ask(follower.port, "CONFIG", "SET", "masterauth", "unknown")
            ask(follower.port, "CLIENT", "KILL", "TYPE", "master")
        yield
        for follower in followers:
            ask(follower.port, "CONFIG", "SET", "masterauth", "")

    @override
    def take_snapshot(self, follower: RedisServer) -> None:
        self.wait("a replica to save its data", lambda: ask(follower.port, "SAVE"))
        # A replica that starts from a snapshot, unlike one with a log, can go on by a partial resynchronization.
        follower.arguments += ("--appendonly", "no")

    @override
    def default_url(self) -> str:
        return self.url(0).removesuffix(self.options)


def _fields(flat: list[bytes]) -> dict[bytes, bytes]:
    return dict(zip(flat[::2], flat[1::2], strict=True))


class RedisShards(_OnRedis[ClusterNode]):
    """A Redis Cluster of three primaries. The first has a replica and all slots but two, so events hit every lock."""

    def __init__(self, ground: Ground) -> None:
        super().__init__(ground)
        for number in range(4):
            node = ClusterNode(self.new_folder(str(number)), int(1000 * DETECT_S), *SYNCED)
            port, bus = (str(self.front(own_port)) for own_port in self.ports(node))
            node.arguments += ("--cluster-announce-port", port, "--cluster-announce-bus-port", bus)
            self.members.append(self.own(node))

    @override
    def start(self) -> None:
        first, replica, second, third = self.members
        for node in self.members:
            node.launch()
        self.wait("the nodes to start", lambda: all(node.answers() for node in self.members))
        for epoch, (node, slots) in enumerate(((first, range(16382)), (second, [16382]), (third, [16383])), 1):
            node.ask("CLUSTER", "ADDSLOTS", *slots)
            node.ask("CLUSTER", "SET-CONFIG-EPOCH", epoch)
        for node in (second, third):
            self._meet(node, first)
        self._join(replica, first)
        self.settle()

    def _meet(self, node: ClusterNode, other: ClusterNode) -> None:
        node.ask("CLUSTER", "MEET", "127.0.0.1", *map(self.front, self.ports(other)))

    def _join(self, replica: ClusterNode, primary: ClusterNode) -> None:
        for node in self.members:
            if node is not replica:
                self._meet(replica, node)
        self.wait("the replica to meet its primary", lambda: replica.ask("CLUSTER", "REPLICATE", primary.id))

    @override
    def url(self, offset: int) -> str:
        return f"redis+cluster://{self.addresses(self.members, offset)}"

    @override
    def ports(self, server: ServerProcess) -> list[int]:
        return [server.port, server.port + BUS_ABOVE]

    @override
    def leads(self, member: ClusterNode) -> bool:
        own = next(fields for fields in member.lines if "myself" in fields[2])
        return "master" in own[2] and any(slots.startswith("0-") for slots in own[8:])

    @override
    def followers(self) -> list[ClusterNode]:
        # The replica comes first, for the events that want one follower.
        return sorted(super().followers(), key=lambda node: not self._follows(node))

    @override
    def is_whole(self) -> bool:
        def agrees(node: ClusterNode) -> bool:
            flags = sorted(fields[2].removeprefix("myself,") for fields in node.lines)
            knows_all = flags == [*["master"] * 3, "slave"] and node.known_replicas() == 1
            return knows_all and info(node.port, "CLUSTER INFO")["cluster_state"] == "ok"

        return all(map(agrees, self.members)) and any(map(self._follows, self.members))

    @override
    def client_write(self) -> Write:
        nodes = [library.cluster.ClusterNode("127.0.0.1", self.front(node.port)) for node in self.members]
        client = library.RedisCluster(startup_nodes=nodes, **TIMEOUTS)
        self.ground.stack.callback(client.disconnect_connection_pools)
        return lambda: self._write(client)

    @override
    def hand_over(self) -> None:
        old = self.primary()
        replica = self.followers()[0]
        replica.ask("CLUSTER", "FAILOVER")
        self.primary(other_than=old)
        self.settle()

    @override
    def replace(self, member: ClusterNode) -> None:
        primary = self.primary()
        lines = (member.folder / "nodes.conf").read_text().splitlines()
        former = next(line.split()[0] for line in lines if "myself" in line)
        for node in self.members:
            if node is not member:
                node.ask("CLUSTER", "FORGET", former)
        (member.folder / "nodes.conf").unlink()
        super().replace(member)
        self.wait("the new node to start", member.answers)
        self._join(member, primary)

    @override
    def reshard(self) -> None:
        source = self.primary()
        target = self.members[2]
        slots = {source.ask("CLUSTER", "KEYSLOT", key) for key in source.ask("KEYS", "*")}
        for slot in sorted(slots):
            target.ask("CLUSTER", "SETSLOT", slot, "IMPORTING", source.id)
            source.ask("CLUSTER", "SETSLOT", slot, "MIGRATING", target.id)
            # Key by key and slowly, as among the many keys of a large slot, so that clients meet a half-moved lock.
            while keys := source.ask("CLUSTER", "GETKEYSINSLOT", slot, 1):
                try:
                    source.ask("MIGRATE", "127.0.0.1", target.port, keys[0], 0, 5000)
                except redis.ResponseError as error:
                    raise Stuck(f"the key {keys[0].decode()} cannot be moved: {error}") from error
                self.sleep(0.25)
            for node in (target, source, self.members[3]):
                node.ask("CLUSTER", "SETSLOT", slot, "NODE", target.id)


class IndependentRedis(_OnRedis[RedisServer]):
    """A quorum of three servers. None leads, so the first one stands in for the primary."""

    def __init__(self, ground: Ground) -> None:
        super().__init__(ground)
        self.members = [self.own(RedisServer(self.new_folder(str(number)), *SYNCED)) for number in range(3)]

    @override
    def url(self, offset: int) -> str:
        return f"redis+quorum://{self.addresses(self.members, offset)}"

    @override
    def leads(self, member: RedisServer) -> bool:
        return member.answers()

    @override
    def is_whole(self) -> bool:
        return all(member.answers() for member in self.members)

    @override
    def direct_write(self, member: RedisServer) -> Write:
        # Any two of three are neighbours, so some member's write succeeds exactly while a majority is there.
        neighbour = self.members[self.members.index(member) - 1]
        clients = [self._client(node.port, 1.0) for node in (member, neighbour)]
        return lambda: [client.set("probe", "1") for client in clients]

    @override
    def client_write(self) -> Write:
        # Redlock asks the servers in turn, with a timeout that is short beside the lease.
        clients = [self._client(self.front(member.port), 0.5) for member in self.members]

        def write() -> None:
            confirmed = 0
            for client in clients:
                with contextlib.suppress(redis.RedisError):
                    self._write(client)
                    confirmed += 1
            if confirmed < 2:
                raise ConnectionError("no majority confirmed the write")

        return write
