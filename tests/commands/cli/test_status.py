"""`holdfast status` and `holdfast evict`, and what all commands have in common."""

import json
import os
import shlex
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast._commands.cli.main import VERBS
from holdfast.errors import install_command
from holdfast.lab.servers import eventually
from tests.support.commands import PROGRAM, Commands

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")]

SHELL_PROGRAM = shlex.join(PROGRAM)


@pytest.fixture
def on(url: str, tmp_path: Path) -> Iterator[Commands]:
    """Commands on any engine."""
    commands = Commands(tmp_path, url)
    yield commands
    commands.close()


@pytest.fixture
def on_sqlite(sqlite_url: str, tmp_path: Path) -> Iterator[Commands]:
    commands = Commands(tmp_path, sqlite_url)
    yield commands
    commands.close()


@pytest.fixture
def client(on: Commands) -> Iterator[holdfast.sync.Client]:
    """Somebody else on the same engine."""
    with holdfast.connect(on.environment["HOLDFAST_URL"], owner="other:1") as client:
        yield client


# -- help


def test_without_a_verb_the_help_is_an_error(on_sqlite: Commands) -> None:
    done = on_sqlite.run()
    assert (done.code, done.out) == (2, "")
    assert all(f"  {verb} " in done.err for verb in VERBS)


def test_it_says_its_version(on_sqlite: Commands) -> None:
    assert on_sqlite.run("--version").out == f"holdfast, version {holdfast.__version__}\n"


@pytest.mark.parametrize(("module", "extra"), [("click", "cli"), ("rich", "cli"), ("redis", "redis")])
def test_without_an_extra_one_line_says_what_to_install(tmp_path: Path, module: str, extra: str) -> None:
    blocked = f"import sys; sys.modules[{module!r}] = None; from holdfast._commands.cli import main; main()"
    done = subprocess.run([sys.executable, "-c", blocked, "status", "--engine", "redis://localhost"],
                          capture_output=True, text=True, check=False, cwd=tmp_path)  # fmt: skip
    assert (done.returncode, done.stdout) == (2, "")
    assert done.stderr.startswith("holdfast: ")
    assert done.stderr.endswith(f"needs the package {module}: {install_command(extra)}\n")
    assert done.stderr.count("\n") == 1


# -- which engine


@pytest.mark.quick_on("redis")
@pytest.mark.parametrize("verb", [("run", "x", "--", "true"), ("each", "j", "--wait", "0", "--", "true", "{}"),
                                  ("status",), ("evict", "x")], ids=lambda verb: verb[0])  # fmt: skip
def test_the_first_line_on_stderr_says_engine_and_scope(on: Commands, verb: tuple[str, ...]) -> None:
    url = on.environment["HOLDFAST_URL"]
    first = on.run(*verb).err.splitlines()[0]
    scope = "this machine only" if url.startswith("sqlite") else "shared between machines"
    assert first == f"holdfast: {url} ({scope})"


def test_an_engine_on_the_command_line_comes_before_the_environments(on_sqlite: Commands) -> None:
    other = f"sqlite://{on_sqlite.folder}/other.db"
    assert on_sqlite.run("status", "--engine", other).err.startswith(f"holdfast: {other} (this machine only)\n")


@pytest.mark.skipif(sys.platform in ("darwin", "win32"), reason="the system has no XDG_STATE_HOME")
def test_the_embedded_engine_is_in_the_users_state_folder(tmp_path: Path) -> None:
    commands = Commands(tmp_path, "sqlite://")
    commands.environment |= {"XDG_STATE_HOME": str(tmp_path / "state"), "HOME": str(tmp_path)}
    state = f"sqlite://{tmp_path}/state/holdfast/holdfast.db"
    done = commands.run("run", "x", "--", "true")
    assert (done.code, done.err) == (0, f"holdfast: {state} (this machine, processes with this XDG_STATE_HOME only)\n")
    assert (tmp_path / "state/holdfast/holdfast.db").exists()


