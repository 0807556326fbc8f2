"""`holdfast storm` reports what held and what did not, and leaves no process or server behind."""

import functools
import json
import os
import random
import signal
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast.lab import history
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.storm.plan import FAULTS
from holdfast.lab.storm.workloads import WORKLOADS
from tests.support.commands import Commands, Ended, is_running

pytestmark = [pytest.mark.live, pytest.mark.skipif(sys.platform == "win32", reason="stops processes by signals")]

SMALL = ("--ttl", "0.5s", "--members", "3", "--seed", "5")
QUICK = ("--for", "3s", *SMALL)


@pytest.fixture
def on(tmp_path: Path) -> Iterator[Commands]:
    commands = Commands(tmp_path, None)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)  # for the user whom a PostgreSQL of root's runs as; pytest's are for nobody else
        commands.environment["TMPDIR"] = folder
        yield commands
        commands.close()


def stormed(on: Commands, *options: str) -> Ended:
    return on.ended(on.start("storm", "--out", "out", *options))


def verdicts(folder: Path) -> dict[str, dict[str, bool]]:
    """By workload, what each checker says of what was promised."""
    found: dict[str, dict[str, bool]] = {}
    for one in json.loads((folder / "verdicts.json").read_text())["verdicts"]:
        if one["promised"]:
            found.setdefault(one["workload"], {})[one["checker"]] = one["ok"] and one["checked"] > 0
    return found


def kinds_of_faults(folder: Path) -> set[str]:
    events = history.read(folder / "history.jsonl").events
    return {event.get("kind", event["what"]) for event in events if event["what"] in ("fault", "killed", "paused")}


@pytest.mark.slow
def test_all_workloads_keep_their_promises_with_a_liveness_dir(on: Commands) -> None:
    on.environment["HOLDFAST_LIVENESS_DIR"] = str(on.folder / "liveness")
    options = ("--for", "12s", "--ttl", "2s", "--members", "3", "--seed", "5", "--faults", "pause,kill")
    done = stormed(on, "--engine", "redis", *options)
    assert done.code == 0, done.out + done.err
    assert kinds_of_faults(on.folder / "out" / "redis") & {"kill", "killed"}
    assert (on.folder / "liveness").is_dir()


@pytest.mark.slow
def test_all_workloads_keep_their_promises_on_the_embedded_engine(on: Commands) -> None:
    done = stormed(on, "--engine", "sqlite", *QUICK, "--faults", "pause,kill,step,evict")
    assert done.code == 0, done.out + done.err
    found = verdicts(on.folder / "out" / "sqlite")
    assert found.keys() == set(WORKLOADS)
    for name, kind in WORKLOADS.items():
        assert found[name] == dict.fromkeys(kind.checkers, True), done.out
    assert all(f"  {name} " in done.out for name in WORKLOADS)
    assert (on.folder / "out" / "report.html").stat().st_size > 1000


@pytest.mark.slow
def test_a_redis_is_started_cut_off_restarted_and_emptied_and_its_tokens_and_cells_stay_right(on: Commands) -> None:
    faults = ("cut", "silence", "slow", "restart", "flush")
    done = stormed(on, "--engine", "redis", *SMALL, "--for", "9s", "--workload", "counter,cells",
                   "--faults", ",".join(faults))  # fmt: skip
    assert done.code == 0, done.out + done.err
    folder = on.folder / "out" / "redis"
    assert {name: set(of.values()) for name, of in verdicts(folder).items()} == {"counter": {True}, "cells": {True}}
    assert kinds_of_faults(folder) == set(faults)


@pytest.mark.slow
def test_an_engine_that_is_given_is_attacked_through_our_own_members_only(on: Commands, redis_url: str) -> None:
    done = stormed(on, "--engine", redis_url, *SMALL, "--for", "2s", "--workload", "set,election")
    assert done.code == 0, done.out + done.err
    folder = on.folder / "out" / "engine-1"
    assert verdicts(folder).keys() == {"set", "election"}
    ours = {name for name, fault in FAULTS.items() if not fault.server}
    assert kinds_of_faults(folder) <= ours | {"paused", "killed"}


