"""Every table, screen and progress bar prints a name as it is, and an owner without the digests of `once`."""

import ast
import io
import json
from pathlib import Path

import pytest

import holdfast
from holdfast import _commands
from holdfast._commands.cli.progress import progress_bar
from holdfast._printable import printable_address, printable_name
from tests.support.commands import Commands

NAMES = ["user:id:7", "[bold]x", "x[/y]", "a\\[red]", "[fe80::ab:cd:100:1]:80", "img[@src]"]


@pytest.fixture
def commands(sqlite_url: str, tmp_path: Path) -> Commands:
    return Commands(tmp_path, sqlite_url)


@pytest.mark.live
@pytest.mark.parametrize(("columns", "options"), [("200", []), ("80", []), ("200", ["--all"])])
def test_status_prints_names_owners_and_payloads(
    commands: Commands, sqlite_url: str, columns: str, options: list[str]
) -> None:
    commands.environment["COLUMNS"] = columns
    with (
        holdfast.connect(sqlite_url, owner="web:key:[/1]") as client,
        client.locks(NAMES),
        client.group("team:100:[red]").join(b":ticket:[/]"),
    ):
        shown = commands.run("status", *options).out
    payloads = [":ticket:[/]"] if columns == "200" else []
    assert [text for text in (*NAMES, "web:key:[/1]", "team:100:[red]", *payloads) if text not in shown] == []


@pytest.mark.live
def test_status_prints_names_that_only_begin_like_urls(commands: Commands, sqlite_url: str) -> None:
    with holdfast.connect(sqlite_url) as client, client.locks(["mysql:shard=3", "redis:user@x"]):
        client.election("etcd:user@y").campaign()
        shown = commands.run("status").out
    assert [name for name in ("mysql:shard=3", "redis:user@x", "etcd:user@y") if name not in shown] == []
    assert "***" not in shown


@pytest.mark.parametrize(
    "name",
    [
        "migrate postgresql://app:s3cret@db/shop",
        "redis://s3cret@h",
        "redis:/:s3cret@h",
        "redis:/s3cret@h",
        "redis:app:s3cret@h",
        "redis:h?pass%77ord=s3cret",
        "mysql:host=db;password=s3cret",
        "mysql:host=db;PWD=s3cret",
    ],
)
def test_a_name_shows_no_password(name: str) -> None:
    assert "s3cret" not in printable_name(name) + printable_address(f"lock:{name}")


def test_a_name_shows_no_control_characters() -> None:
    assert printable_address("lock\n:mysql:shard=\x1b[2J").isprintable()


@pytest.mark.live
def test_the_tables_of_nodes_print_their_names(commands: Commands, tmp_path: Path) -> None:
    (tmp_path / "before").write_text(f"nodes = {json.dumps(NAMES[1:])}")
    (tmp_path / "after").write_text(f"nodes = {json.dumps(NAMES)}")
    nodes = [f"--node={name}=sqlite://{tmp_path}/{number}.db" for number, name in enumerate(NAMES)]
    assert commands.run("store", "create", "shop", "--partitions", "16", *nodes).code == 0
    for line in ("place -n after --summary", "plan --before before --after after --summary", "store status shop"):
        done = commands.run(*line.split())
        assert [name for name in NAMES if name not in done.out] == [], done


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


@pytest.mark.parametrize("name", NAMES)
def test_a_progress_bar_prints_its_description(monkeypatch: pytest.MonkeyPatch, name: str) -> None:
    terminal = Terminal()
    monkeypatch.setattr("sys.stderr", terminal)
    monkeypatch.setenv("TERM", "xterm")
    monkeypatch.setenv("COLUMNS", "200")
    with progress_bar(name):
        pass
    assert name in terminal.getvalue()


def test_only_one_function_makes_a_console_of_rich() -> None:
    def imports_console(node: ast.AST) -> bool:
        is_of_rich = isinstance(node, ast.ImportFrom) and node.module in ("rich", "rich.console")
        return is_of_rich and any(alias.name in ("Console", "get_console", "print") for alias in node.names)

    files = Path(_commands.__file__).parent.rglob("*.py")
    importers = [file.name for file in files if any(map(imports_console, ast.walk(ast.parse(file.read_bytes()))))]
    assert importers == ["output.py"]


@pytest.mark.live
def test_only_json_has_the_digests_of_a_record(commands: Commands, sqlite_url: str) -> None:
    with holdfast.connect(sqlite_url, owner="web-1") as client:
        client.once("order", same_arguments=True).call(lambda order: None, {"item": 1})
    (record,) = commands.overview()["locks"]
    assert record["claims"][0]["owner"].startswith("web-1 fields#")
    for line in ("status once:", "status --all", "evict done:order --kind once"):
        shown = commands.run(*line.split()).out
        assert "web-1" in shown
        assert "#" not in shown
