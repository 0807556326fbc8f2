"""`holdfast choose` with flags, with questions at a terminal, and with figures that it measures."""

import json
import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest

import holdfast
from holdfast._commands.choose.lock_figures import shipped_lock_figures
from holdfast._commands.choose.lock_questions import QUESTIONS, LockAnswers
from holdfast._commands.choose.locks import advise
from holdfast._commands.choose.question import with_defaults
from holdfast._commands.cli.choose import command
from holdfast._commands.cli.choose_lock import code
from holdfast._runtime.threads import drive
from tests.support.commands import PROGRAM, Commands
from tests.support.listing import listed

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")]

LOCK = ("choose", "lock", "--machines", "one", "--double", "waste")


@pytest.fixture
def on(tmp_path: Path) -> Iterator[Commands]:
    commands = Commands(tmp_path, None)
    yield commands
    commands.close()


def chosen(on: Commands, *arguments: str, lines: str = "", code: int = 0) -> dict[str, Any]:
    done = on.run(*arguments, "--json", lines=lines)
    assert done.code == code, done.err
    found = json.loads(done.out)
    assert isinstance(found, dict)
    return found


def test_a_lock_by_flags_comes_with_its_code_its_reasons_and_its_runner_up(on: Commands) -> None:
    done = on.run("choose", "lock", "--machines", "many", "--double", "cell", "--survive", "node,restart",
                  "--running", "etcd", "--takeover-s", "10")  # fmt: skip
    assert (done.code, done.err) == (0, "")
    assert done.out.startswith("etcd, three members; wait in the queue each time\n")
    assert 'hf = holdfast.connect("etcd://h1,h2,h3")\n  hf.lock("name", ttl_s=8)' in done.out
    for told in (
        "Why: it meets all requirements",
        "  to set up: nothing",
        "Runner-up: ",
        "Note: keep the data in a cell",
        "Ruled out:\n",
        "  Redis with Sentinel: restart: if a replica that lags takes over",
        "How to take the lock:\n  wait in the queue each time: ",
        "polling is not recommended",
        "Other locks on this engine, in hand-overs per second when 8 processes",
        "--survive restart,node --sites 1 --site-loss stop --running etcd",
        "Figures: python -m bench choosing",
    ):
        assert told in done.out


def test_the_same_as_json(on: Commands) -> None:
    found = chosen(on, *LOCK, "--contenders", "1")
    assert (found["best"], found["way"]["best"]) == ("sqlite", "sticky")
    assert found["runner_up"] not in (None, "sqlite")
    assert found["code"] == 'hf = holdfast.connect("sqlite:///path")\nhf.lock("name", ttl_s=15, sticky=True)'
    assert found["asked"]["contenders"] == "1"
    assert len(found["candidates"]) + len(found["ruled_out"]) == 10
    assert all(one["measured"] == "release" for one in found["candidates"])


@pytest.mark.parametrize("recipe", ["lock", "rwlock", "semaphore", "partitions"])
def test_the_code_that_is_advised_runs(recipe: str) -> None:
    given = {"machines": "one", "double": "waste", "recipe": recipe, "contenders": 1}
    answers = LockAnswers(**with_defaults(QUESTIONS, given))
    advice = advise(answers, shipped_lock_figures())
    assert advice.choice.best is not None
    assert advice.mode is not None
    assert advice.mode.best is not None
    text = code(advice.choice.best.deployment, advice.mode.best.mode, advice)
    names: dict[str, Any] = {"holdfast": holdfast}
    exec(text.replace("sqlite:///path", "memory://choose"), names)
    names["hf"].close()
    assert ("sticky=True" in text) == (recipe == "lock")


