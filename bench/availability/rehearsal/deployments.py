"""The two deployments of the guide. Its settings replace those with which the lab speeds up tests."""

import contextlib
import time
from collections.abc import Callable
from pathlib import Path

import redis

from holdfast.lab.servers import ServerProcess
from holdfast.lab.servers.redis_deployments import SERVICE, SentinelDeployment
from holdfast.lab.servers.zookeeper import ZooKeeperEnsemble

from .settings import Settings
from .waiting import comes_true

SENTINEL_DEFAULTS = (f"sentinel down-after-milliseconds {SERVICE} 30000", f"sentinel failover-timeout {SERVICE} 180000")
ZOOKEEPER_DEFAULTS = (
    "tickTime=2000",
    "syncLimit=5",
    "minSessionTimeout=-1",
    "maxSessionTimeout=-1",
    "maxClientCnxns=60",
)


def _seconds_until(condition: Callable[[], bool], failure: str) -> float:
    began = time.monotonic()
    if not comes_true(condition):
        raise TimeoutError(failure)
    return time.monotonic() - began


class Sentinels(SentinelDeployment):
    """A Redis primary, two replicas and three sentinels."""

    title = "Sentinel"
    long_ttl_s = 600.0

    def __init__(self, folder: Path, settings: Settings) -> None:
        super().__init__(folder, replicas=2)
        self._url_options = settings.url_options
        self._sentinel_lines = (*SENTINEL_DEFAULTS, *settings.sentinel)
        for server in self.servers:
            server.arguments = tuple(word for line in settings.redis for word in f"--{line}".split())

    @property
    def url(self) -> str:
        return f"{super().url}?{self._url_options}"

    def start(self) -> None:
        super().start()
        for sentinel in self.sentinels:
            for line in self._sentinel_lines:
                _, option, service, value = line.split()
                self.ask(sentinel, "SENTINEL", "SET", service, option, value)

    def leader(self) -> ServerProcess:
        return self.primary

    def begin_planned_failover(self) -> None:
        self.ask(self.sentinels[0], "SENTINEL", "FAILOVER", SERVICE)

    def wait_for_leader(self, besides: ServerProcess | None = None) -> float:
        """Wait until most sentinels name a server, other than ``besides``, that takes writes. Return the seconds."""

        def takes_writes() -> bool:
            with contextlib.suppress(redis.RedisError):
                primary = self.primary
                return primary is not besides and bool(self.ask(primary, "SET", "probe", ""))
            return False

        return _seconds_until(takes_writes, "the sentinels name no working primary")


class ZooKeepers(ZooKeeperEnsemble):
    """Three ZooKeepers."""

    title = "ZooKeeper"
    long_ttl_s = 25.0

    def __init__(self, folder: Path, settings: Settings) -> None:
        super().__init__(folder)
        for server in self.servers:
            # In the file and on the command line, the last value of a setting counts.
            server.settings += "\n".join([*ZOOKEEPER_DEFAULTS, *settings.zookeeper, ""])
            server.options = ("-Dzookeeper.forceSync=yes",)

    def begin_planned_failover(self) -> None:
        process = self.leader().process
        assert process is not None
        process.terminate()

    def wait_for_leader(self, besides: ServerProcess | None = None) -> float:
        """Wait until a server other than ``besides`` leads. Return the seconds."""
        others = [server for server in self.servers if server is not besides]
        return _seconds_until(lambda: any(server.leads() for server in others), "the ZooKeepers elect no leader")


type Deployment = Sentinels | ZooKeepers
DEPLOYMENTS: dict[str, type[Deployment]] = {"sentinel": Sentinels, "zookeeper": ZooKeepers}