@pytest.mark.slow
@pytest.mark.timeout(400)  # on a busy machine, the watch after the faults alone takes two minutes
@pytest.mark.parametrize("engine", ["postgres", "etcd", "zookeeper", "quorum"])
def test_all_that_an_engine_can_do_keeps_its_promises_there(on: Commands, engine: str) -> None:
    process = on.start("storm", "--out", "out", "--engine", engine, "--for", "20s", "--seed", "6")
    out, err = process.communicate(timeout=380)
    assert process.returncode == 0, (out + err).decode()


@pytest.mark.slow
@pytest.mark.timeout(400)
@pytest.mark.parametrize("engine", ["mysql", "mongodb", "kubernetes", "dynamodb", "s3", "consul"])
def test_a_store_is_started_cut_off_and_restarted_and_keeps_its_promises(on: Commands, engine: str) -> None:
    options = ("--for", "20s", "--members", "3", "--workload", "counter,election", "--faults", "cut,restart,kill")
    process = on.start("storm", "--out", "out", "--engine", engine, "--seed", "6", *options)
    out, err = process.communicate(timeout=380)
    assert process.returncode == 0, (out + err).decode()
    assert verdicts(on.folder / "out" / engine)["counter"]["admission"]
    assert list(Path(on.environment["TMPDIR"]).iterdir()) == []


@pytest.mark.slow
def test_a_store_that_is_given_is_reached_through_proxies(on: Commands, mysql_url: str) -> None:
    done = stormed(on, "--engine", mysql_url, *QUICK, "--workload", "set", "--faults", "cut")
    assert done.code == 0, done.out + done.err
    assert kinds_of_faults(on.folder / "out" / "engine-1") == {"cut"}


@pytest.mark.slow
@pytest.mark.parametrize(("engine", "code"), [("sqlite", 0), ("etcd://far.example", 2)])
def test_without_a_stdin_it_asks_nobody(on: Commands, engine: str, code: int) -> None:
    options = ("--engine", engine, "--for", "1s", "--ttl", "0.5s", "--workload", "election", "--faults", "none")
    done = on.run("storm", "--out", "out", *options, preexec_fn=lambda: os.close(0))  # as by `<&-`
    assert done.code == code, done.out + done.err
    assert "Traceback" not in done.err
    assert code == 0 or "needs confirmation, but there is no terminal to ask on" in done.complaint


# -- nothing is left behind


def marked(mark: str) -> list[int]:
    """All processes, of whatever kind, that began with this in their environment and still run."""
    found: list[int] = []
    for process in Path("/proc").iterdir():
        try:
            if process.name.isdigit() and mark.encode() in (process / "environ").read_bytes():
                found.append(int(process.name))
        except OSError:
            continue
    return [pid for pid in found if is_running(pid)]


@pytest.mark.skipif(sys.platform != "linux", reason="looks for processes in /proc")
@pytest.mark.parametrize("moment", [0, *(pytest.param(one, marks=pytest.mark.slow) for one in (1, 2))])
def test_ctrl_c_at_a_random_moment_heals_all_that_was_broken(on: Commands, moment: int) -> None:
    mark = f"HOLDFAST_TEST_MARK={on.folder}"
    on.environment["HOLDFAST_TEST_MARK"] = str(on.folder)
    faults = ("pause,silence", "pause,restart", "kill,pause")[moment]
    process = on.start("storm", "--engine", "redis", "--for", "60s", "--members", "3", "--out", "out",
                       "--workload", "counter", "--faults", faults)  # fmt: skip
    raw = on.folder / "out" / "redis" / "raw"
    if moment:  # else it may be anywhere, also before it has begun
        eventually(lambda: list(raw.glob("m*.jsonl")), what="no member came")
    else:
        eventually(lambda: len(marked(mark)) >= 2 or process.poll() is not None, what="nothing was started")
    time.sleep(random.uniform(0, 3))
    os.killpg(process.pid, signal.SIGINT)
    time.sleep(random.uniform(0, 0.2))
    os.killpg(process.pid, signal.SIGINT)  # as people do
    done = on.ended(process)
    assert done.code == 130, done.out + done.err
    assert "Traceback" not in done.err, done.err
    assert marked(mark) == []
    assert list(Path(on.environment["TMPDIR"]).iterdir()) == []


