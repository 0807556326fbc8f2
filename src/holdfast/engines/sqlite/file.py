"""Opens the SQLite file, checks its location and owner, and creates it and its tables if they are missing."""

import contextlib
import os
import re
import sqlite3
import stat
import sys
from collections.abc import Callable, Generator
from pathlib import Path

from ..._util.private_files import give_to_owner, make_file, make_folder
from ..._util.shortages import raise_if_shortage
from ...contract import LAYOUT
from ...errors import Misuse, Unsupported, other_layout
from ...model import MARK
from . import clock
from .liveness import LivenessChecks, clients

if sys.platform == "darwin":
    from . import macos

APPLICATION_ID = 0x486F6C64  # SQLite's `application_id` marks a file as holdfast's. The value is "Hold" in ASCII.

NETWORK = frozenset(
    {"9p", "afpfs", "afs", "beegfs", "ceph", "cifs", "coda", "davfs", "drvfs", "fakeowner", "gfs", "gfs2"}
    | {"glusterfs", "gpfs", "lustre", "ncpfs", "nfs", "nfs3", "nfs4", "ocfs2", "orangefs", "osxfs", "pnfs", "prl_fs"}
    | {"sharefs", "smb2", "smb3", "smbfs", "vboxsf", "virtiofs", "vmhgfs", "webdav"}
)
"""File systems that other machines, or the host of this virtual machine, can write to. SQLite's locks fail there.

Docker Desktop shows the folders of its host as ``fakeowner``."""

# A claim refers to its turnstile by address rather than by a numeric id, which saves a write on a free lock.
SCHEMA = """
CREATE TABLE meta (boot TEXT NOT NULL, last_token INTEGER NOT NULL);
CREATE TABLE turnstile (
    address TEXT PRIMARY KEY,
    capacity INTEGER NOT NULL,
    announces INTEGER NOT NULL,
    load INTEGER NOT NULL,       -- the weight of all admitted claims
    frontier INTEGER NOT NULL,   -- the highest token that is admitted
    wanted INTEGER NOT NULL      -- the claims up to this token were signalled that others want what they hold
) WITHOUT ROWID;
CREATE TABLE claim (
    turnstile TEXT NOT NULL,
    token INTEGER NOT NULL,
    id TEXT NOT NULL,
    weight INTEGER NOT NULL,
    since REAL NOT NULL,
    ends REAL NOT NULL,
    inbox TEXT NOT NULL,
    owner TEXT NOT NULL,
    payload BLOB NOT NULL,
    PRIMARY KEY (turnstile, token)
) WITHOUT ROWID;
CREATE UNIQUE INDEX claim_id ON claim (turnstile, id);
CREATE INDEX claim_ends ON claim (turnstile, ends);
CREATE TABLE tombstone (
    turnstile TEXT NOT NULL, id TEXT NOT NULL, until REAL NOT NULL, was_there INTEGER NOT NULL,
    PRIMARY KEY (turnstile, id)
) WITHOUT ROWID;
CREATE INDEX tombstone_until ON tombstone (until);
CREATE TABLE watch (turnstile TEXT NOT NULL, inbox TEXT NOT NULL, PRIMARY KEY (turnstile, inbox)) WITHOUT ROWID;
CREATE TABLE cell (
    name TEXT PRIMARY KEY,
    turnstile TEXT NOT NULL,
    token INTEGER NOT NULL,
    claim TEXT NOT NULL,
    opening INTEGER NOT NULL,
    version INTEGER NOT NULL,
    op_id TEXT NOT NULL,         -- the operation id of the last accepted put
    op_applied TEXT NOT NULL     -- for each change of that put, whether it took effect: 0 or 1
) WITHOUT ROWID;
CREATE TABLE entry (             -- the cell's value is the entry with an empty key
    cell TEXT NOT NULL, key TEXT NOT NULL, value BLOB NOT NULL,
    PRIMARY KEY (cell, key)
) WITHOUT ROWID;
"""

MAY_BE_MARK = f"instr(turnstile, ':{MARK}:')"
"""The condition of the index ``claim_mark``, which a query must repeat. It also holds for a few names of locks."""