@pytest.mark.quick_on("redis")
def test_namespaces_do_not_see_each_other(on: Commands) -> None:
    cmd = ("--", sys.executable, "-m", "holdfast", "status", "--json", "--namespace")
    assert json.loads(on.run("run", "x", "--namespace", "a", *cmd, "b").out)["locks"] == []
    assert [one["name"] for one in json.loads(on.run("run", "x", "--namespace", "a", *cmd, "a").out)["locks"]] == ["x"]


def test_a_namespace_can_come_from_the_environment(on_sqlite: Commands) -> None:
    with holdfast.connect(on_sqlite.environment["HOLDFAST_URL"], namespace="blue") as client, client.lock("x"):
        assert on_sqlite.status() == []
        on_sqlite.environment["HOLDFAST_NAMESPACE"] = "blue"
        assert [one["name"] for one in on_sqlite.status()] == ["x"]
        assert on_sqlite.status("--namespace", "green") == []


ODD_URLS = (
    "redis://user:s3cret@127.0.0.1:1",
    "redis://127.0.0.1:1/0?password=s3cret",
    "redis://user:s3cret/x@127.0.0.1:1",
    "redis://user:1#s3cret@127.0.0.1",
    "redis://user:s3cret?x@127.0.0.1:1",
    "redis://user:s3cret@127.0.0.1:port",
    "redis://[user:s3cret@127.0.0.1",
    "redis://user:s3cret@127.0.0.1:1/?nonsense=1",
    "rediss://user:s3cret@127.0.0.1:1/?ssl_password=s3cret",
    "radish://user:s3cret@127.0.0.1",
    "user:s3cret@127.0.0.1",
)


def test_a_password_is_never_printed(on_sqlite: Commands) -> None:
    for process in [on_sqlite.start("status", "--engine", url) for url in ODD_URLS]:
        done = on_sqlite.ended(process)
        assert done.code in (2, 69)
        assert "Traceback" not in done.err
        assert "s3cret" not in done.out + done.err


def test_a_password_is_not_printed_where_a_url_does_not_belong(on_sqlite: Commands) -> None:
    url = "redis://user:s3cret@127.0.0.1:1"
    for arguments in (
        (url,),
        ("status", "--engine", "memory://", url, url),
        ("evict", url),
        ("evict", "x", "--kind", url),
        ("place", "--nodes", url),
        ("store", "status", url),
        ("store", "create", "s", "--node", "redis://user:s3,cret@127.0.0.1"),
        ("store", "create", "s", "--node", "redis://user:s3cret/@127.0.0.1"),
        ("store", "plan", "s", "--remove", url),
    ):
        done = on_sqlite.run(*arguments)
        assert done.code in (1, 2), done.err
        assert "Traceback" not in done.err
        assert "s3cret" not in done.out + done.err
        assert "cret@" not in done.out + done.err
    for options in ((), ("--failovers",)):
        done = on_sqlite.run("status", url, *options)  # a URL where the start of a name belongs
        assert (done.code, "s3cret" in done.out + done.err) == (0, False)


@pytest.mark.quick_on("redis")
def test_a_url_can_come_from_a_file_or_a_variable(on: Commands, client: holdfast.sync.Client) -> None:
    url = on.environment.pop("HOLDFAST_URL")
    secret = on.folder / "url"
    secret.write_text(f"{url}\n")
    on.environment |= {"LOCKS": url}
    with client.lock("invoice:42"):
        for source in (f"file:{secret}", "env:LOCKS"):
            assert [one["name"] for one in on.status("--engine", source)] == ["invoice:42"]
        on.environment["HOLDFAST_URL"] = f"file:{secret}"  # as the library reads it, too
        assert [one["name"] for one in on.status()] == ["invoice:42"]
    for source, complaint in (("file:missing", "cannot be read: No such file"), ("env:MISSING", "MISSING has no URL")):
        done = on.run("status", "--engine", source)
        assert (done.code, complaint in done.complaint) == (2, True)


