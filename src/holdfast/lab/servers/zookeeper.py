"""Starts local ZooKeeper servers for tests: either a single one, or a cluster of three."""

import itertools
import shutil
import socket
from importlib import import_module
from pathlib import Path
from typing import Any, override

from .server import NotInstalled, free_port, programs_folder
from .several import Ensemble, EnsembleMember

kazoo: Any = import_module("kazoo.client")

JARS = Path("/usr/share/java")
"""Where Debian has ZooKeeper's Java archives. HOLDFAST_ZOOKEEPER_PROGRAMS names another folder with all of them."""
PARTS = ("zookeeper", "slf4j-simple", "netty-codec", "netty-resolver")
TICK_MS = 500


def classpath(*more: str) -> str:
    """Return the Java class path for running a ZooKeeper server.

    `more` names further archives to include. Raises `NotInstalled` if ZooKeeper is not installed.
    """
    folder = programs_folder("zookeeper")
    if folder is not None:
        return f"{folder}/*"
    if not (JARS / "zookeeper.jar").exists():
        raise NotInstalled("ZooKeeper", "libzookeeper-java")
    return ":".join(str(JARS / f"{name}.jar") for name in (*PARTS, *more))


class ZooKeeperServer(EnsembleMember):
    """A ZooKeeper server for tests, which keeps its data when it is restarted."""

    # `settings` are lines for the file zoo.cfg, and `options` are arguments of the Java virtual machine.

    patience_s = 60.0

    def __init__(self, folder: Path, settings: str = "", *options: str) -> None:
        super().__init__(folder)
        self.settings = settings
        self.options = options
        self._chroots = itertools.count(1)

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def url(self) -> str:
        return f"zookeeper://{self.address}"

    @override
    def argv(self) -> list[str]:
        classes = classpath()
        java = shutil.which("java")
        if java is None:
            raise NotInstalled("java", "default-jre-headless")
        # A low minSessionTimeout keeps the tests fast. The command line below also turns off fsync (forceSync=no). Data
        # still survives a killed server, though not a power failure.
        (self.folder / "zoo.cfg").write_text(
            f"tickTime={TICK_MS}\nminSessionTimeout=1000\nmaxSessionTimeout=60000\ndataDir={self.folder}\n"
            f"clientPort={self.port}\nclientPortAddress=127.0.0.1\n4lw.commands.whitelist=*\nmaxClientCnxns=0\n"
            f"{self.settings}"
        )
        return [
            java, "-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Dzookeeper.admin.enableServer=false",
            "-Dzookeeper.forceSync=no", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn", *self.options,
            "-cp", classes,
            "org.apache.zookeeper.server.quorum.QuorumPeerMain", str(self.folder / "zoo.cfg"),
        ]  # fmt: skip

    @override
    def answers(self) -> bool:
        return b"Mode: " in self.command("srvr")

    def command(self, word: str) -> bytes:
        """Send one of ZooKeeper's four-letter commands, such as ``srvr``, and return the reply."""
        with socket.create_connection(("127.0.0.1", self.port), 2) as probe:
            probe.sendall(word.encode())
            return b"".join(iter(lambda: probe.recv(1 << 16), b""))

    @override
    def leads(self) -> bool:
        try:
            return b"Mode: leader" in self.command("srvr")
        except OSError:
            return False

    def forget(self) -> None:
        """Delete all data of the stopped ZooKeeper server."""
        shutil.rmtree(self.folder / "version-2")

    def client(self) -> Any:
        """Return a connected client of the library kazoo. The caller has to stop it."""
        client = kazoo.KazooClient(self.address)
        client.start(20)
        return client

    def new_url(self) -> str:
        """Create an empty node in ZooKeeper, and return a URL with this node as the root."""
        path = f"/test{next(self._chroots)}"
        client = self.client()
        client.create(path)
        client.stop()
        client.close()
        return f"{self.url}{path}"


class ZooKeeperEnsemble(Ensemble[ZooKeeperServer]):
    """An ensemble of three ZooKeeper servers for tests."""

    def __init__(self, folder: Path) -> None:
        ports = [(free_port(), free_port()) for _ in range(3)]
        members = "".join(f"server.{n}=127.0.0.1:{a}:{b}\n" for n, (a, b) in enumerate(ports, 1))
        self.servers = [ZooKeeperServer(folder / str(n), f"initLimit=10\nsyncLimit=4\n{members}") for n in (1, 2, 3)]
        for number, server in enumerate(self.servers, 1):
            server.folder.mkdir()
            (server.folder / "myid").write_text(str(number))

    @property
    def url(self) -> str:
        return "zookeeper://" + ",".join(server.address for server in self.servers)
