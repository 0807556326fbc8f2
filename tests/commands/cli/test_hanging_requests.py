"""`run`, `lead` and `each` stop their command while all requests hang."""

import contextlib
import sys
from pathlib import Path

import pytest

from holdfast.lab.servers import eventually
from tests.support.commands import Commands, is_running

pytestmark = pytest.mark.live

HANGING = """
import os, sys, threading
from holdfast._commands.cli import main
from holdfast._runtime.threads import ThreadRuntime

def hanging(send):
    def call(*args):
        if os.path.exists("pid"):
            threading.Event().wait()
        return send(*args)
    return call

for name in ("call", "call_many", "listen", "watch", "unwatch"):
    setattr(ThreadRuntime, name, hanging(getattr(ThreadRuntime, name)))
del sys.argv[1:4]
main()
"""

LOST_AT_THE_START = """
import sys
from holdfast._commands.cli import main
from holdfast._commands.core_access import PeriodRun
from holdfast._commands.processes.supervisor import SUPERVISOR

async def outlast(self, claim_state, begin=PeriodRun.begin):
    result = await begin(self, claim_state)
    claim_state.validity.ran_out = True
    return result

PeriodRun.begin = outlast
SUPERVISOR.start = lambda *_: sys.exit("started")
del sys.argv[1:4]
main()
"""

DEAF = "trap '' TERM; echo $$ > new; mv new pid; while [ -e gate ]; do sleep 0.05; done"


@pytest.mark.parametrize("verb", ["run", "lead", "each"])
def test_the_command_is_stopped(sqlite_url: str, tmp_path: Path, verb: str) -> None:
    items = tmp_path / "items"
    items.write_text("a\n")
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands, items.open() as stdin:
        before = [sys.executable, "-c", HANGING]
        commands.start(verb, "x", "--ttl", "2s", "--", "sh", "-c", DEAF, "sh", "{}", before=before, stdin=stdin)
        eventually((tmp_path / "pid").exists)
        eventually(lambda: not is_running(int((tmp_path / "pid").read_text())))


def test_run_starts_no_command_after_a_request_that_outlasted_the_lease(sqlite_url: str, tmp_path: Path) -> None:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        before = [sys.executable, "-c", LOST_AT_THE_START]
        ended = commands.run("run", "x", "--once-per", "1h", "--", "true", before=before)
    assert "started" not in ended.err
    assert "was lost" in ended.err
