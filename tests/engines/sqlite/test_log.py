"""The write-ahead log stays short under a load without pauses, and nobody waits for one that cannot be emptied."""

import contextlib
import sqlite3
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from holdfast.engines.sqlite import database
from holdfast.engines.sqlite.database import SqliteFile
from holdfast.engines.sqlite.file_locks import TRANSACTION, FileBusy, FileLocks

pytestmark = pytest.mark.live

MB = 1 << 20

BLOCKING = """
import holdfast, os, sys
with holdfast.connect(f"sqlite://{sys.argv[1]}") as hf:
    for number in range(3000):
        with hf.lock(f"{os.getpid()}-{number}"):
            print(os.path.getsize(f"{sys.argv[1]}-wal"))
"""
ASYNCIO = """
import asyncio, holdfast.aio, os, sys
async def main():
    async with holdfast.aio.connect(f"sqlite://{sys.argv[1]}") as hf:
        for number in range(3000):
            async with hf.lock(f"{os.getpid()}-{number}"):
                print(os.path.getsize(f"{sys.argv[1]}-wal"))
asyncio.run(main())
"""


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[SqliteFile]:
    """Return a file that checks the size of its log after every transaction."""
    monkeypatch.setattr(database, "LOG_CHECK_S", 0.0)
    file = SqliteFile(tmp_path / "holdfast.db")
    file.run(lambda db: None, 30.0)
    yield file
    file.close(30.0)


def log_bytes(file: SqliteFile) -> int:
    return Path(f"{file.path}-wal").stat().st_size


def add_megabyte(db: sqlite3.Connection) -> None:
    db.execute("INSERT INTO entry VALUES (hex(randomblob(16)), '', zeroblob(?))", (MB,))


def test_the_log_stays_short_though_a_write_overlaps_every_checkpoint_that_allows_it(
    file: SqliteFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    run_apart = file._run_apart
    locks = FileLocks.on(file.path)

    def run_during_a_write(statement: str) -> Any:
        try:
            locks.take(TRANSACTION, "rival")
        except FileBusy:
            return run_apart(statement)
        with contextlib.closing(sqlite3.Connection(file.path, isolation_level=None)) as rival:
            rival.execute("PRAGMA wal_autocheckpoint = 0")
            rival.execute("BEGIN IMMEDIATE")
            rival.execute("UPDATE meta SET last_token = last_token + 1")
            row = run_apart(statement)
            rival.execute("COMMIT")
        locks.release(TRANSACTION, "rival")
        return row

    sizes = []
    with monkeypatch.context() as patch:
        patch.setattr(file, "_run_apart", run_during_a_write)
        for _ in range(40):
            file.run(add_megabyte, 30.0)
            sizes.append(log_bytes(file))
    assert max(sizes) < 20 * MB
    assert file.run(lambda db: db.execute("SELECT count(*) FROM entry").fetchone(), 30.0) == (40,)


def test_a_reader_that_stays_in_its_transaction_keeps_the_log_but_holds_up_no_writer(
    file: SqliteFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    take = FileLocks.take
    excluding_threads = set()

    def note_and_take(locks: FileLocks, byte: int, owner: object) -> None:
        if byte == TRANSACTION:
            excluding_threads.add(threading.current_thread())
        take(locks, byte, owner)

    monkeypatch.setattr(FileLocks, "take", note_and_take)
    with contextlib.closing(sqlite3.Connection(file.path, isolation_level=None)) as reader:
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM entry").fetchall()
        for _ in range(20):
            file.run(add_megabyte, 0.0)
        assert log_bytes(file) > 20 * MB
        assert excluding_threads == {threading.current_thread()}
        assert not reader.execute("SELECT * FROM entry").fetchall()
    for _ in range(2):
        file.run(add_megabyte, 0.0)
    assert log_bytes(file) <= 8 * MB


@pytest.mark.slow
@pytest.mark.parametrize("program", [BLOCKING, ASYNCIO], ids=["blocking", "aio"])
def test_the_log_stays_short_while_four_processes_take_locks_without_a_pause(tmp_path: Path, program: str) -> None:
    # Together they write over 200 MB. They report to files, since a full pipe would be a pause.
    reports = [tmp_path / f"sizes-{number}" for number in range(4)]
    command = [sys.executable, "-c", program, tmp_path / "holdfast.db"]
    with contextlib.ExitStack() as stack:
        outputs = [stack.enter_context(report.open("w")) for report in reports]
        processes = [stack.enter_context(subprocess.Popen(command, stdout=output)) for output in outputs]
    assert [process.returncode for process in processes] == [0] * 4
    assert max(int(size) for report in reports for size in report.read_text().split()) < 64 * MB
