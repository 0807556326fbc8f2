"""The tool behind `make mutants`: its rules, its probes, and a whole run on a small checkout."""

import ast
import shutil
import sys
import types
from pathlib import Path

import pytest

from tools.mutants import lua_rules, probes, python_rules, reach, sql_rules, swapping, targets
from tools.mutants.__main__ import main
from tools.mutants.mutant import named
from tools.mutants.results import Results, equivalent
from tools.mutants.trial import Trial, Trials
from tools.mutants.workspace import Workspace

ROOT = Path(__file__).parents[2]

PYTHON = b"""from __future__ import annotations

async def enter(session, claim, token):
    sent_at = session.now()
    reply = await session.call(claim)
    log.debug("entered %s", token > 3)
    if reply.ok and reply.token > token:
        claim.deadline = sent_at + claim.ttl_s
"""
LUA = b"if ends <= now and id == holder then call('DEL', key) end  -- a > b\n"
SQL = """CREATE FUNCTION put() AS $$
BEGIN
  -- If a ≥ b AND c > d, nothing happens;
  SELECT * INTO c FROM cell WHERE name = p_name FOR UPDATE;
  IF p_token > c.token AND c.op <> 'a > b' THEN UPDATE cell SET token = p_token; END IF;
END $$;
""".encode()


def mutated(rules, source):
    return [mutant.applied(source).decode() for mutant in named("file", source, rules.changes(source))]


@pytest.mark.parametrize(
    ("rules", "source", "line"),
    [
        (python_rules, PYTHON, "if reply.ok and reply.token <= token:"),
        (python_rules, PYTHON, "if reply.ok and reply.token >= token:"),
        (python_rules, PYTHON, "if True and reply.token > token:"),
        (python_rules, PYTHON, "if reply.ok and token > token:"),
        (python_rules, PYTHON, "        pass\n"),
        (python_rules, PYTHON, "sent_at - claim.ttl_s"),
        (python_rules, PYTHON, "reply = await session.call(claim); sent_at = session.now()"),
        (lua_rules, LUA, "if ends < now and"),
        (lua_rules, LUA, "if ends <= now and true then"),
        (lua_rules, LUA, "if ends <= ends and"),
        (lua_rules, LUA, "then do end end"),
        (sql_rules, SQL, "WHERE name = p_name;"),
        (sql_rules, SQL, "IF p_token >= c.token AND"),
        (sql_rules, SQL, "IF true AND c.op"),
        (sql_rules, SQL, "THEN NULL; END IF;"),
    ],
    ids=lambda value: value.strip() if isinstance(value, str) else "",
)
def test_the_rules_plant_each_kind_of_fault(rules, source, line):
    assert any(line in text for text in mutated(rules, source))


@pytest.mark.parametrize(
    ("rules", "source", "kept"),
    [
        (python_rules, PYTHON, 'log.debug("entered %s", token > 3)'),
        (lua_rules, LUA, "-- a > b"),
        (sql_rules, SQL, "-- If a ≥ b AND c > d, nothing happens;"),
    ],
    ids=["python", "lua", "sql"],
)
def test_log_lines_and_comments_get_no_fault(rules, source, kept):
    assert all(kept in text for text in mutated(rules, source))


def test_a_mutant_keeps_its_id_when_lines_are_added_above_it():
    def ids(source):
        return [mutant.id for mutant in named("file", source, python_rules.changes(source))]

    assert ids(PYTHON) == ids(b"# more\n" + PYTHON)
    assert len(set(ids(PYTHON))) == len(ids(PYTHON))


@pytest.mark.parametrize(("a", "b", "ok"), [(1, 2, True), (2, 2, True), (3, 2, True), (2, 2, False)])
def test_probes_change_no_result_and_mark_each_mutant_that_would(a, b, ok, monkeypatch):
    source = b"'Choose.'\ndef f(a, b, ok):\n    return max(a, b) if ok and (a) < b else a\n"
    mutants = list(named("file", source, python_rules.changes(source)))
    numbers = {probe: number for number, probe in enumerate({mutant.change.probe for mutant in mutants})}
    module = types.ModuleType("holdfast._probes")
    monkeypatch.delenv(probes.MARKS, raising=False)
    exec(probes._MODULE, vars(module))
    monkeypatch.setitem(sys.modules, module.__name__, module)

    def result(code):
        exec(code, names := {})
        return names["f"](a, b, ok)

    assert result(probes.probed(source, numbers)) == result(source)
    unmarked = [mutant for mutant in mutants if numbers[mutant.change.probe] not in module.marks]
    assert unmarked
    assert all(result(mutant.applied(source)) == result(source) for mutant in unmarked)


