"""Three ZooKeeper members."""

import re
from pathlib import Path
from typing import override

from ..servers import ServerProcess, free_port
from ..servers.zookeeper import TICK_MS, ZooKeeperServer, kazoo
from .deployment import CLIENT_TIMEOUT_S, DETECT_S, Ground, StormCluster, Write


class ZooKeeperMembers(StormCluster[ZooKeeperServer]):
    """Three members. ZooKeeper has no command for a planned failover."""

    long_ttl_s = 30.0  # A lease must fit into a session, and these servers allow sessions of a minute.

    def __init__(self, ground: Ground) -> None:
        super().__init__(ground)
        self.members = [self.own(ZooKeeperServer(self.new_folder(str(number)))) for number in (1, 2, 3)]
        self._peer_ports: dict[ServerProcess, tuple[int, int]] = {
            member: (free_port(), free_port()) for member in self.members
        }
        for number, member in enumerate(self.members, 1):
            (member.folder / "myid").write_text(str(number))
            lines = ["initLimit=20", f"syncLimit={round(1000 * DETECT_S / TICK_MS)}"]
            for other_number, other in enumerate(self.members, 1):
                data, votes = self._peer_ports[other]
                if other is not member:
                    # A member that calls for votes names its own address, and is called back there.
                    data = self.front(data)
                    votes = self.front(votes, renames=True)
                lines.append(f"server.{other_number}=127.0.0.1:{data}:{votes}")
            member.settings = "\n".join([*lines, ""])
            if ground.needs_sync:
                member.options += ("-Dzookeeper.forceSync=yes",)

    @override
    def url(self, offset: int) -> str:
        return f"zookeeper://{self.addresses(self.members, offset)}?ttl_s={self.ground.ttl_s:g}"

    @override
    def version(self) -> str:
        return self._told(self.members[0], r"version: ([\d.]+)")

    def _told(self, member: ZooKeeperServer, pattern: str) -> str:
        return str(re.findall(pattern, member.command("srvr").decode())[0])

    @override
    def ports(self, server: ServerProcess) -> list[int]:
        return [server.port, *self._peer_ports[server]]

    @override
    def leads(self, member: ZooKeeperServer) -> bool:
        return member.leads()

    @override
    def followers(self) -> list[ZooKeeperServer]:
        # Clients choose their member at random. The one with the most comes first, so that an event hits some.
        return sorted(super().followers(), key=lambda member: -int(self._told(member, r"Connections: (\d+)")))

    @override
    def is_whole(self) -> bool:
        return all(member.answers() for member in self.members)

    @override
    def data(self, member: ZooKeeperServer) -> list[Path]:
        return [member.folder / "version-2"]

    @override
    def direct_write(self, member: ZooKeeperServer) -> Write:
        # A write would need a session, and so would measure a client. A leader serves only once a majority follows it.
        def ask() -> None:
            if not member.leads():
                raise ConnectionError("this member does not lead")

        return ask

    @override
    def client_write(self) -> Write:
        client = kazoo.KazooClient(self.addresses(self.members, 0))
        self.ground.stack.callback(client.close)
        self.ground.stack.callback(client.stop)
        client.start(60)
        return lambda: client.set_async("/", b"").get(timeout=CLIENT_TIMEOUT_S)
