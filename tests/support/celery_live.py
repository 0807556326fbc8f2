"""Start Celery's workers and beat on a real broker, in a folder of their own."""

import os
import subprocess
import sys
from pathlib import Path
from typing import Any

from celery import Celery


class Shop:
    """An application ``shop``, written to ``folder``; its workers and beats are started here, and ended by `close`."""

    def __init__(self, folder: Path, url: str, program: str) -> None:
        (folder / "shop.py").write_text(program)
        self.folder = folder
        self.url = url
        self.app = Celery("shop", broker=url, backend=url)
        self.started: list[subprocess.Popen[bytes]] = []
        self.results: list[Any] = []

    def start(self, log: str, *arguments: str) -> subprocess.Popen[bytes]:
        command = [sys.executable, "-W", "ignore", "-m", "celery", "-A", "shop", *arguments, "--loglevel", "info"]
        environment = {**os.environ, "ENGINE": self.url, "HOLDFAST_URL": self.url}
        with (self.folder / log).open("wb") as out:
            process = subprocess.Popen(command, cwd=self.folder, env=environment, stdout=out, stderr=out)
        self.started.append(process)
        return process

    def said(self, log: str) -> str:
        return (self.folder / log).read_text()

    def send(self, task: str, *arguments: Any, **options: Any) -> Any:
        self.results.append(self.app.send_task(f"shop.{task}", arguments, **options))
        return self.results[-1]

    def close(self) -> None:
        for process in self.started:
            process.terminate()
        for process in self.started:
            try:
                process.wait(20)
            except subprocess.TimeoutExpired:
                process.kill()
                process.wait()
        for result in self.results:
            result.backend = None  # or its finalizer calls the stopped broker, for 20 s, in the midst of a later test
        self.app.close()
