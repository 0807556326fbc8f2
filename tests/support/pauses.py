"""Stop another process with SIGSTOP."""

import contextlib
import os
import signal
import sqlite3
import subprocess
import time
from pathlib import Path
from typing import Any

from holdfast.engines.sqlite.file_locks import TRANSACTION, FileBusy, FileLocks, while_busy
from holdfast.lab.servers import eventually


def wait_stopped(process: subprocess.Popen[Any]) -> None:
    eventually(lambda: os.waitpid(process.pid, os.WUNTRACED | os.WNOHANG)[0], what="it was never stopped")


def pause(process: subprocess.Popen[Any], url: str) -> None:
    """Stop a client of ``url``, but not inside a transaction on SQLite, where it would block all others."""
    while True:
        process.send_signal(signal.SIGSTOP)
        wait_stopped(process)
        if not url.startswith("sqlite://") or _is_writable(Path(url.removeprefix("sqlite://").partition("?")[0])):
            return
        process.send_signal(signal.SIGCONT)
        time.sleep(0.01)  # lets it end its transaction


def _is_writable(path: Path) -> bool:
    """Try both locks of a transaction. A client takes holdfast's before SQLite's, and releases it later."""
    with contextlib.closing(sqlite3.connect(path, timeout=0.5)) as connection:
        try:
            locks = FileLocks.on(path)
            try:
                while_busy(lambda _: locks.take(TRANSACTION, connection), 0.5)
                connection.execute("BEGIN IMMEDIATE")
                connection.rollback()
            finally:
                locks.release(TRANSACTION, connection)
        except FileBusy, sqlite3.OperationalError:
            return False
    return True