@pytest.mark.parametrize(
    ("verb", "code"),
    [
        (("status",), 0),
        (("status", "--json"), 0),
        (("evict", "x"), 1),
        (("handover", "x"), 69),
        (("each", "j", "--results"), 2),
        (("each", "j", "--dead"), 2),
        (("each", "j", "--delete"), 2),
        (("each", "j", "--dry-run", "--", "echo", "{}"), 0),
        (("store", "status", "s"), 2),
        (("doctor", "--for", "0.01"), 0),
    ],
)
def test_a_verb_that_only_looks_creates_no_file_and_names_the_missing_one(
    tmp_path: Path, verb: tuple[str, ...], code: int
) -> None:
    missing = tmp_path / "mistyped" / "locks.db"
    commands = Commands(tmp_path, f"sqlite://{missing}")
    done = commands.run(*verb)
    assert done.code == code
    assert done.err.count(f"there is no file {missing}") == 1
    assert list(tmp_path.iterdir()) == [commands.gate]


# -- status and evict


def test_status_is_a_table_for_people_and_json_for_programs(on: Commands, client: holdfast.sync.Client) -> None:
    assert on.status() == []
    assert on.run("status").out == "nobody holds anything\n"
    with client.lock("invoice:42", payload=b"Ada") as lease, client.semaphore("gpu", 4, weight=3).acquire():
        table = on.run("status")
        assert table.code == 0
        title, columns, *rows = [line.split() for line in table.out.splitlines()]
        assert (title, columns[:4]) == (["locks"], ["kind", "name", "who", "state"])
        assert [row[:4] for row in rows] == [["lock", "invoice:42", "other:1", "holds"],
                                             ["semaphore", "gpu", "other:1", "holds"]]  # fmt: skip
        assert rows[0][-1] == str(lease.token)
        lock, semaphore = on.status()
        (claim,) = lock["claims"]
        assert (claim["owner"], claim["token"], claim["admitted"]) == ("other:1", lease.token, True)
        assert 0 < claim["remaining_s"] <= 15
        assert claim["payload"] == "Ada"
        assert (semaphore["capacity"], semaphore["holders"], semaphore["claims"][0]["weight"]) == (4, 1, 3)


@pytest.mark.parametrize("arguments", [(), ("--exact", "order")])
def test_json_leaves_out_the_results_of_once(
    on: Commands, client: holdfast.sync.Client, arguments: tuple[str, ...]
) -> None:
    client.once("order").call(lambda: "card 4242")
    (record,) = on.status(*arguments)
    assert (record["name"], record["claims"][0]["payload"]) == ("done:order", "")
    assert client.once("order").call(lambda: "another card") == "card 4242"


def test_status_takes_the_start_of_a_name_or_of_its_address(on: Commands, client: holdfast.sync.Client) -> None:
    with client.lock("invoice:42"), client.lock("report"), client.semaphore("invoices", 2).acquire():
        assert {one["name"] for one in on.status("invoice")} == {"invoice:42", "invoices"}
        assert {one["name"] for one in on.status("lock:")} == {"invoice:42", "report"}
        assert on.status("nobody") == []
        assert "'nobody'" in on.run("status", "nobody").out


@pytest.mark.slow
def test_names_and_owners_do_nothing_to_a_terminal(on: Commands) -> None:
    name = "a\nb\x1b[31m\t{}*é"
    with holdfast.connect(on.environment["HOLDFAST_URL"], owner="evil\x1b[2J") as client:
        client.lock(name).acquire()
        assert on.status()[0]["name"] == name
        table = on.run("status")
        assert "\x1b" not in table.out
        assert len(table.out.splitlines()) == 3
        evicted = on.run("evict", name)
        assert (evicted.code, evicted.out.count("\n")) == (0, 1)
        assert "\x1b" not in evicted.out
        refused = on.run("evict", name)
        assert (refused.code, refused.err.count("\n")) == (1, 2)
        assert "\x1b" not in refused.err
    evicting = f'{SHELL_PROGRAM} evict "$HOLDFAST_NAME"; exec sleep 30'
    lost = on.run("run", name, "--ttl", "1", "--", "sh", "-c", evicting)
    assert lost.code == 76
    assert "\x1b" not in lost.out + lost.err