def test_a_ring_by_flags_and_by_a_file_that_knows_its_weights(on: Commands) -> None:
    done = on.run("choose", "ring", "--nodes", "1000", "--agree", "state", "--prefer", "fast")
    assert (done.code, done.err) == (0, "")
    assert done.out.startswith("Anchor: ")
    assert "ring = Anchor(nodes, capacity=2000)" in done.out
    assert "Figures of 1,000 nodes: python -m bench placement" in done.out
    (on.folder / "nodes").write_text("a weight=2 zone=x\nb zone=y\nc zone=y\n")
    found = chosen(on, "choose", "ring", "-n", "nodes", "--prefer", "even")
    assert (found["best"], found["asked"]["weights"], found["asked"]["zones"]) == ("rendezvous", "yes", "yes")
    assert {one["key"] for one in found["ruled_out"]} >= {"jump", "choose", "anchor", "multiprobe"}


def test_the_nearest_candidate_is_named_if_none_meets_all_requirements(on: Commands) -> None:
    impossible = ("--survive", "restart,power,node", "--takeover-s", "0.01")
    done = on.run(*LOCK, *impossible)
    assert done.code == 1
    assert done.out.startswith("Nothing meets all requirements. The closest:\n")
    assert "a dead holder's lock is free after 0.5 s at the earliest, but 0.01 s are required" in done.out
    assert chosen(on, *LOCK, *impossible, code=1)["best"] is None
    ring = ("choose", "ring", "-n", "1000", "--weights", "yes", "--excess", "1.001", "--lookup-ns", "1")
    assert on.run(*ring).code == 1


def at_a_terminal(on: Commands, answers: str, *arguments: str) -> tuple[int, str, str]:
    """Its exit code, what it printed, and what the terminal showed."""
    import pty

    ours, theirs = pty.openpty()
    process = subprocess.Popen(
        [*PROGRAM, *arguments], stdin=theirs, stdout=subprocess.PIPE, stderr=theirs, cwd=on.folder, env=on.environment,
        start_new_session=True,
    )  # fmt: skip
    os.close(theirs)
    os.write(ours, answers.encode())
    assert process.stdout is not None
    out = process.stdout.read().decode()
    process.stdout.close()
    shown = b""
    while True:
        try:
            block = os.read(ours, 65536)
        except OSError:
            break
        if not block:
            break
        shown += block
    os.close(ours)
    return process.wait(), out, shown.decode(errors="replace")


def test_at_a_terminal_it_asks_and_asks_again_what_is_no_answer(on: Commands) -> None:
    answers = "one\nwast\nwaste\n" + "\n" * len(QUESTIONS)  # Enter takes the default
    code, out, shown = at_a_terminal(on, answers, "choose", "lock")
    assert code == 0
    assert "Where do the programs run that use the lock?" in shown
    assert "In how many data centres" in shown
    assert "If a whole data centre is lost" in shown
    assert "'wast' is not one of the valid answers; choose from: waste, cell, token, unguarded" in shown
    assert out.lstrip(" ").startswith("SQLite file; ")  # old releases of click print the space after a prompt here
    assert "--machines one --double waste --survive nothing" in out
    code, out, shown = at_a_terminal(on, "0\n12\n" + "\n" * 8, "choose", "ring")
    assert code == 0
    assert "from 1 to 1e+06, not 0" in shown
    assert out.lstrip(" ").startswith("HashRing: ")
    assert "--nodes 12" in out


def test_without_a_terminal_and_without_flags_it_says_which(on: Commands) -> None:
    done = on.run("choose", "lock")
    assert (done.code, done.out, done.err.count("\n")) == (2, "", 1)
    assert "add --machines one|many (Where do" in done.err
    assert "--double waste|cell|token|unguarded (After a lease has expired" in done.err


def test_a_wrong_value_is_one_line_that_lists_what_is_known(on: Commands) -> None:
    done = on.run("choose", "lock", "--machines", "one", "--survive", "flood")
    assert (done.code, done.out, done.err.count("\n")) == (2, "", 1)
    assert "'flood' is not one of the valid answers; choose from: restart, power, node, nothing" in done.err


