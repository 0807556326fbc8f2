"""Where the SQLite file may be, and which files are refused."""

import contextlib
import os
import sqlite3
import sys
from pathlib import Path

import pytest

import holdfast
from holdfast.contract import TOMBSTONE_S
from holdfast.engines.sqlite import clock, database
from holdfast.engines.sqlite.engine import SqliteEngine, default_path, default_scope, default_url
from holdfast.engines.sqlite.file import NETWORK, file_system
from holdfast.errors import Misuse, Unavailable
from holdfast.model import Claim, ClaimStatus, State, Turnstile
from tests.support.listing import listed

LOCK = Turnstile("lock", "x", 1)


def ping(path: Path) -> None:
    engine = SqliteEngine(path)
    link = engine.blocking_link()
    try:
        link.call(engine.ping(), 2.0)
    finally:
        link.close()


def test_making_an_engine_touches_nothing(tmp_path: Path) -> None:
    engine = SqliteEngine(tmp_path / "deep" / "holdfast.db")
    engine.blocking_link()
    engine.enter(LOCK, Claim("c", 1, 1.0), False)
    assert list(tmp_path.iterdir()) == []


def test_folders_are_made_for_the_user_alone(tmp_path: Path) -> None:
    ping(tmp_path / "a" / "b" / "holdfast.db")
    assert (tmp_path / "a" / "b").stat().st_mode & 0o077 == 0
    assert (tmp_path / "a" / "b" / "holdfast.db-live").stat().st_mode & 0o077 == 0