# The capacity of each waiter of a semaphore, when a waiter was admitted, and when the last lease was renewed. The
# files of earlier releases lack these, so each client adds them.
ADDITIONS = (
    """
CREATE TABLE IF NOT EXISTS size (
    turnstile TEXT NOT NULL, token INTEGER NOT NULL, capacity INTEGER NOT NULL,
    PRIMARY KEY (turnstile, token)
) WITHOUT ROWID
""",
    "CREATE TABLE IF NOT EXISTS admission (token INTEGER PRIMARY KEY, at REAL NOT NULL)",
    "CREATE TRIGGER IF NOT EXISTS gone AFTER DELETE ON claim BEGIN DELETE FROM admission WHERE token = old.token; END",
    "CREATE TABLE IF NOT EXISTS last_renewal (one INTEGER PRIMARY KEY, at REAL NOT NULL)",
    # Clean-up finds the expired marks and those of one client by this. An index of all claims would slow each lock.
    f"CREATE INDEX IF NOT EXISTS claim_mark ON claim (inbox, ends) WHERE {MAY_BE_MARK}",
)


PAGE_BYTES = 2048
"""The page size, in bytes, of new SQLite files. An existing file keeps its page size.

Small pages mean less to write. A lock operation changes only a few bytes in about five pages, but SQLite
always writes whole pages.
"""

LOG_BYTES = 1 << 23
"""The size to which a longer write-ahead log is cut back when SQLite starts it anew."""

SAFE_CHECKPOINTS = "PRAGMA checkpoint_fullfsync = ON"
"""On macOS, a plain fsync lets the drive reorder writes. A power failure could then damage the file."""


def live_folder(path: Path) -> Path:
    """Return the folder, next to the SQLite file, in which the processes that use the file keep
    their sockets and lock files.
    """
    return path.with_name(path.name + "-live")


def create_file(path: Path) -> None:
    """Create the SQLite file at ``path`` in WAL mode, unless it exists.

    Raise `Misuse` or `Unsupported` if the file cannot be used, or sqlite3.Error.
    """
    refuse_network(path)
    try:
        make_folder(path.parent)
        if path.is_dir():
            raise Misuse(f"{path} is a folder; sqlite:// takes the path of a file")
        if path.exists() and not path.is_file():
            raise Misuse(f"{path} is not a regular file; sqlite:// takes the path of one")
        if not os.access(path.parent, os.W_OK) or (path.exists() and not os.access(path, os.W_OK)):
            mode = path.parent.stat().st_mode
            shares = mode & stat.S_IWGRP and not mode & stat.S_ISGID
            hint = "; to share new files with the folder's group, run chmod g+s on the folder" if shares else ""
            raise Misuse(f"{path} cannot be written by this user: name another file (sqlite:///path){hint}")
        # Create the file before SQLite does, in order to choose its permissions. SQLite copies them to
        # its write-ahead log files.
        make_file(path)
    except OSError as error:
        raise_if_shortage(error)
        raise Misuse(
            f"the SQLite file {path} cannot be created: {error.strerror}; name another file (sqlite:///path)"
        ) from error
    use_log(path, APPLICATION_ID, PAGE_BYTES)


def use_log(path: Path, application_id: int, page_bytes: int) -> None:
    """Put a file into WAL mode. Raises `Misuse`, and changes nothing, if it has the tables of another application."""
    with contextlib.closing(sqlite3.Connection(path, timeout=0, isolation_level=None)) as connection:
        _refuse_foreign(connection, path, application_id)
        connection.execute(f"PRAGMA page_size = {page_bytes}")
        if connection.execute("PRAGMA journal_mode = WAL").fetchone()[0] != "wal":
            raise Unsupported(f"SQLite cannot keep a write-ahead log beside {path}: use a file on a local disk")


class _QuietConnection(sqlite3.Connection):
    """A connection that is collected without a `ResourceWarning`, as that of an event loop that has ended is."""

    def __del__(self) -> None:
        with contextlib.suppress(sqlite3.Error):  # it may never have been opened
            self.close()


def open_file(path: Path) -> sqlite3.Connection:
    """Return a connection to a file that `create_file` has accepted. Raises `Misuse` or sqlite3.Error."""
    # This engine never calls `sqlite3.connect`. Tracers wrap that, and would make a span of every statement.
    connection = _QuietConnection(path, timeout=0, isolation_level=None, check_same_thread=False)
    try:
        # Only a crash of the machine loses commits then, and it ends their holders too. Tokens still rise, since they
        # come from the wall clock. `SqliteFile.sync_log` saves the commits that have to outlast a crash.
        connection.execute("PRAGMA synchronous = NORMAL")
        connection.execute(SAFE_CHECKPOINTS)
        # `SqliteFile` runs all checkpoints itself, because SQLite's would not lock `CHECKPOINT`.
        connection.execute("PRAGMA wal_autocheckpoint = 0")
        connection.execute(f"PRAGMA journal_size_limit = {LOG_BYTES}")
        folder = live_folder(path)
        is_alive = LivenessChecks(folder).is_alive
        prepare_tables(connection, path, clock.boot_id(), clock.now, lambda: any(map(is_alive, clients(folder))))
        _make_live_folder(path)
    except BaseException:
        connection.close()
        raise
    return connection


