"""What `holdfast storm` refuses before it starts anything."""

import re
import signal
from pathlib import Path

import pytest
from click.testing import CliRunner

from holdfast._commands.cli.storm import command, delayed_interrupts
from holdfast.errors import Misuse, Unavailable, Unsupported
from holdfast.lab.storm.plan import FAULTS
from holdfast.lab.storm.workloads import WORKLOADS
from tests.support import ROOT

GIVEN = ("--engine", "redis://127.0.0.1:1")


@pytest.fixture(autouse=True)
def _folder(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)


def said(*options: str) -> str:
    """Its complaint; it may neither start anything nor go on."""
    done = CliRunner().invoke(command, options)
    assert list(Path().iterdir()) == []
    if isinstance(done.exception, (Misuse, Unsupported)):
        return str(done.exception)
    assert done.exit_code == 2, done.output
    return done.output


@pytest.mark.parametrize(
    ("options", "says"),
    [
        (("--faults", "hope"),
         "'hope' is not a valid choice; choose from: none, pause, kill, leave, cut, silence, slow, step, evict"),
        (("--workload", "hope"),
         "'hope' is not a valid choice; choose from: counter, set, semaphore, rwlock, election, partitions, cells"),
        (("--rival", "hope"), "'hope' is not a valid choice; choose from: redis-py, python-redis-lock, pottery"),
        (("--rival", "kazoo", *GIVEN), "--rival cannot be combined with --engine"),
        (("--cluster", "etcd", *GIVEN), "--cluster and --event cannot be combined with --engine"),
        (("--cluster", "etcd", "--event", "reshard"), "does not apply to etcd: it applies to redis-cluster"),
        (("--engine", "rdeis"),
         "neither a URL nor one of the engines that can be started for the test: sqlite, redis, quorum"),
        (("--engine", "redsi://x"), "no engine is called 'redsi'"),
        (("--engine", "memory://"), "serves one process only"),
        (
            ("--engine", "redis://h.example:6379"),
            ("on another machine, so a fault-injection test against it needs confirmation, but there is no terminal "
             "to ask on: give --yes"),
        ),
        (("--engine", "redis://me:secret@h.example"), "me:***@h.example"),
        (("--engine", "sqlite", "--faults", "silence"),
         "cannot route connections to this engine through its proxy"),
        (("--engine", "sqlite", "--faults", "flush"), "a server that the test has started itself"),
        ((*GIVEN, "--faults", "restart"), "a server that the test has started itself"),
        (("--engine", "redis+quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3", "--workload", "semaphore"),
         "the quorum engine has no weights"),
        (("--for", "0s"), "needs a duration of more than 0"),
        (("--for", "soon"), "'soon' is not a duration"),
        (("--members", "0"), "--members"),
        (("--seed", "-1"), "--seed"),
    ],
)  # fmt: skip
def test_what_cannot_be_is_told_with_what_can(options: tuple[str, ...], says: str) -> None:
    complaint = said(*options)
    assert says in " ".join(complaint.split())
    assert "secret" not in complaint


@pytest.mark.parametrize("options", [("--engine", "redis"), ("--engine", "etcd", "--engine", "redis"), (),
                                     ("--rival", "redis-py")])  # fmt: skip
def test_the_results_of_another_storm_are_not_overwritten(options: tuple[str, ...]) -> None:
    """It is said before anything is started, not when the storm is over."""
    Path("out/redis").mkdir(parents=True)
    done = CliRunner().invoke(command, ("--out", "out", *options))
    assert isinstance(done.exception, Misuse)
    assert str(done.exception) == "out/redis exists already: name another folder with --out"
    assert list(Path().rglob("*")) == [Path("out"), Path("out/redis")]


def test_a_folder_that_cannot_be_made_is_told_before_the_storm() -> None:
    Path("file").touch()
    done = CliRunner().invoke(command, ("--out", "file/out", "--engine", "sqlite"))
    assert isinstance(done.exception, Misuse)
    assert "is not a writable folder" in str(done.exception)
    done = CliRunner().invoke(command, ("--engine", "sqlite", "--engine", "sqlite"))
    assert isinstance(done.exception, Misuse)


def test_an_engine_elsewhere_is_asked_about_on_a_terminal(monkeypatch: pytest.MonkeyPatch) -> None:
    asked: list[str] = []

    def no(text: str, **options: object) -> bool:
        asked.append(text)
        raise Misuse("no")

    monkeypatch.setattr("holdfast._commands.cli.storm.at_a_terminal", lambda: True)
    monkeypatch.setattr("click.confirm", no)
    assert said("--engine", "etcd://far.example") == "no"
    assert asked == [
        (
            "etcd://far.example is not on this machine. Test it anyway? The test keeps its locks and data in a "
            "separate namespace."
        )
    ]


def interrupted_while_an_engine_is_away() -> None:
    with delayed_interrupts():
        signal.raise_signal(signal.SIGINT)
        raise Unavailable("no connection")


def test_ctrl_c_is_what_ended_it_also_where_an_engine_is_away_just_then() -> None:
    before = {one: signal.getsignal(one) for one in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)}
    try:
        with pytest.raises(SystemExit) as ended:
            interrupted_while_an_engine_is_away()
    finally:
        for one, handler in before.items():  # it ignores them from then on, and so would all that we start
            signal.signal(one, handler)
    assert ended.value.code == 130
    with pytest.raises(Unavailable), delayed_interrupts():
        raise Unavailable("no connection")


def test_the_page_says_of_each_fault_and_workload_what_the_command_does() -> None:
    page = (ROOT / "docs" / "reference" / "command.md").read_text().partition("## `holdfast storm`")[2]
    lists = dict(re.findall(r"(?s)```text\n(\w+):\n(.*?)```", page.partition("\n## ")[0]))
    faults, workloads = (dict(re.findall(r"  (\w+) +(.+)", lists[name])) for name in ("Faults", "Workloads"))
    assert all(faults[name].startswith(fault.what) for name, fault in FAULTS.items())
    assert workloads.keys() == WORKLOADS.keys()