def test_status_is_readable_where_the_terminal_knows_ascii_only(on_sqlite: Commands) -> None:
    on_sqlite.environment |= {"PYTHONIOENCODING": "ascii"}
    done = on_sqlite.run("run", "häß", "--", sys.executable, "-m", "holdfast", "status")
    assert done.code == 0
    assert r"h\xe4\xdf" in done.out


@pytest.mark.quick_on("redis")
def test_evict_drops_who_holds_and_admits_the_next(on: Commands, client: holdfast.sync.Client) -> None:
    lost = threading.Event()
    first = client.lock("x", ttl_s=9).acquire()
    first.on_lost(lost.set)
    waiter = on.start("run", "x", "--", "true")
    eventually(lambda: on.waiting("x") == 1)
    done = on.run("evict", "x")
    assert (done.code, done.out) == (0, f"evicted other:1 (token {first.token})\n")
    assert on.ended(waiter).code == 0
    assert lost.wait(30)
    with pytest.raises(holdfast.LeaseLost):
        first.release()


def test_evict_drops_who_shares_the_lock_and_not_who_waits_for_it(on_sqlite: Commands) -> None:
    on = on_sqlite
    holder = on.holding("x", "-n", "2", "--ttl", "7")
    waiter = on.start("run", "x", "--", "true")
    eventually(lambda: on.look("x").admitted)  # the waiter has lock:x, and waits for the end of the share
    done = on.run("evict", "x")
    assert (done.code, done.out.count("evicted"), f":{holder.pid} " in done.out) == (0, 1, True)
    assert [on.ended(one).code for one in (waiter, holder)] == [0, 76]


@pytest.mark.slow
def test_evict_takes_a_token_or_all(on: Commands, client: holdfast.sync.Client) -> None:
    permits = [client.semaphore("gpu", 3).acquire() for _ in range(3)]
    where = ("gpu", "--kind", "semaphore")
    assert on.run("evict", *where, "--token", "1").code == 1
    assert on.run("evict", *where, "--token", "0").code == 1
    assert on.run("evict", *where, "--token", str(permits[1].token)).code == 0
    assert [claim["token"] for claim in on.status()[0]["claims"]] == [permits[0].token, permits[2].token]
    holder = client.lock("x").acquire()
    waiters = [on.start("run", "x", "--ttl", "9", "--", "touch", "ran") for _ in range(2)]
    eventually(lambda: on.waiting("x") == 2)
    done = on.run("evict", "x", "--all")
    assert (done.code, done.out.count("evicted")) == (0, 3)
    assert done.out.splitlines()[-1] == f"evicted other:1 (token {holder.token})"
    assert [on.ended(waiter).code for waiter in waiters] == [0, 0]  # they queued again
    for lease in (permits[1], holder):
        with pytest.raises(holdfast.LeaseLost):
            lease.release()
    permits[0].release()
    permits[2].release()


def test_evict_explains_the_address_that_status_shows(on_sqlite: Commands) -> None:
    done = on_sqlite.run("evict", "election:nightly")
    assert done.code == 1
    assert done.complaint.endswith("for election:nightly, write: holdfast evict nightly --kind election")


def test_a_pipe_gets_whole_lines_unless_columns_are_given(on_sqlite: Commands) -> None:
    with holdfast.connect(on_sqlite.environment["HOLDFAST_URL"], owner="a-machine-with-a-long-name:4711") as client:
        client.lock("a lock with a long name").acquire()
        on_sqlite.environment["FORCE_COLOR"] = "1"  # as many CI servers do
        assert max(map(len, on_sqlite.run("status").out.splitlines())) > 100
        on_sqlite.environment["COLUMNS"] = "60"  # as the program watch does
        assert max(map(len, on_sqlite.run("status").out.splitlines())) <= 60


