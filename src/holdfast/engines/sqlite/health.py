"""Health information about the SQLite engine's database file, for `holdfast doctor`.

The file is neither changed nor created. It is read without locking, so that no other process has to wait. Such a read
does not see changes that are still in SQLite's write-ahead log.
"""

import contextlib
import os
import shutil
import sqlite3
import stat
from pathlib import Path

from ...contract import LAYOUT
from ...errors import Misuse, Unsupported
from ..common.facts import EngineFacts, NodeFacts
from .engine import SqliteEngine
from .file import APPLICATION_ID, file_system, refuse_network


def read_facts(engine: SqliteEngine, timeout_s: float, measure_s: float) -> EngineFacts:
    """Read the state of a SQLite file and its disk, without changing anything."""
    path = engine.path
    says: dict[str, str] = {"sqlite_version": sqlite3.sqlite_version, "file": "missing"}
    unread = {"round trip": "timing a lock operation would write to the SQLite file, and holdfast doctor never writes"}
    _add_disk(path, says)
    if path.exists():
        if not path.is_file():
            raise Misuse(f"{path} is not a regular file; sqlite:// takes the path of one")
        _add_contents(path, says, unread)
    return EngineFacts("sqlite", [NodeFacts(str(path), says, unread)], least_ttl_s=engine.capabilities.min_ttl_s)


def _add_disk(path: Path, says: dict[str, str]) -> None:
    folder = path.parent
    while not folder.exists():
        folder = folder.parent
    if not folder.is_dir():
        raise Misuse(
            f"{path} cannot be created: {folder} is not a folder; use another path in the URL (sqlite:///path)"
        )
    try:
        refuse_network(path)
    except Unsupported as refused:
        says["network"] = str(refused)
    with contextlib.suppress(OSError):
        says["file_system"] = file_system(os.path.realpath(folder), Path("/proc/self/mountinfo").read_text())
    says["free_bytes"] = str(shutil.disk_usage(folder).free)
    says["folder"] = str(folder)
    says["folder_mode"] = f"{stat.S_IMODE(folder.stat().st_mode):o}"
    says["writable"] = "yes" if os.access(folder, os.W_OK) and (not path.exists() or os.access(path, os.W_OK)) else "no"


def _add_contents(path: Path, says: dict[str, str], unread: dict[str, str]) -> None:
    """Add the file's size, permissions and layout to ``says``, or to ``unread`` why the layout is unknown.

    Raises `Misuse` if the file cannot be read or belongs to another program.
    """
    found = path.stat()
    says |= {"file": "stands", "mode": f"{stat.S_IMODE(found.st_mode):o}", "bytes": str(found.st_size)}
    log = path.with_name(path.name + "-wal")
    with contextlib.suppress(FileNotFoundError):
        says["log_bytes"] = str(log.stat().st_size)
    try:
        with contextlib.closing(sqlite3.Connection(f"{path.as_uri()}?mode=ro&immutable=1", uri=True)) as connection:
            application, layout, tables = (
                connection.execute(text).fetchone()[0]
                for text in ("PRAGMA application_id", "PRAGMA user_version", "SELECT count(*) FROM sqlite_master")
            )
    except sqlite3.OperationalError as error:
        raise Misuse(f"the SQLite file {path} cannot be read by this user ({error}): name another file") from error
    except sqlite3.DatabaseError as error:
        raise Misuse(f"{path} is damaged or belongs to another program ({error}): name another file") from error
    if application == APPLICATION_ID:
        says["layout"] = str(layout)
        says["known_layout"] = str(LAYOUT)
    elif tables or layout:
        raise Misuse(f"{path} is a SQLite file of another program: give the path of a file that only holdfast uses")
    else:
        unread["layout"] = (
            "the file's format version is only in the write-ahead log, which holdfast doctor does not read"
        )
