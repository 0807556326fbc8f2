"""Users' text stays text: a terminal gets no control characters, a pipe the bytes, and a format its own escapes."""

import contextlib
import json
import logging
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast._commands.cli.choice_output import show_json
from holdfast._commands.cli.each_output import quoted_for_terminal
from holdfast._commands.cli.main import _OneLineFormatter
from holdfast._commands.cli.store import _label_value
from tests.support.commands import Commands

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="needs a pseudo-terminal")]

ERASING = "data\x1b[2K\x1b[1Gharmless"


@pytest.fixture
def commands(sqlite_url: str, tmp_path: Path) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        yield commands


def on_terminal(commands: Commands, *arguments: str, lines: str = "") -> str:
    """Return what a terminal gets as stdout. That must fit into the terminal's buffer."""
    ours, theirs = os.openpty()
    with open(ours, "rb", buffering=0) as terminal, open(theirs, "wb") as stdout:
        ended = commands.run(*arguments, lines=lines, stdout=stdout)
        assert ended.code == 0, ended.err
        os.write(theirs, b"\0")
        shown = b""
        while not shown.endswith(b"\0"):
            shown += terminal.read(4096)
    return shown[:-1].decode()


def test_a_dry_run_escapes_an_item_only_on_a_terminal(commands: Commands) -> None:
    each = ("each", "job", "--dry-run", "--", "rm", "{}")
    assert on_terminal(commands, *each, lines=ERASING) == "rm $'data\\033[2K\\033[1Gharmless'\r\n"
    assert commands.run(*each, lines=ERASING).out == f"rm '{ERASING}'\n"


def test_the_output_of_cmd_keeps_its_bytes_on_a_terminal(commands: Commands) -> None:
    assert on_terminal(commands, "each", "job", "-j2", "--", "echo", "{}", lines=ERASING) == ERASING + "\r\n"


@pytest.mark.skipif(shutil.which("bash") is None, reason="needs bash")
@pytest.mark.parametrize("word", ["", "a b", "it's\\n\n\t", "\x1b7\x7f", "\x9b\u202eä", "\udcff1"])
def test_a_shell_reads_an_escaped_word_back(word: str) -> None:
    quoted = quoted_for_terminal(word)
    assert quoted.isprintable()
    assert subprocess.check_output(["bash", "-c", f"printf %s {quoted}"]) == os.fsencode(word)


def test_the_keys_of_a_store_are_escaped_only_on_a_terminal(commands: Commands, tmp_path: Path) -> None:
    urls = {name: f"sqlite:///{tmp_path}/{name}.db" for name in "abc"}
    keys = ["store", "keys", "s", *(f"--node={name}={url}" for name, url in urls.items())]
    with holdfast.ShardedStore(urls, name="s") as store:
        for key in (ERASING, "a\tb", "two\nlines"):
            store.set(key, b"")
    del commands.environment["HOLDFAST_URL"]
    assert sorted(commands.run(*keys).out.splitlines()) == ["a\tb", ERASING, "two\ufffdlines"]
    assert "data\ufffd[2K" in on_terminal(commands, *keys)


def test_status_shows_no_control_characters_of_any_client(commands: Commands, sqlite_url: str) -> None:
    with (
        holdfast.connect(sqlite_url, owner=ERASING) as client,
        client.lock(ERASING),
        client.group(ERASING).join(ERASING.encode()),
        client.election(ERASING).campaign(ERASING.encode()) as leadership,
    ):
        client.once(ERASING + " once").call(int)
        leadership.note(ERASING, state=ERASING)
        leadership.update()
        assert commands.overview()["elections"][0]["leader"]["state"] == ERASING
        for options in (["--all"], ["--json"], ["--failovers"]):
            assert "\x1b" not in commands.run("status", *options).out


def test_a_label_has_only_the_escapes_of_prometheus() -> None:
    assert _label_value('a\\"\n\t\x1bä') == '"a\\\\\\"\\n\t\x1bä"'


def test_json_is_ascii_and_so_valid_under_every_locale(capsys: pytest.CaptureFixture[str]) -> None:
    show_json(["5 µs"])
    printed = capsys.readouterr().out
    assert printed.isascii()
    assert json.loads(printed) == ["5 µs"]


def test_a_logged_traceback_has_no_control_characters() -> None:
    error = ValueError(ERASING)
    record = logging.makeLogRecord({"msg": "failed", "exc_info": (ValueError, error, None)})
    assert _OneLineFormatter().format(record) == "holdfast: failed\nValueError: data\ufffd[2K\ufffd[1Gharmless"