def test_ctrl_c_leaves_no_cell_on_an_engine_that_is_given(on: Commands, redis_server: RedisServer) -> None:
    """Claims end by themselves, and cells do not."""
    process = on.start("storm", "--engine", redis_server.url, "--for", "60s", "--members", "3", "--out", "out",
                       "--workload", "counter,partitions", "--faults", "pause")  # fmt: skip
    cells = functools.partial(redis_server.command, "KEYS", f"holdfast:{{holdfast-storm-{process.pid}-*:cell")
    eventually(lambda: cells() != b"*0\r\n", what="no cell was opened")
    os.killpg(process.pid, signal.SIGINT)
    assert on.ended(process).code == 130
    assert cells() == b"*0\r\n"


@pytest.mark.skipif(sys.platform != "linux", reason="only there a death is told to children that are stopped")
def test_members_die_with_the_storm_also_those_that_are_stopped(on: Commands) -> None:
    mark = f"HOLDFAST_TEST_MARK={on.folder}"
    on.environment["HOLDFAST_TEST_MARK"] = str(on.folder)
    process = on.start("storm", "--engine", "sqlite", "--for", "60s", "--members", "3", "--out", "out",
                       "--workload", "counter", "--faults", "pause")  # fmt: skip
    nemesis = on.folder / "out" / "sqlite" / "raw" / "nemesis.jsonl"
    eventually(lambda: nemesis.exists() and '"paused"' in nemesis.read_text(), what="nobody was paused")
    process.kill()
    on.ended(process)
    eventually(lambda: marked(mark) == [], what="a member stayed")


@pytest.mark.slow
def test_a_storm_does_not_warn_of_its_own_handler_for_sigterm(on: Commands) -> None:
    on.environment["HOLDFAST_HANDLE_SIGTERM"] = "1"
    done = stormed(on, "--engine", "sqlite", "--for", "1s", "--members", "2", "--workload", "counter")
    assert "the report: " in done.out, done.err
    assert "handle_sigterm" not in done.err


NO_FENCE_ON_OPEN = """
from holdfast.engines.redis import cell_scripts
from holdfast.engines.redis.scripts import Script

source = cell_scripts.OPEN.by_text.split(b"\\r\\n", 3)[3].decode().removesuffix("\\r\\n")
assert "if is_later_lease or" in source
cell_scripts.OPEN = Script(source.replace("if is_later_lease or", "if true or"))
"""


def plant(on: Commands, bug: str) -> None:
    """Run ``bug`` at the start of every process."""
    (on.folder / "sitecustomize.py").write_text(bug)
    on.environment["PYTHONPATH"] = os.pathsep.join([str(on.folder), *filter(None, [os.environ.get("PYTHONPATH")])])


@pytest.mark.slow
def test_a_redis_that_lets_former_holders_open_a_cell_is_found_out(on: Commands) -> None:
    plant(on, NO_FENCE_ON_OPEN)
    done = stormed(on, "--engine", "redis", *SMALL, "--for", "5s", "--workload", "cells", "--faults", "none")
    assert done.code == 1, done.out + done.err
    assert not verdicts(on.folder / "out" / "redis")["cells"]["linearizable"], done.out


DEAF_HOLDERS = """
from holdfast.core.claim_state import ClaimState
from holdfast.core.renewal.registry import ClaimRegistry
from holdfast.model import ClaimStatus, State

handle_reply = ClaimRegistry.handle_reply
ClaimState.gone = lambda self, *times: ()
ClaimRegistry.handle_reply = lambda self, claim_state, status, sent, **own: handle_reply(
    self, claim_state, ClaimStatus(State.ADMITTED, claim_state.token) if claim_state.admitted else status, sent, **own
)
"""

