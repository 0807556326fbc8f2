"""The lock of `run`, `lead` and `each` passes on only after their commands have ended, also when it is taken away."""

import contextlib
import signal
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast.lab.servers import eventually
from tests.support.commands import Commands, is_running

pytestmark = [pytest.mark.live, pytest.mark.skipif(sys.platform != "linux", reason="only Linux has the guard")]

AT_THE_GATE = "while [ -e gate ]; do sleep 0.02; done"


@pytest.fixture
def on(sqlite_url: str, tmp_path: Path) -> Iterator[Commands]:
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        yield commands


def first_cmd(on: Commands, *arguments: str) -> int:
    """Start a verb whose first command takes a while to obey SIGTERM, and return that command's process id."""
    (on.folder / "items").write_text("item\n")
    script = f"mkdir first || exit 0; trap 'sleep 0.5; : > tidy; exit 1' TERM; echo $$ > ready.x; {AT_THE_GATE}"
    on.start(*arguments, "--ttl", "600", "--", "sh", "-c", script, "{}")
    ready = on.folder / "ready.x"
    eventually(lambda: ready.exists() and ready.read_text().endswith("\n"))
    return on.cmd_of("x")


@pytest.mark.slow
def test_the_successor_of_an_evicted_run_starts_after_the_old_cmd(url: str, tmp_path: Path) -> None:
    with contextlib.closing(Commands(tmp_path, url)) as on:
        first_cmd(on, "run", "x")
        successor = on.start("run", "x", "--", "test", "-e", "tidy")
        eventually(lambda: on.waiting("x") == 1)
        done = on.run("evict", "x", "--timeout", "100")
        assert (done.code, done.out.count("evicted"), "may still run" in done.err) == (0, 1, False)
        assert on.ended(successor).code == 0
        evicted = on.ended(on.started[0])
        assert evicted.code == 76
        assert "evicted" in evicted.complaint


@pytest.mark.parametrize(
    ("kind", "verb"),
    [
        ("shared", ("run", "x", "--shared")),
        pytest.param("election", ("lead", "x"), marks=pytest.mark.slow),
        pytest.param("partition", ("each", "x", "--input", "items", "--partitions", "1"), marks=pytest.mark.slow),
    ],
    ids=["run", "lead", "each"],
)
def test_cmd_has_ended_in_order_when_evict_returns(on: Commands, kind: str, verb: tuple[str, ...]) -> None:
    cmd = first_cmd(on, *verb)
    name = on.status("partition:")[0]["name"] if kind == "partition" else "x"
    done = on.run("evict", name, "--kind", kind, "--timeout", "100")
    assert (done.code, "may still run" in done.err) == (0, False)
    assert not is_running(cmd)
    assert (on.folder / "tidy").exists()
    if kind == "partition":  # the item is run again, and has not failed
        assert on.ended(on.started[0]).code == 0


@pytest.mark.parametrize("timeout", ["0", pytest.param("0.2", marks=pytest.mark.slow)])
def test_a_holder_that_does_not_answer_is_evicted_after_the_timeout(
    redis_url: str, tmp_path: Path, timeout: str
) -> None:
    with contextlib.closing(Commands(tmp_path, redis_url)) as on:
        on.holding("x", "--ttl", "600").send_signal(signal.SIGSTOP)
        done = on.run("evict", "x", "--timeout", timeout)
        assert (done.code, done.out.count("evicted")) == (0, 1)
        assert "may still run" in done.err
        assert not on.look("x").claims


@pytest.mark.slow
def test_a_paused_holder_whose_lease_expires_during_the_eviction_may_still_run(redis_url: str, tmp_path: Path) -> None:
    with contextlib.closing(Commands(tmp_path, redis_url)) as on:
        on.holding("x").send_signal(signal.SIGSTOP)
        done = on.run("evict", "x", "--timeout", "100")
        assert (done.code, "may still run" in done.err) == (0, True)


def test_cmd_gets_no_grace_if_the_lock_ends_with_the_connection_of_a_killed_run(
    postgres_url: str, tmp_path: Path
) -> None:
    with contextlib.closing(Commands(tmp_path, f"{postgres_url}?ends_with_connection=true")) as on:
        on.holding("x", "--ttl", "600", "--grace", "600", script="trap '' TERM").kill()
        eventually(lambda: not is_running(on.cmd_of("x")))


def test_sqlite_keeps_the_lock_of_a_killed_run_while_cmd_has_its_grace(on: Commands) -> None:
    holder = on.holding("x", "--ttl", "600", "--grace", "600", script="trap ': > heard' TERM")
    holder.kill()
    eventually((on.folder / "heard").exists)
    assert on.run("run", "x", "--timeout", "0", "--", "true").code == 75
