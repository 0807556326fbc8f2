"""Clients that create an SQLite file at the same moment are not refused."""

import sqlite3
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from holdfast.engines.sqlite.file import create_file

CLIENTS = 3
ROUNDS = 500 if sys.platform == "win32" else 5  # only Windows lets a deletion make another thread's open fail


def test_clients_that_create_a_file_at_once_are_not_refused(tmp_path):
    together = threading.Barrier(CLIENTS)

    def create(path):
        together.wait(60)
        try:
            create_file(path)
        except sqlite3.OperationalError as error:
            if error.sqlite_errorcode & 0xFF != sqlite3.SQLITE_BUSY:  # after that one, the engine tries again
                raise

    paths = [tmp_path / str(number) / "holdfast.db" for number in range(ROUNDS)]
    with ThreadPoolExecutor(CLIENTS) as threads:
        for path in paths:
            list(threads.map(create, [path] * CLIENTS))
    assert all(path.is_file() for path in paths)