def test_each_part_has_mutants_and_each_equivalent_one_still_exists():
    mutants, parts = list(targets.mutants(ROOT)), targets.files(ROOT)
    assert {parts[mutant.path] for mutant in mutants} == set(targets.PARTS)
    assert set(equivalent(ROOT)) <= {mutant.id for mutant in mutants}, "remove those whose lines have changed"
    assert len(probes.Probes(ROOT, mutants).index) > len(parts)
    for mutant in (one for one in mutants[::50] if one.change.probe):
        ast.parse(mutant.applied((ROOT / mutant.path).read_bytes()))  # a mutant that cannot load would die too easily


@pytest.mark.parametrize(("folder", "start"), reach.DIRECT_TESTS.items())
def test_a_test_that_calls_scripts_itself_is_tried_on_their_mutants(folder, start):
    script = max((ROOT / targets.PACKAGE / folder).rglob("*.lua"), key=lambda path: path.stat().st_size)
    source = script.read_bytes()
    mutant, *_ = named(script.relative_to(ROOT).as_posix(), source, lua_rules.changes(source))
    file = min(ROOT.glob(f"{start}*.py")).relative_to(ROOT).as_posix()
    direct, other = (reach.Test(f"{name}::test", "", 0, 0, b"", {}) for name in (file, "tests/test_other.py"))
    assert reach.reaching(mutant, [direct, other]) == [direct]


def test_a_run_tells_killed_from_surviving_and_continues_with_new_tests(tmp_path, capsys):
    def write(path, text):
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(text)

    def run(*arguments):
        return main(["--jobs", "1", *arguments], tmp_path), capsys.readouterr().out

    shutil.copytree(ROOT / "tools/mutants", tmp_path / "tools/mutants", ignore=shutil.ignore_patterns("*.toml"))
    write("tools/__init__.py", "")
    write("src/holdfast/__init__.py", "")
    write("pyproject.toml", '[tool.pytest.ini_options]\naddopts = ["-p", "no:holdfast"]')  # this package has no plugin
    write("src/holdfast/core/rule.py", "'A rule.'\ndef fits(a, b):\n    return a <= b\n")
    source = (tmp_path / "src/holdfast/core/rule.py").read_text()
    write("tests/core/test_less.py", "from holdfast.core.rule import fits\ndef test_less():\n    assert fits(1, 2)\n")

    code, out = run()
    assert code == 1
    assert "<= -> >\n    killed by tests/core/test_less.py::test_less" in out
    assert "<= -> < (1 tried of 1 tests that reach it)" in out
    assert "| all | 1 | 1 | 0 | 50 % |" in out

    write("tests/core/test_same.py", "from holdfast.core.rule import fits\ndef test_same():\n    assert fits(2, 2)\n")
    code, out = run("--again")
    assert code == 0
    assert "test_less" not in out
    assert "| all | 2 | 0 | 0 | 100 % |" in out
    assert (tmp_path / "src/holdfast/core/rule.py").read_text() == source


def test_a_swap_reaches_methods_decorated_functions_and_closures_of_the_import():
    source = b"""
def doubled(function):
    def wrapper(*arguments):
        return 2 * function(*arguments)
    return wrapper

class Rule:
    @doubled
    def size(self):
        return 1 + 2
"""
    exec(compile(source, "rule.py", "exec", dont_inherit=True), names := {})
    wrapper = names["Rule"].size
    changed = source.replace(b"2 * f", b"10 * f").replace(b"1 + 2", b"1 - 2")
    assert swapping.can_swap(source, changed)
    swapping.swap([wrapper, wrapper.__closure__[0].cell_contents], "rule.py", source, changed)
    assert names["Rule"]().size() == -10


def test_a_mutant_that_changes_a_closure_is_not_swapped():
    source = b"class Rule:\n    def close(self):\n        super().close()\n"
    assert not swapping.can_swap(source, source.replace(b"super().close()", b"pass"))


def test_a_mutant_of_the_asyncio_api_is_in_the_blocking_api_too():
    path = f"{targets.PACKAGE}/aio/lock.py"
    sources = targets.with_generated(path, (ROOT / path).read_bytes().replace(b"lease._give_up()", b"lease.planted()"))
    assert set(sources) == {path, f"{targets.PACKAGE}/sync/lock.py"}
    assert all(b"lease.planted()" in source for source in sources.values())


