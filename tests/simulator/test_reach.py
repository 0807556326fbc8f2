"""The measure of the simulator's reach counts what seeds run, and nothing else."""

import inspect
import re
from collections.abc import Callable
from typing import Any

import pytest

from holdfast.core import election
from holdfast.core.locks import lease
from holdfast.engines.quorum import scripts as quorum_scripts
from holdfast.engines.redis import lock_scripts
from holdfast.lab.servers.server import NotInstalled
from simulator import reach, reach_lua, runner
from simulator.__main__ import main
from simulator.backends import real_redis
from simulator.protocols import plan_of
from simulator.reach_python import PARTS, lines_in_functions
from simulator.simulation import run


def missed_in(function: Callable[..., Any], marks: reach.Marks) -> bool:
    """Return whether no line of ``function`` ran."""
    source, first = inspect.getsourcelines(function)
    (file,) = [file for file in reach.files(marks) if str(file.path) == inspect.getfile(function)]
    counted = file.counted & set(range(first, first + len(source)))
    assert counted
    return counted <= file.missed


def test_only_the_bodies_of_functions_count() -> None:
    source = 'import os\nA = 1\nclass B:\n    c = 2\n    def d(self):\n        """Doc."""\n        return 3\n'
    assert lines_in_functions(source + "    def e(self): ...\n") == {7}


def test_the_modules_that_are_left_out_exist() -> None:
    for part, outside in PARTS.items():
        for name in outside:
            assert (reach.PACKAGE / part / (name if name.endswith("/") else f"{name}.py")).exists()


@pytest.mark.slow
def test_without_a_seed_nothing_has_run() -> None:
    marks: reach.Marks = set()
    with reach.measuring(marks):
        pass
    assert all(file.missed == file.counted for file in reach.files(marks))


@pytest.mark.slow
def test_the_lines_of_all_jobs_add_up() -> None:
    tallies = runner.count_all(["lock", "election"], range(1, 4), 2, lambda _: None, reach=True)
    assert not missed_in(lease.acquire, tallies["lock"].ran)
    assert missed_in(election.candidate, tallies["lock"].ran)
    assert not missed_in(election.candidate, tallies["election"].ran)


@pytest.mark.slow
def test_the_report_names_shares_and_missed_lines(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--protocol", "lock", "--seeds", "1", "--reach"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert any(line.startswith("  core/hand_over.py (") and line.endswith("): all") for line in lines)
    assert any(line.startswith("core ") and line.endswith(" %") for line in lines)


def test_each_statement_of_a_script_has_its_place_in_a_file() -> None:
    for source, places in reach_lua.statements().items():
        for node in reach_lua.statement_nodes(source):
            text = source[node.start_byte : node.end_byte].decode().partition("\n")[0]
            if (place := places.get(node.start_byte)) is None:
                assert re.match(r"local [A-Z_, ]+ = ", text), "only constants are formatted by Python"
            else:
                line = place.path.read_text().splitlines()[place.line - 1]
                assert reach_lua.pattern_of(line).fullmatch(source.splitlines()[node.start_point.row])


@pytest.mark.slow
def test_probes_change_no_run_and_show_the_scripts_that_clients_ran() -> None:
    try:
        real_redis.require()
    except NotInstalled as missing:
        pytest.skip(str(missing))
    plans = [plan_of("lock@redis", seed) for seed in range(1, 6)]
    marks: reach.Marks = set()
    with reach.measuring(marks):
        traces = [run(plan).trace() for plan in plans]
    assert traces == [run(plan).trace() for plan in plans]
    ran = {
        script: {("lua", place) in marks for place in places.values()}
        for script, places in reach_lua.statements().items()
    }
    assert ran[lock_scripts.ENTER_LOCK.source] == {True, False}
    assert ran[quorum_scripts.STATE.source] == {False}