def test_urls_name_a_file_or_the_default(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    assert SqliteEngine.from_url("sqlite:///tmp/a%20b.db").path == Path("/tmp/a b.db")
    monkeypatch.setattr("sys.platform", "linux")
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    assert SqliteEngine.from_url("sqlite://").path == default_path() == tmp_path / "holdfast" / "holdfast.db"
    monkeypatch.setenv("XDG_STATE_HOME", "relative")
    assert default_path() == Path.home() / ".local/state/holdfast/holdfast.db"


@pytest.mark.skipif(sys.platform == "win32", reason="Windows has no such variables")
def test_a_default_file_that_cron_would_not_use_is_named_as_that(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    import pwd

    home = pwd.getpwuid(os.geteuid()).pw_dir
    for variables, scope in (
        ({"HOME": home}, "machine"),
        ({"HOME": home + "/."}, "machine"),
        ({"HOME": str(tmp_path)}, "machine, processes with this HOME only"),
        ({"HOME": home, "XDG_STATE_HOME": str(tmp_path)}, "machine, processes with this XDG_STATE_HOME only"),
        ({"HOME": str(tmp_path), "XDG_STATE_HOME": f"{home}/.local/state"}, "machine"),
    ):
        monkeypatch.delenv("XDG_STATE_HOME", raising=False)
        for name, value in variables.items():
            monkeypatch.setenv(name, value)
        if sys.platform != "darwin" or "XDG_STATE_HOME" not in variables:
            assert default_scope() == scope
        assert SqliteEngine.from_url(default_url()).path == default_path()


def test_a_url_with_a_slash_too_many_names_the_same_file() -> None:
    assert str(SqliteEngine.from_url("sqlite:////tmp/a.db").path) == "/tmp/a.db"


NO_FILES = ["file.db", "/", "/:memory:", "/a.db?mode=ro", "/~/a.db", "/$HOME/a.db"]


@pytest.mark.parametrize("url", [f"sqlite://{rest}" for rest in NO_FILES])
def test_a_url_that_names_no_file_is_refused(url: str) -> None:
    with pytest.raises(Misuse):
        SqliteEngine.from_url(url)


def test_a_file_of_another_program_is_refused_and_left_as_it_was(tmp_path: Path) -> None:
    foreign = tmp_path / "other.db"
    with contextlib.closing(sqlite3.connect(foreign)) as connection, connection:
        connection.execute("CREATE TABLE theirs (x)")
    connection.close()
    before = foreign.read_bytes()
    with pytest.raises(Misuse, match="another program"):
        ping(foreign)
    assert foreign.read_bytes() == before


def test_a_file_that_is_no_database_is_refused_and_left_as_it_was(tmp_path: Path) -> None:
    text = tmp_path / "notes.txt"
    text.write_text("buy milk\n" * 200)
    with pytest.raises(Misuse, match="damaged or belongs to another program"):
        ping(text)
    assert text.read_text() == "buy milk\n" * 200


def test_a_damaged_file_is_refused(tmp_path: Path) -> None:
    path = tmp_path / "holdfast.db"
    ping(path)
    whole = path.read_bytes()
    path.write_bytes(whole[:100] + os.urandom(len(whole) - 100))
    with pytest.raises(Misuse, match="damaged"):
        ping(path)


@pytest.mark.parametrize(
    ("layout", "told"),
    [(99, "by a newer release.*upgrade.*layout 99"), (0, "layout 0, an older storage format.*previous release")],
)
def test_an_unknown_layout_is_refused(tmp_path: Path, layout: int, told: str) -> None:
    path = tmp_path / "holdfast.db"
    ping(path)
    with contextlib.closing(sqlite3.connect(path)) as connection, connection:
        connection.execute(f"PRAGMA user_version = {layout}")
    connection.close()
    with pytest.raises(Misuse, match=told):
        ping(path)


def test_an_empty_file_is_taken(tmp_path: Path) -> None:
    path = tmp_path / "holdfast.db"
    path.touch()
    ping(path)
    assert path.stat().st_size > 0


def test_a_folder_or_a_path_below_a_file_is_refused(tmp_path: Path) -> None:
    with pytest.raises(Misuse, match="is a folder"):
        ping(tmp_path)
    (tmp_path / "file").touch()
    with pytest.raises(Misuse, match="cannot be created"):
        ping(tmp_path / "file" / "holdfast.db")


def test_a_folder_that_cannot_be_written_is_refused(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.access", lambda path, mode: False)  # the superuser may write anywhere
    with pytest.raises(Misuse, match="cannot be written"):
        ping(tmp_path / "holdfast.db")


def test_the_file_system_is_the_last_one_mounted_nearest_above() -> None:
    mounts = (
        "22 1 8:1 / / rw shared:1 - ext4 /dev/sda1 rw\n"
        "23 22 0:50 / /home rw - nfs4 server:/home rw\n"
        "24 23 0:51 / /home/me/my\\040disk rw master:1 - xfs /dev/sdb rw\n"
        "25 22 0:52 / /home rw - cifs //server/home rw\n"
    )
    assert file_system("/var/x.db", mounts) == "ext4"
    assert file_system("/home/me/x.db", mounts) == "cifs"
    assert file_system("/home/me/my disk/x.db", mounts) == "xfs"
    assert file_system("/homeless/x.db", mounts) == "ext4"
    assert {"nfs4", "cifs"} <= NETWORK
    assert not {"ext4", "xfs", "overlay", "tmpfs"} & NETWORK


def boot(monkeypatch: pytest.MonkeyPatch, path: Path, boot_id: str, uptime_s: float) -> SqliteEngine:
    """Return an engine for a process that sees this boot id, and a clock that stands at ``uptime_s``."""
    monkeypatch.setattr(clock, "boot_id", lambda: boot_id)
    monkeypatch.setattr(clock, "now", lambda: uptime_s)
    return SqliteEngine(path / "holdfast.db")


def enter_and_close(engine: SqliteEngine, claim_id: str) -> ClaimStatus:
    """Try to enter a detached claim with a TTL of a minute."""
    with contextlib.closing(engine.blocking_link()) as link:
        return link.call(engine.enter(LOCK, Claim(claim_id, 1, 60.0), True), 5.0)


def test_after_a_reboot_nobody_of_before_holds_anything_and_tokens_go_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = enter_and_close(boot(monkeypatch, tmp_path, "one boot", 5000.0), "before")
    engine = boot(monkeypatch, tmp_path, "another boot", 20.0)
    engine.tokens_us = lambda: 0.0
    status = enter_and_close(engine, "after")
    assert status.state is State.ADMITTED
    assert status.token > before.token


def test_a_reboot_frees_a_lease_that_was_taken_early_and_renewed_for_long(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    enter_and_close(boot(monkeypatch, tmp_path, "one boot", 10.0), "before")
    engine = boot(monkeypatch, tmp_path, "one boot", 60.0)
    with contextlib.closing(engine.blocking_link()) as link:
        (request,) = engine.renew([(LOCK, Claim("before", 1, 60.0))])
        link.call(request, 5.0)
    assert enter_and_close(boot(monkeypatch, tmp_path, "another boot", 20.0), "after").state is State.ADMITTED


@pytest.mark.parametrize("namespace", ["", "once", "7:once:\N{SNOWMAN} and more"])
def test_the_records_of_once_outlive_reboots_and_end_when_their_time_has_certainly_passed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, namespace: str
) -> None:
    def call(boot_id: str, uptime_s: float, key: str) -> str:
        url = f"sqlite:///{boot(monkeypatch, tmp_path, boot_id, uptime_s).path}"
        with holdfast.connect(url, namespace=namespace) as hf:
            return hf.once(key, keep_s=1000).call(lambda: f"{boot_id} at {uptime_s}")

    def take_lock(boot_id: str, uptime_s: float) -> State:
        engine = SqliteEngine(boot(monkeypatch, tmp_path, boot_id, uptime_s).path, namespace)
        with contextlib.closing(engine.blocking_link()) as link:
            return link.call(engine.enter(Turnstile("lock", "once:x", 1), Claim(boot_id, 1, 600.0), True), 5.0).state

    call("first", 3000, "expired")
    call("first", 5000, "paid")
    assert take_lock("first", 5300) is State.ADMITTED
    assert call("second", 20, "paid") == "first at 5000"
    assert call("second", 20, "expired") == "second at 20"
    assert take_lock("second", 100) is State.ADMITTED
    assert call("third", 10, "paid") == "first at 5000"
    assert call("third", 599, "paid") == "first at 5000"
    assert call("third", 601, "paid") == "third at 601"
    assert call("fourth", 999, "paid") == "third at 601"  # nothing in the file proves this reboot


def test_a_detached_lease_runs_out_where_only_the_boot_id_differs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    enter_and_close(boot(monkeypatch, tmp_path, "one container", 100.0), "first")
    assert enter_and_close(boot(monkeypatch, tmp_path, "another", 159.0), "early").state is State.BUSY
    assert enter_and_close(boot(monkeypatch, tmp_path, "a third", 161.0), "late").state is State.ADMITTED


@pytest.mark.parametrize("uptime_s", [50.0, 110.0])
def test_a_living_holder_keeps_its_lock_and_the_stored_boot_id_beside_another_boot_id(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, uptime_s: float
) -> None:
    engine = boot(monkeypatch, tmp_path, "one container", 100.0)
    with contextlib.closing(engine.blocking_link()) as link:
        link.call(engine.enter(LOCK, Claim("first", 1, 60.0, link.inbox), False), 5.0)
        assert enter_and_close(boot(monkeypatch, tmp_path, "another", uptime_s), "second").state is State.BUSY
        with contextlib.closing(sqlite3.connect(engine.path)) as connection:
            assert connection.execute("SELECT boot FROM meta").fetchall() == [("one container",)]


def test_nothing_is_left_of_names_and_tombstones_once_their_time_is_over(tmp_path: Path) -> None:
    engine, now_s = SqliteEngine(tmp_path / "holdfast.db"), 1000.0
    engine.clock = lambda: now_s
    link = engine.blocking_link()
    for number in range(100):
        turnstile = Turnstile("lock", f"once {number}", 1)
        link.call(engine.enter(turnstile, Claim("a", 1, 60.0), False), 5.0)
        link.call(engine.leave(turnstile, "a", tombstone=True), 5.0)
    now_s += TOMBSTONE_S + 1
    link.close()
    with contextlib.closing(sqlite3.connect(engine.path)) as connection:
        for table in ("turnstile", "claim", "tombstone", "watch"):
            assert connection.execute(f"SELECT count(*) FROM {table}").fetchone() == (0,)


def test_tokens_rise_though_the_clock_is_stepped_back_and_the_turnstile_was_empty(tmp_path: Path) -> None:
    engine = SqliteEngine(tmp_path / "holdfast.db")
    tokens: list[int] = []
    for step, wall_us in enumerate((5e15, 4e15, 0.0, 5e15 + 2)):
        engine.tokens_us = lambda wall_us=wall_us: wall_us  # type: ignore[misc]
        link = engine.blocking_link()
        tokens.append(link.call(engine.enter(LOCK, Claim(str(step), 1, 9.0), False), 5.0).token)
        link.call(engine.leave(LOCK, str(step), False), 5.0)
        link.close()
    assert tokens == sorted(set(tokens))
    assert tokens[0] == 5 * 10**15


def test_a_file_that_was_removed_under_us_is_made_anew_and_its_claims_are_gone(tmp_path: Path) -> None:
    engine = SqliteEngine(tmp_path / "holdfast.db")
    link = engine.blocking_link()
    claim = Claim("mine", 1, 60.0, link.inbox)
    link.call(engine.enter(LOCK, claim, False), 5.0)
    for file in tmp_path.glob("holdfast.db*"):
        if file.is_file():
            file.unlink()
    link._process._database._check_at = 0.0  # not to wait for the next regular look
    (request,) = engine.renew([(LOCK, claim)])
    assert link.call(request, 5.0)["mine"].state is State.GONE
    link.close()


def test_a_closed_link_serves_no_more(tmp_path: Path) -> None:
    engine = SqliteEngine(tmp_path / "holdfast.db")
    link = engine.blocking_link()
    link.call(engine.ping(), 5.0)
    link.close()
    with pytest.raises(Unavailable, match="closed"):
        link.call(engine.ping(), 5.0)


def test_namespaces_do_not_see_each_other(tmp_path: Path) -> None:
    one, other = (SqliteEngine(tmp_path / "holdfast.db", namespace) for namespace in ("a", "a:lock"))
    for engine in (one, other):
        link = engine.blocking_link()
        assert link.call(engine.enter(LOCK, Claim("c", 1, 60.0), True), 5.0).state is State.ADMITTED
        assert len(listed(link.call, engine, "", 5.0)) == 1
        link.close()
    assert one.identity != other.identity


def test_a_file_that_is_created_just_after_it_was_found_missing_is_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path, open_empty = tmp_path / "locks.db", database.open_empty

    def create_meanwhile() -> sqlite3.Connection:
        ping(path)
        return open_empty()

    def file_in_use(connection: sqlite3.Connection, *_: object) -> str:
        return connection.execute("PRAGMA database_list").fetchone()[2]

    monkeypatch.setattr(database, "open_empty", create_meanwhile)
    monkeypatch.setattr(database, "FILE_CHECK_S", 0.0)
    file = database.SqliteFile(path, creates=False)
    assert [file.run(file_in_use, 30.0) for _ in range(2)] == ["", str(path)]
    file.close(30.0)