def open_synced_file(path: Path) -> sqlite3.Connection:
    """Do what `open_file` does, for a connection whose commits survive a power failure."""
    connection = open_file(path)
    try:
        sync_commits(connection, path)
    except BaseException:
        connection.close()
        raise
    return connection


def sync_commits(connection: sqlite3.Connection, path: Path) -> None:
    """Make each commit of a connection to the file at ``path`` wait for the disk."""
    connection.execute("PRAGMA synchronous = FULL")
    connection.execute("PRAGMA fullfsync = ON")  # on macOS, a plain fsync leaves the data in the drive's cache
    sync_folders(path)


def sync_file(path: str) -> None:
    """Wait until a file's content is on the disk. Raises `OSError`."""
    with open(path, "rb+", buffering=0) as file:  # Windows syncs only a file that is open for writing
        if sys.platform == "linux":
            os.fdatasync(file)
        elif sys.platform == "darwin":
            macos.sync_to_drive(file.fileno())
        else:
            os.fsync(file)


def sync_folders(path: Path) -> None:
    """Sync the folders that lead to a SQLite file, which may be new. SQLite syncs only the file's own folder."""
    for folder in Path(os.path.realpath(path)).parent.parents:
        with contextlib.suppress(OSError):  # Windows opens no folder, and one that we cannot read is not of our making
            descriptor = os.open(folder, os.O_RDONLY)
            try:
                os.fsync(descriptor)
            finally:
                os.close(descriptor)


def prepare_tables(
    connection: sqlite3.Connection, path: Path, boot: str, now: Callable[[], float], is_in_use: Callable[[], bool]
) -> None:
    """Create the tables if they are missing, and end all leases if the machine has certainly restarted.

    ``is_in_use`` returns whether any client of the file is alive. Raises `Misuse` if the file has another layout.
    """
    with first_transaction(connection, path, SCHEMA, APPLICATION_ID, LAYOUT):
        for addition in ADDITIONS:
            connection.execute(addition)
        stored = connection.execute("SELECT boot FROM meta").fetchone()
        if stored is None:
            connection.execute("INSERT INTO meta VALUES (?, 0)", (boot,))
        # Another boot id proves nothing by itself, since containers may each have their own. While a client lives,
        # there has been no reboot.
        elif stored[0] != boot and not is_in_use():
            # Only a reboot sets the clock back. Otherwise detached claims may still be relied on, so they stay. None
            # has more than its TTL left, because the clock is past its last renewal.
            times = "SELECT max(at) FROM (SELECT since AS at FROM claim UNION ALL SELECT at FROM last_renewal)"
            (last,) = connection.execute(times).fetchone()
            if last is not None and last > now():
                _end_leases(connection, last)
            connection.execute("UPDATE meta SET boot = ?", (boot,))


def _end_leases(connection: sqlite3.Connection, last: float) -> None:
    """Delete all claims but the records of `once`. ``last`` is the latest time that is known of the previous boot."""
    # An address is LENGTH:NAMESPACE:KIND:NAME.
    is_record = "instr(substr(address, instr(address, ':') + CAST(address AS INTEGER) + 2), ?) = 1"
    connection.execute(f"DELETE FROM turnstile WHERE NOT ({is_record})", (f"{MARK}:",))
    connection.execute("DELETE FROM claim WHERE turnstile NOT IN (SELECT address FROM turnstile)")
    # The time between `last` and this boot does not count. Only the wall clock could tell it, and that is often wrong
    # after a boot.
    connection.execute("UPDATE claim SET since = since - ?1, ends = ends - ?1", (last,))
    for table in ("tombstone", "watch", "size", "last_renewal"):
        connection.execute(f"DELETE FROM {table}")


