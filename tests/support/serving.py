"""Start real application servers with several workers, and send them requests."""

import contextlib
import http.client
import json
import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from holdfast.lab.servers import free_port


class Served:
    """An application server that runs ``program`` as the module ``served``. PORT in ``command`` is a free port."""

    def __init__(self, folder: Path, url: str, program: str, *command: str) -> None:
        (folder / "served.py").write_text(program)
        self.port = free_port()
        arguments = [word.replace("PORT", str(self.port)) for word in command]
        self.log = (folder / "server.log").open("w+")
        environment = {**os.environ, "ENGINE": url, "HOME": str(folder)}  # newer gunicorns put a socket there
        self.master = subprocess.Popen(
            [sys.executable, "-W", "ignore", "-m", *arguments],
            cwd=folder, env=environment, stdout=self.log, stderr=self.log,
        )  # fmt: skip

    def answers(self) -> bool:
        with contextlib.suppress(OSError):
            self.get()
            return True
        assert self.master.poll() is None, "it did not start"
        return False

    def get(self, _: int = 0) -> dict[str, Any]:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", self.port, timeout=30)) as connection:
            connection.request("GET", "/")
            response = connection.getresponse()
            assert response.status == 200
            answer: dict[str, Any] = json.loads(response.read())
            return answer

    def close(self) -> None:
        if self.master.poll() is None:
            self.master.terminate()
            self.master.wait(30)
        self.log.close()
