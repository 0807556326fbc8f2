"""A process that reads the SQLite file loses its POSIX locks on it, and still excludes others."""

import contextlib
import sqlite3
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast.engines.sqlite import database
from holdfast.engines.sqlite.database import SqliteFile
from holdfast.engines.sqlite.file_locks import CHECKPOINT, TRANSACTION, FileLocks
from holdfast.engines.sqlite.key_values import SqliteKeyValues

pytestmark = [pytest.mark.live, pytest.mark.skipif(sys.platform != "linux", reason="only Linux has OFD locks")]

VISIT = "sqlite3.connect(path).execute('PRAGMA user_version').connection.close()"
BEGIN_IN_SQLITE = "sqlite3.connect(path, timeout=0).execute('BEGIN IMMEDIATE')"
BEGIN = "database.SqliteFile(path).run(lambda db: None, 0.0)"
BEGIN_ON_NODE = "key_values.BUSY_S = 0.0\nwith key_values.SqliteKeyValues(path, 's').transaction(writes=True): pass"


@pytest.fixture
def path(tmp_path: Path) -> Path:
    return tmp_path / "holdfast.db"


@pytest.fixture
def file(path: Path) -> Iterator[SqliteFile]:
    file = SqliteFile(path)
    file.run(lambda db: None, 30.0)
    yield file
    file.close(30.0)


def read_all(path: Path) -> None:
    for suffix in ("", "-wal", "-shm"):
        Path(f"{path}{suffix}").read_bytes()


def error_of(code: str, path: Path) -> str:
    """Run ``code`` in another process, and return the last line of its error, or ""."""
    start = "import pathlib, sqlite3, sys; from holdfast.engines.sqlite import database, key_values"
    program = f"{start}\npath = pathlib.Path(sys.argv[1])\n{code}"
    done = subprocess.run([sys.executable, "-c", program, path], capture_output=True, text=True, check=False)
    return done.stderr.splitlines()[-1] if done.returncode else ""


def test_a_lock_taken_after_a_copy_keeps_others_out(path: Path) -> None:
    with holdfast.connect(f"sqlite://{path}") as hf, hf.lock("before"):
        read_all(path)
        assert not error_of(VISIT, path)
        with hf.lock("after"):
            code = "import holdfast\nholdfast.connect(f'sqlite://{path}').lock('after').acquire(0)"
            assert "AcquireTimeout" in error_of(code, path)


def test_the_index_of_the_log_is_not_emptied_after_a_copy(path: Path, file: SqliteFile) -> None:
    index = Path(f"{path}-shm")
    size = 2 * index.stat().st_size
    with index.open("r+b") as opened:
        opened.truncate(size)
    assert not error_of(VISIT, path)
    assert index.stat().st_size == size


def test_a_copy_during_a_transaction_lets_no_second_one_begin(path: Path, file: SqliteFile) -> None:
    def work(db: sqlite3.Connection) -> str:
        read_all(path)
        return error_of(BEGIN, path)

    assert "FileBusy" in file.run(work, 30.0)
    assert not error_of(BEGIN, path)


def test_a_client_that_closes_leaves_sqlites_own_locks_to_the_others(path: Path, file: SqliteFile) -> None:
    other = SqliteFile(path)
    other.run(lambda db: None, 30.0)

    def work(db: sqlite3.Connection) -> str:
        other.close(30.0)
        return error_of(BEGIN_IN_SQLITE, path)

    assert "database is locked" in file.run(work, 30.0)


def test_a_transaction_has_its_lock_even_if_a_signal_handler_ran_one_just_before_it_began(
    path: Path, file: SqliteFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    take = FileLocks.take

    def take_and_be_interrupted(locks: FileLocks, byte: int, owner: object) -> None:
        take(locks, byte, owner)
        monkeypatch.undo()
        file.run(lambda db: None, 30.0)

    monkeypatch.setattr(FileLocks, "take", take_and_be_interrupted)
    assert file.run(lambda db: FileLocks.on(path).is_held(TRANSACTION, file), 30.0)


def test_a_long_log_is_moved_into_the_file_but_not_during_another_checkpoint(
    path: Path, file: SqliteFile, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(database, "LOG_BYTES", 1 << 16)
    monkeypatch.setattr(database, "LOG_CHECK_S", 0.0)
    file._log_check_at = 0.0
    locks = FileLocks.on(path)
    locks.take(CHECKPOINT, "another")
    file.run(lambda db: db.execute("INSERT INTO entry VALUES ('cell', '', zeroblob(1 << 20))"), 30.0)
    assert path.stat().st_size < 1 << 20
    locks.release(CHECKPOINT, "another")
    file.run(lambda db: None, 30.0)
    assert path.stat().st_size > 1 << 20


def test_the_last_client_to_close_leaves_everything_in_the_file_itself(path: Path, file: SqliteFile) -> None:
    file.close(30.0)
    assert [one.name for one in path.parent.iterdir() if one.is_file()] == [path.name]


def test_a_node_of_a_store_shares_its_writes_and_excludes_others_after_a_copy(path: Path) -> None:
    with contextlib.closing(SqliteKeyValues(path, "s")) as node:
        for writes in (True, False):
            with node.transaction(writes=writes):
                read_all(path)
                assert "FileBusy" in error_of(BEGIN_ON_NODE, path)
        assert not error_of(VISIT, path)
        with node.transaction(writes=True):
            node.put("space", b"key", b"value", 0)
        assert not error_of("assert sqlite3.connect(path).execute('SELECT * FROM kept').fetchall()", path)
