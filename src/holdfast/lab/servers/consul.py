"""Starts a local Consul server for tests."""

import http.client
import itertools
import json
from pathlib import Path
from typing import Any, override

from .server import ServerProcess, find_program, free_port


class ConsulServer(ServerProcess):
    """A single-node Consul cluster for tests. It keeps its data when it is restarted.

    If a ``token`` is given, clients must present that access token.
    """

    def __init__(self, folder: Path, token: str = "") -> None:
        super().__init__(folder)
        self.token = token
        self._numbers = itertools.count()
        self._ports = {"server": free_port(), "serf_lan": free_port(), "serf_wan": -1, "dns": -1, "grpc": -1}

    @property
    def url(self) -> str:
        login = f":{self.token}@" if self.token else ""
        return f"consul://{login}127.0.0.1:{self.port}"

    def new_url(self) -> str:
        """Return a URL of this Consul server with a new key prefix, which no earlier URL has used."""
        return f"{self.url}/{next(self._numbers)}"

    @override
    def argv(self) -> list[str]:
        program = find_program("consul", "consul", package="consul of conda-forge")
        settings: dict[str, Any] = {
            "server": True, "bootstrap": True, "data_dir": str(self.folder / "data"), "disable_update_check": True,
            "bind_addr": "127.0.0.1", "client_addr": "127.0.0.1", "ports": {"http": self.port, **self._ports},
            "performance": {"raft_multiplier": 1},
        }  # fmt: skip
        if self.token:
            settings["acl"] = {"enabled": True, "default_policy": "deny", "tokens": {"master": self.token}}
        (self.folder / "settings.json").write_text(json.dumps(settings))
        return [program, "agent", "-config-file", str(self.folder / "settings.json")]

    @override
    def answers(self) -> bool:
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)
        try:
            # Test readiness with a write, because Consul still rejects writes for a moment after
            # it has elected its leader.
            connection.request("PUT", "/v1/kv/ready", "yes", {"X-Consul-Token": self.token} if self.token else {})
            return connection.getresponse().status == 200
        except http.client.HTTPException:
            return False
        finally:
            connection.close()
