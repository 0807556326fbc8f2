"""Stop another process with SIGSTOP."""

from __future__ import annotations

import contextlib
import os
import signal
import sqlite3
import subprocess
from typing import Any

from holdfast.lab.servers import eventually


def wait_stopped(process: subprocess.Popen[Any]) -> None:
    eventually(lambda: os.waitpid(process.pid, os.WUNTRACED | os.WNOHANG)[0], what="it was never stopped")


def pause(process: subprocess.Popen[Any], url: str) -> None:
    """Stop a client of ``url``, but not inside a transaction on SQLite, where it would block all others."""
    while True:
        process.send_signal(signal.SIGSTOP)
        wait_stopped(process)
        if not url.startswith("sqlite://"):
            return
        witness = sqlite3.connect(url.removeprefix("sqlite://").partition("?")[0], timeout=0.5)
        with contextlib.closing(witness), contextlib.suppress(sqlite3.OperationalError):
            witness.execute("BEGIN IMMEDIATE")
            return
        process.send_signal(signal.SIGCONT)
