"""`each` where threads are scarce."""

import contextlib
import sys
from pathlib import Path

import pytest

from tests.support.commands import Commands

pytestmark = pytest.mark.live

REFUSING = """
import sys, threading
from holdfast._commands.cli import main

def refuse():
    raise RuntimeError("can't start new thread")

def start(thread, start=threading.Thread.start, refused=sys.argv[1]):
    if thread.name == refused:
        refuse()
    if thread.name + " dies" == refused:
        thread.run = refuse
    start(thread)

threading.Thread.start = start
del sys.argv[1 : sys.argv.index("each")]
main()
"""


@pytest.mark.parametrize("thread", ["partitions", "partition", "partitions dies"])
def test_each_ends_with_one_line_if_a_thread_cannot_start(sqlite_url: str, tmp_path: Path, thread: str) -> None:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        before = [sys.executable, "-c", REFUSING, f"holdfast-{thread}"]
        ended = commands.run("each", "x", "--", "true", "{}", lines="a\n", before=before)
    assert ended.code == 1
    assert "no more threads" in ended.complaint
    assert ended.err.count("thread") == 1


def test_a_member_leaves_without_a_thread_for_the_cleanup(sqlite_url: str, tmp_path: Path) -> None:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        before = [sys.executable, "-c", REFUSING, "holdfast-cleanup"]
        ended = commands.run("each", "x", "--", "true", "{}", lines="a\n", before=before)
    assert ended.code == 0, ended.err


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux enforces ulimit -v")
def test_each_works_in_a_small_address_space(sqlite_url: str, tmp_path: Path) -> None:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        before = ["sh", "-c", 'ulimit -v 500000; exec "$@"', "sh"]
        ended = commands.run("each", "x", "-j16", "--", "echo", "{}", lines="a\n" * 32, before=before)
    assert (ended.code, ended.out) == (0, "a\n" * 32), ended.err