def test_evicting_nobody_is_1_and_touches_no_other(on: Commands, client: holdfast.sync.Client) -> None:
    with client.lock("x") as lease, client.lock("xy"):
        for arguments in (("nobody",), ("x", "--kind", "semaphore"), ("x", "--token", "7"), ("",)):
            done = on.run("evict", *arguments)
            assert (done.code, done.out) == (1, "")
            assert done.complaint.startswith("holdfast: nobody holds ")
        lease.ensure_held()
        assert len(on.status()) == 2


def test_evict_names_the_kind_under_which_the_name_is_held(on: Commands, client: holdfast.sync.Client) -> None:
    with client.semaphore("a b", 2) as lease:
        advice = "; for semaphore:a b, which is in use, write: holdfast evict 'a b' --kind semaphore"
        done = on.run("evict", "a b")
        assert (done.code, done.out) == (1, "")
        assert done.complaint.strip() == f"holdfast: nobody holds lock:a b{advice}"
        with_token = on.run("evict", "a b", "--token", str(lease.token))
        assert with_token.complaint.strip().endswith(f"{advice} --token {lease.token}")
        assert on.run("evict", "a").complaint.strip() == "holdfast: nobody holds lock:a"
        lease.ensure_held()


# -- streams


def test_only_results_go_to_stdout(on_sqlite: Commands) -> None:
    done = on_sqlite.run("run", "x", "--", "sh", "-c", "echo out; echo err >&2")
    assert done.out == "out\n"
    assert done.err.splitlines()[-1] == "err"
    done = on_sqlite.run("each", "j", "--json", "--", "true", "{}", lines="a\nb\n")
    assert json.loads(done.out)["done"] == 2
    assert on_sqlite.run("evict", "x").out == ""


def test_progress_is_shown_on_a_terminal_only(on_sqlite: Commands) -> None:
    import pty

    each = ("each", "j", "--again", "--workers", "1", "--", "sleep", "0.2", "{}")
    piped = on_sqlite.run(*each, lines="0.3\n0.4\n")
    assert "\x1b" not in piped.err
    assert "running here" not in piped.err
    ours, theirs = pty.openpty()
    shown = bytearray()
    reader = threading.Thread(target=_read_all, args=(ours, shown), daemon=True)
    reader.start()
    done = on_sqlite.run(*each, lines="0.3\n0.4\n", stderr=theirs)
    os.close(theirs)
    reader.join(30)
    os.close(ours)
    assert (done.code, done.out) == (0, "")
    assert b" running here" in shown


@pytest.mark.parametrize(
    "closed", [*(pytest.param(one, marks=pytest.mark.slow) for one in ("<&-", ">&-", "2>&-")), "<&- >&- 2>&-"]
)
@pytest.mark.parametrize(
    ("verb", "code"),
    [("status", 0), ("status --json", 0), ("run x -- true", 0), ("run x -- sh -c 'exit 7'", 7), ("evict x", 1),
     ("each j --input lines -- true {}", 0), ("place -n a,b --json < lines", 0)],
)  # fmt: skip
def test_closed_streams_change_nothing(on_sqlite: Commands, verb: str, code: int, closed: str) -> None:
    (on_sqlite.folder / "lines").write_text("a\nb\n")
    shell = f"{SHELL_PROGRAM} {verb} {closed}"
    done = subprocess.run(["sh", "-c", shell], capture_output=True, text=True, check=False, cwd=on_sqlite.folder,
                          env=on_sqlite.environment)  # fmt: skip
    assert done.returncode == code
    assert "Traceback" not in done.stderr
    assert "Error" not in done.stderr