LATE_WAITERS = """
import time
from holdfast.core.session import Session

mark_held = Session.mark_held
Session.mark_held = lambda self, claim_state: (time.sleep(6), mark_held(self, claim_state))
"""

ENDED_LEASES = """
from holdfast.sync.lock import Lock

acquire = Lock.acquire

def late(self, *args):
    lease = acquire(self, *args)
    lease._claim_state.validity.deadline = lease._session.runtime.now()
    return lease

Lock.acquire = late
"""


@pytest.mark.slow
@pytest.mark.timeout(400)
@pytest.mark.parametrize(
    ("bug", "workload", "faults", "kinds"),
    [
        (DEAF_HOLDERS, "group", "evict", {"held in vain", "not in its group"}),
        (LATE_WAITERS, "rwlock", "none", {"overslept"}),
        (ENDED_LEASES, "holds", "none", {"ended lease"}),
    ],
    ids=["deaf holders", "late waiters", "ended leases"],
)
def test_members_that_disagree_with_their_engine_are_found_out(
    on: Commands, bug: str, workload: str, faults: str, kinds: set[str]
) -> None:
    plant(on, bug)
    options = ("--for", "3s", "--ttl", "4s", "--members", "2", "--workload", workload, "--faults", faults)
    process = on.start("storm", "--out", "out", "--engine", "sqlite", "--seed", "5", *options)
    out, err = process.communicate(timeout=380)
    assert process.returncode == 1, (out + err).decode()
    found = json.loads((on.folder / "out" / "sqlite" / "verdicts.json").read_text())["verdicts"]
    assert {kind for one in found if one["checker"] == "agreement" for kind in one["violations"]} >= kinds


# -- bad input


@pytest.mark.slow
def test_a_wrong_call_is_one_clear_line(on: Commands) -> None:
    done = stormed(on, "--engine", "redis://me:secret@h.example")
    assert (done.code, done.out) == (2, "")
    assert done.complaint.startswith("holdfast: redis://me:***@h.example is on another machine")
    done = stormed(on, "--engine", "redis://127.0.0.1:1")
    assert (done.code, done.out) == (69, "")
    assert "127.0.0.1:1" in done.complaint


def test_a_missing_server_says_its_package(on: Commands) -> None:
    on.environment["PATH"] = str(on.folder)
    done = stormed(on, "--engine", "redis")
    assert (done.code, done.out) == (2, "")
    assert "the package redis-server" in done.complaint


# -- others' locks


@pytest.mark.slow
def test_a_rival_is_attacked_as_ours_is_and_both_are_told_beside_each_other(on: Commands) -> None:
    done = stormed(on, "--rival", "redis-py", *SMALL, "--for", "2s", "--faults", "pause")
    assert done.code == 0, done.out + done.err
    rows = [line.split("  ") for line in done.out.splitlines()[2:]]
    names = [next(filter(None, row)).strip() for row in rows if len(row) > 1]
    assert names == ["redis-py", "holdfast", "holdfast, with a cell"]
    assert done.out.splitlines()[-1] == "the report: out/report.html"
    for name in ("redis-py", "holdfast"):
        events = history.read(on.folder / "out" / "redis" / name / "history.jsonl").events
        assert sum(event["what"] == "own" for event in events) > 10
        assert any(event["what"] == "paused" for event in events)


@pytest.mark.slow
@pytest.mark.timeout(240)
@pytest.mark.parametrize("rival", ["redis-py", "kazoo", "advisory"])
def test_a_rival_goes_on_under_all_faults(on: Commands, rival: str) -> None:
    process = on.start("storm", "--out", "out", "--rival", rival, "--for", "30s", "--seed", "6")
    out, err = process.communicate(timeout=200)
    assert process.returncode == 0, (out + err).decode()
    assert rival in out.decode()