@contextlib.contextmanager
def first_transaction(
    connection: sqlite3.Connection, path: Path, schema: str, application_id: int, layout: int
) -> Generator[None]:
    """Run the block in a transaction that first creates missing tables. Raises `Misuse` for another layout."""
    with connection:
        connection.execute("BEGIN IMMEDIATE")
        if _pragma(connection, "application_id") != application_id:
            # Since `use_log` found the file empty, another process may have taken it for another purpose.
            _refuse_foreign(connection, path, application_id)
            for statement in schema.split(";\n"):
                connection.execute(statement)
            connection.execute(f"PRAGMA user_version = {layout}")
            connection.execute(f"PRAGMA application_id = {application_id}")
        if (found := _pragma(connection, "user_version")) != layout:
            raise other_layout(str(path), found, layout)
        yield


def is_missing(path: Path) -> bool:
    """Return whether ``path`` simply does not exist. Other errors, such as a file in place of a
    parent folder, give False.
    """
    try:
        path.stat()
    except OSError as error:
        return isinstance(error, FileNotFoundError)
    return False


def open_empty() -> sqlite3.Connection:
    """Return a connection to an empty database in memory, which stands in for a file that is missing."""
    connection = sqlite3.Connection(":memory:", timeout=0, isolation_level=None, check_same_thread=False)
    prepare_tables(connection, Path(":memory:"), clock.boot_id(), clock.now, lambda: False)
    return connection


def _pragma(connection: sqlite3.Connection, name: str) -> int:
    value: int = connection.execute(f"PRAGMA {name}").fetchone()[0]
    return value


def _refuse_foreign(connection: sqlite3.Connection, path: Path, application_id: int) -> None:
    # The id is read last, since another process may create the tables and set it meanwhile.
    is_used = _pragma(connection, "user_version") or connection.execute("SELECT 1 FROM sqlite_master").fetchall()
    if is_used and _pragma(connection, "application_id") != application_id:
        raise Misuse(f"{path} is a SQLite file of another program, or has another purpose: name a separate file")


def file_mode(path: Path) -> int:
    """Return the permissions for the helper files, such as sockets, that accompany the SQLite file at ``path``.

    They give read and write access to the owner, and to the group and others if these may write to the SQLite file.
    """
    mode = stat.S_IMODE(path.stat().st_mode)
    return 0o600 | (0o060 if mode & 0o020 else 0) | (0o006 if mode & 0o002 else 0)


def _make_live_folder(path: Path) -> None:
    folder = live_folder(path)
    if not folder.is_dir():
        folder.mkdir(mode=0o700, exist_ok=True)
        give_to_owner(folder, folder.parent)
        mode = file_mode(path)
        folder.chmod(mode | (mode & 0o444) >> 2 | (folder.stat().st_mode & stat.S_ISGID))


def refuse_network(path: Path) -> None:
    """Raise `Unsupported` if a file is on a network file system, where SQLite's locks fail."""
    kind = ""
    if sys.platform == "linux":
        try:
            kind = file_system(os.path.realpath(path), Path("/proc/self/mountinfo").read_text())
        except OSError:  # without /proc, the kind of the file system is unknown
            return
    elif sys.platform == "darwin":
        kind = _longest(os.path.realpath(path), macos.mounts())
    elif is_windows_share(os.path.realpath(path)):  # this also resolves a drive letter that stands for a share
        kind = "smbfs"
    if kind in NETWORK or (kind.startswith("fuse.") and kind != "fuse.fuse-overlayfs"):
        raise Unsupported(
            f"{path} is on a file system of type {kind}, which may be shared with other machines, and locks "
            "fail there: use a local disk; in a container, use a volume instead of a folder shared with the "
            "host"
        )


def is_windows_share(path: str) -> bool:
    """Return whether an absolute path of Windows names another machine. Long local paths start in the same way."""
    return re.match(r"\\\\(?![?.]\\(?!UNC\\))", path, re.IGNORECASE) is not None


def file_system(path: str, mountinfo: str) -> str:
    """Return the type of the file system of ``path``, such as "ext4", given the content of /proc/self/mountinfo."""
    mounts: list[tuple[str, str]] = []
    for line in mountinfo.splitlines():
        fields = line.split(" ")
        point = re.sub(r"\\(\d{3})", lambda octal: chr(int(octal[1], 8)), fields[4])
        mounts.append((point, fields[fields.index("-", 6) + 1]))
    return _longest(path, mounts)


def _longest(path: str, mounts: list[tuple[str, str]]) -> str:
    """Return the type of the longest mount point that contains ``path``, or ''. ``mounts`` has (point, type) pairs."""
    found = [(len(point), order, kind) for order, (point, kind) in enumerate(mounts)
             if path == point or path.startswith(point.rstrip("/") + "/")]  # fmt: skip
    return max(found, default=(0, 0, ""))[2]