def test_cmd_finds_a_closed_stream_closed_and_no_file_of_ours_in_its_place(on_sqlite: Commands) -> None:
    shell = f"{SHELL_PROGRAM} run x -- sh -c 'test ! -e /dev/fd/0' <&-"
    assert subprocess.run(["sh", "-c", shell], check=False, env=on_sqlite.environment).returncode == 0


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
def test_a_full_disk_is_one_clear_line(on_sqlite: Commands) -> None:
    with open("/dev/full", "wb") as full:
        done = on_sqlite.run("status", "--json", stdout=full)
    assert done.code == 1
    assert done.complaint == "holdfast: error with input or output: No space left on device"


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
@pytest.mark.parametrize("unbuffered", ["", "1"])
def test_cmd_runs_even_if_no_message_can_be_written(on_sqlite: Commands, unbuffered: str) -> None:
    on_sqlite.environment["PYTHONUNBUFFERED"] = unbuffered
    with open("/dev/full", "wb") as full:
        done = on_sqlite.run("run", "x", "--", "sh", "-c", "echo ran; exit 7", stderr=full)
    assert (done.code, done.out) == (7, "ran\n")


def test_evict_removes_all_claims_even_if_nobody_reads_about_it(on: Commands, client: holdfast.sync.Client) -> None:
    permits = [client.semaphore("gpu", 3).acquire() for _ in range(3)]
    reading, writing = os.pipe()
    os.close(reading)
    done = on.run("evict", "gpu", "--kind", "semaphore", stdout=writing)
    os.close(writing)
    assert (done.code, on.status()) == (1, [])
    for permit in permits:
        with pytest.raises(holdfast.LeaseLost):
            permit.release()


def test_long_output_goes_through_a_pipe_that_does_not_block(on_sqlite: Commands) -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    (on_sqlite.folder / "lines").write_text("".join(f"{number}\n" for number in range(50_000)))
    with open(on_sqlite.folder / "lines", "rb") as lines:
        process = on_sqlite.start("place", "-n", "a,b", stdin=lines, stdout=writing)
    os.close(writing)
    with open(reading, "rb") as out:
        assert sum(1 for _ in out) == 50_000
    assert process.wait(60) == 0


def test_a_reader_that_has_gone_is_no_error_message(on_sqlite: Commands) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    done = on_sqlite.run("status", stdout=writing)
    os.close(writing)
    assert done.code == 1
    assert done.err.count("\n") == 2  # the engine, and that it has no file yet


def _read_all(fd: int, into: bytearray) -> None:
    try:
        while piece := os.read(fd, 4096):
            into.extend(piece)
    except OSError:
        pass  # the other end is closed


def test_an_item_too_long_to_execute_is_named_briefly_and_not_tried_again(on_sqlite: Commands) -> None:
    done = on_sqlite.run("each", "j", "--retry", "2", "-k", "--", "true", *["{}"] * 40, lines="x" * 200_000 + "\nb\n")
    assert done.code == 1
    assert "(200,000 characters) failed with exit code 126 after 1 try: cannot run 'true'" in done.err
    assert "done here 1" in done.err
    assert len(done.err) < 1000


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux limits the length of one argument")
def test_an_item_too_long_to_execute_does_not_fail_the_rest_of_its_batch(on_sqlite: Commands) -> None:
    (on_sqlite.folder / "items").write_text("a\n" + "x" * 140_000 + "\nb\n")
    options = ("--input", "items", "--partitions", "1", "--batch", "3", "-j1", "-k")
    assert sorted(on_sqlite.run("each", "j", *options, "--", "echo", "{}").out.split()) == ["a", "b"]


@pytest.mark.slow
def test_a_rate_limit_is_found_and_evicted_by_its_own_name(on: Commands, client: holdfast.sync.Client) -> None:
    limit = client.rate_limit("partner", 10, 3600)
    assert limit.take(weight=7)
    for exact in ([], ["--exact"]):
        assert on.run("status", "partner", *exact).out.split()[-4:] == ["partner", "7", "10", "0"]
        assert json.loads(on.run("status", "partner", "--json", *exact).out)["locks"] == []
        (stored,) = json.loads(on.run("status", "rate:partner", "--json", *exact).out)["locks"]
        assert (stored["kind"], stored["name"], stored["holders"]) == ("semaphore", "rate:partner", 1)
    assert "holdfast evict partner --kind rate" in on.run("evict", "partner").err
    for name, kind in [("partner", "rate"), ("rate:partner", "semaphore")]:
        assert on.run("evict", name, "--kind", kind).code == 0
        assert limit.take(weight=10)