@pytest.fixture
def killer_of(tmp_path, monkeypatch):
    """Return a function that tries the mutant `a > b` of `fits` on one test, which is given by its body."""
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    source, path = b"def fits(a, b):\n    return a <= b\n", "src/rule.py"
    (mutant,) = (one for one in named(path, source, python_rules.changes(source)) if one.change.text == ">")
    workspace = Workspace(tmp_path / "empty", tmp_path / "copy")
    for name in ("src", "tests"):
        (workspace.folder / name).mkdir()
    shutil.copytree(ROOT / "tools/mutants", workspace.folder / "tools/mutants")
    (workspace.folder / "tools/__init__.py").touch()
    shutil.copy(ROOT / "tests/support/planting.py", workspace.folder / "src")
    (workspace.folder / "pytest.ini").touch()
    (workspace.folder / path).write_bytes(source)
    trials = Trials(workspace, ["tests/test_it.py"])

    def killer_of(body):
        head = "import os, pathlib, planting, rule\nfrom rule import fits\ndef test(monkeypatch):\n    "
        (workspace.folder / "tests/test_it.py").write_text(head + body)
        test = reach.Test("tests/test_it.py::test", "", 0, 0, b"\1", {mutant.id: [0]})
        return trials.try_to_kill(mutant, [test], 60).killer

    yield killer_of
    workspace.close()


def test_a_test_that_misses_the_line_that_it_would_rewrite_kills_nothing(killer_of):
    assert not killer_of("planting.rewrite(monkeypatch, rule, 'fits', 'a <= b', 'True')")


def test_a_test_that_fails_without_the_mutant_after_its_second_failure_kills_nothing(killer_of):
    count = "runs = len(list(pathlib.Path().glob('run-*'))); pathlib.Path(f'run-{runs}').touch()"
    assert not killer_of(f"{count}; assert runs == 1")


def test_a_fork_that_fails_before_its_first_test_kills_nothing(killer_of):
    is_planted = "'>' in pathlib.Path('src/rule.py').read_text()"
    assert not killer_of(f"pass\nos.register_at_fork(after_in_child=lambda: {is_planted} and os._exit(3))")


def test_a_mutant_that_ends_the_process_with_code_0_is_killed(killer_of):
    assert killer_of("fits(1, 2) or os._exit(0)")


def test_results_continue_after_a_line_that_was_cut_off(tmp_path):
    first, second, *_ = named("file", PYTHON, python_rules.changes(PYTHON))
    path = tmp_path / "results.jsonl"
    Results(path).add(first, Trial("a test", []))
    path.write_text(path.read_text() + '{"mutant": "12')
    Results(path).add(second, Trial(None, []))
    assert Results(path).killers == {first.id: "a test", second.id: None}


def test_the_scope_has_subpackages_scripts_and_the_written_part_of_the_blocking_api():
    paths = {path.removeprefix(f"{targets.PACKAGE}/") for path in targets.files(ROOT)}
    assert {"_clients/liveness/watch.py", "fence/lua/fenced_command.lua", "sync/lifetime.py"} <= paths
    assert "integrations/apscheduler/lua/replace_job.lua" in paths
    assert "sync/lock.py" not in paths


def test_the_single_files_of_other_folders_are_recorded(tmp_path):
    assert {f"tests/{name}" for name in reach.SINGLE_FILES} <= set(reach.Reach(ROOT, tmp_path).missing())


def test_a_forked_trial_stops_the_servers_that_the_simulator_keeps_until_the_exit(tmp_path):
    root, stopped = tmp_path / "checkout", tmp_path / "stopped"
    shutil.copytree(ROOT / "tools/mutants", root / "tools/mutants", ignore=shutil.ignore_patterns("*.toml"))
    files = {
        "tools/__init__.py": "",
        "src/holdfast/__init__.py": "",
        "src/holdfast/core/rule.py": "'A rule.'\ndef fits(a, b):\n    return a == b\n",
        "pyproject.toml": '[tool.pytest.ini_options]\naddopts = ["-p", "no:holdfast"]',
        "tests/core/test_rule.py": f"""
import multiprocessing.util, os, pathlib
from holdfast.core.rule import fits
def test_rule():
    if "HOLDFAST_TRIAL" in os.environ:
        multiprocessing.util.Finalize(None, pathlib.Path({str(stopped)!r}).touch, exitpriority=0)
    assert fits(1, 1)
""",
    }
    for path, text in files.items():
        (root / path).parent.mkdir(parents=True, exist_ok=True)
        (root / path).write_text(text)
    assert main(["--jobs", "1"], root) == 0
    assert stopped.exists()
