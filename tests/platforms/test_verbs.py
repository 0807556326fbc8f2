"""The verbs of the command `holdfast` that every system has, run without a shell or a program of POSIX."""

import contextlib
import json
import locale
import os
import subprocess
import sys
import threading
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast._commands.cli.main import holdfast as cli
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support.commands import Commands

pytestmark = pytest.mark.live

on_each_engine = pytest.mark.parametrize("url", ["sqlite", "redis", "postgres"], indirect=True)
NAME = "发票 é"
"""No code page of Windows has both."""
SHOWN = NAME.encode(locale.getpreferredencoding(False), "backslashreplace").decode(errors="replace")
"""What `Commands` reads of that name in text for people."""


@pytest.fixture
def commands(tmp_path: Path, url: str) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, url)) as commands:
        yield commands


@pytest.fixture
def offline(tmp_path: Path, sqlite_url: str) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        yield commands


def output_of(commands: Commands, *arguments: str, lines: str | bytes = b"") -> str:
    done = commands.run(*arguments, lines=lines)
    assert done.code == 0, done.err
    return done.out


def line_with(text: str, process: subprocess.Popen[bytes]) -> str:
    assert process.stdout is not None
    lines = (line.decode(errors="replace") for line in process.stdout)
    return next(line for line in lines if text in line)


def test_every_verb_has_its_help() -> None:
    program = "import sys; from holdfast._commands.cli.main import holdfast as cli\n"
    program += "for verb in sys.argv[1:]: cli([verb, '-h'], 'holdfast', standalone_mode=False)"
    verbs = cli.list_commands(None)
    done = subprocess.run([sys.executable, "-c", program, *verbs], capture_output=True, check=False)
    assert done.stderr == b""
    assert done.stdout.count(b"Usage: holdfast") == len(verbs) > 10


@on_each_engine
def test_status_shows_a_holder_and_evict_removes_it(commands: Commands, url: str) -> None:
    with holdfast.connect(url) as hf:
        hf.lock(NAME, ttl_s=600).acquire().detach()
        assert SHOWN in output_of(commands, "status")
        assert [lock["name"] for lock in commands.status()] == [NAME]
        output_of(commands, "evict", NAME)
        assert not commands.look(NAME).claims


@on_each_engine
def test_watch_reports_a_new_leader(commands: Commands, url: str) -> None:
    watching = commands.start("watch")
    with holdfast.connect(url) as hf, hf.election(NAME).campaign():
        assert line_with(SHOWN, watching)


@on_each_engine
def test_handover_moves_the_lead(commands: Commands, url: str) -> None:
    with holdfast.connect(url, owner="a:1") as first, holdfast.connect(url, owner="b:2") as second:
        lead = first.election("x").campaign()
        lead.on_hand_over(lambda request: lead.resign())
        leads = []
        follower = threading.Thread(target=lambda: leads.append(second.election("x").campaign()))
        follower.start()
        eventually(lambda: len(first.election("x").candidates()) == 1)
        output_of(commands, "handover", "x", "--timeout", "100")
        follower.join()
        leads[0].release()


@on_each_engine
def test_doctor_reports_on_the_engine_and_the_machine(commands: Commands) -> None:
    done = commands.run("doctor", "--all", "--for", "0.1")
    assert done.code in (0, 78), done.err  # the servers of tests do not write to disk
    assert "clock" in done.out


@on_each_engine
def test_the_console_serves_its_page(commands: Commands) -> None:
    serving = commands.start("console", "--listen", "127.0.0.1:0", "--no-browser", stderr=subprocess.STDOUT)
    port = int(line_with("http://127.0.0.1:", serving).partition("http://127.0.0.1:")[2].partition("/")[0])
    direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with direct.open(f"http://127.0.0.1:{port}/", timeout=100) as page:
        assert b"holdfast" in page.read()


def test_place_and_plan_pass_keys_through_pipes_unchanged(offline: Commands) -> None:
    placed = output_of(offline, "place", "--nodes", "a,b,c", lines=f"{NAME}\r\nuser:7\r\n")
    ring = holdfast.HashRing(["a", "b", "c"])
    assert [sorted(line.split("\t")) for line in placed.splitlines()] == [
        sorted([key, ring.get_node(key)]) for key in (NAME, "user:7")
    ]
    assert json.loads(output_of(offline, "plan", "--before", "a,b", "--after", "a,b,c", "--json"))
    output_of(offline, "plan", "--before", "a,b", "--after", f"a,b,{NAME}", "--svg", "plan.svg")
    assert NAME in (offline.folder / "plan.svg").read_text(encoding="utf-8")


def test_a_store_is_created_grown_exported_and_imported(offline: Commands, sqlite_url: str, tmp_path: Path) -> None:
    value = b"\r\n\x1a\n\xff"  # a stream in text mode would change these bytes
    with contextlib.ExitStack() as stack:
        nodes = []
        for name in "abcd":
            (tmp_path / name).mkdir()
            nodes.append(stack.enter_context(RedisServer(tmp_path / name, "--appendonly", "yes")).url)
        output_of(offline, "store", "create", "s", *(word for node in nodes[:3] for word in ("--node", node)))
        hf = stack.enter_context(holdfast.connect(sqlite_url))
        store = stack.enter_context(holdfast.ShardedStore(hf, name="s"))
        store.set(NAME, value)
        output_of(offline, "store", "apply", "s", "--add", nodes[3])
        assert output_of(offline, "store", "keys", "s").splitlines() == [NAME]  # a pipe gets the key's own bytes
        exported = output_of(offline, "store", "export", "s")
        store.delete(NAME)
        output_of(offline, "store", "import", "s", "-", lines=exported)
        assert store.get(NAME) == value


@pytest.mark.parametrize(
    "arguments",
    [
        "choose lock --machines one --double waste",
        "choose ring --nodes 10",
        "completion bash",
        "bench waiting --waiters 2 --strategies Queue --seconds 0.2 --rounds 1",
    ],
)
def test_a_verb_that_needs_no_server_succeeds(offline: Commands, arguments: str) -> None:
    assert output_of(offline, *arguments.split())


@pytest.mark.parametrize(
    "arguments", ["lock --machines one --double waste", f"ring --nodes a,b,{NAME[0]}"], ids=["lock", "ring"]
)
def test_choose_prints_json_that_is_valid_in_any_code_page(offline: Commands, arguments: str) -> None:
    printed, _ = offline.start("choose", *arguments.split(), "--json").communicate()
    assert json.loads(printed)


def test_each_runs_every_item_once(offline: Commands) -> None:
    command = ["each", "job", "--", sys.executable, "-c", "import sys; print(sys.argv[1])", "{}"]
    assert sorted(output_of(offline, *command, lines="a\nb\n").split()) == ["a", "b"]
    assert output_of(offline, *command, lines="a\nb\n") == ""


def test_probe_says_that_no_leader_runs(offline: Commands) -> None:
    done = offline.run("probe", "missing")
    assert done.code == 1
    assert "does not exist" in done.out + done.err


if os.name == "nt":

    @pytest.mark.parametrize("arguments", ["run x -- cmd", "lead x -- cmd", "storm"])
    def test_a_verb_that_needs_signals_says_so(offline: Commands, arguments: str) -> None:
        done = offline.run(*arguments.split(), lines="item\n")
        assert done.code == 2
        assert "POSIX signals" in done.complaint