ONE = ("lock", "--machines", "one", "--double", "waste")


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (("ring",), "add --nodes N \\(How many nodes"),
        (("lock", "--machines", "one"), r"add --double waste\|cell\|token\|unguarded"),
        (("lock", "--machines", "two"), "'two' is not one of the valid answers; choose from: one, many"),
        (
            ("lock", "--running", "mysql"),
            "'mysql' is not one of the valid answers; choose from: redis, redis-synced, postgres, etcd, zookeeper",
        ),
        (("lock", "--contenders", "0"), "from 1 to"),
        (("lock", "--hold-ms", "nan"), "not nan"),
        ((*ONE, "--engine", "redis://localhost"), "add --measure, or leave out --engine"),
        ((*ONE, "--measure", "--engine", "memory://"), "a single process"),
        ((*ONE, "--measure", "--engine", "redsi://x"), "'redsi'"),
        (("ring", "-n", "0"), r"from 1 to 1e\+06, not 0"),
        (("ring", "-n", "no-such-file"), "there is no such file"),
        (("ring", "-n", "3", "--replicas", "4"), "--replicas 4 is too many for 3 nodes"),
        (
            ("ring", "-n", "3", "--agree", "us"),
            "'us' is not one of the valid answers; choose from: names, state, libmemcached",
        ),
        (("ring", "-n", "20001", "--measure"), "at most 20,000 nodes"),
    ],
)
def test_a_wrong_call_is_told_before_anything_is_measured(arguments: tuple[str, ...], says: str) -> None:
    with pytest.raises((click.UsageError, holdfast.Misuse, holdfast.Unsupported), match=says):
        command.main(list(arguments), standalone_mode=False)


@pytest.mark.slow
def test_measured_on_the_embedded_engine_in_a_folder_that_goes_again(on: Commands) -> None:
    on.environment["TMPDIR"] = str(on.folder)
    before = sorted(on.folder.iterdir())
    done = on.run(*LOCK, "--measure", "--json")
    assert done.code == 0, done.err
    found = json.loads(done.out)
    (here,) = (one for one in found["candidates"] if one["measured"] == "here")
    assert here["key"] == "sqlite"
    assert here["pair_s"] > 0
    assert found["sources"]["here"].startswith("measured now: Python 3.")
    assert "holdfast: measuring sqlite: throughput when 4 processes compete for one lock" in done.err
    assert sorted(on.folder.iterdir()) == before


@pytest.mark.slow
def test_measuring_does_not_warn_of_its_own_handler_for_sigterm(on: Commands) -> None:
    on.environment["HOLDFAST_HANDLE_SIGTERM"] = "1"
    done = on.run(*LOCK, "--measure")
    assert done.code == 0, done.err
    assert "handle_sigterm" not in done.err


@pytest.mark.slow
def test_measured_on_a_redis_that_runs_and_nothing_stays_there(on: Commands, redis_url: str) -> None:
    done = on.run("choose", "lock", "--machines", "many", "--double", "waste", "--measure", "--engine", redis_url)
    assert done.code == 0, done.err
    assert done.out.startswith("Redis, default settings; ")
    assert "Figures of redis and redis-synced: measured now: Python 3." in done.out
    assert "Figures of the others: python -m bench choosing" in done.out
    assert "--running redis " in done.out, "what is measured runs already"
    with holdfast.connect(redis_url) as client:
        assert not listed(lambda request: drive(client.session.call(request)), client.session.engine)


def test_a_ring_measured_on_nodes_and_keys_of_ones_own(on: Commands) -> None:
    keys = "".join(f"user:{number}\n" for number in range(2000))
    found = chosen(on, "choose", "ring", "-n", "a,b,c", "--measure", "--prefer", "even", "--agree", "state", lines=keys)
    assert found["nodes"] == 3
    assert found["source"].endswith("3 nodes, 2,000 keys")
    assert all(one["figures"]["one_ns"] > 0 for one in found["candidates"])
    assert found["best"] != "ring", "the busiest node of a ring has more than of the others"
