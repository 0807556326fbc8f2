"""The Makefile installs each set of packages once, and lists its targets."""

import re
import shutil
import subprocess

from tests.support import ROOT


def test_after_make_venv_only_the_benches_install_more(tmp_path, monkeypatch):
    for inherited in ("MAKEFLAGS", "VENV"):
        monkeypatch.delenv(inherited, raising=False)
    for name in ("Makefile", "pyproject.toml", "setup.py"):
        shutil.copy(ROOT / name, tmp_path)
    (tmp_path / "tools").mkdir()
    (tmp_path / "tools" / "venv.sh").write_text('mkdir "$1"\n')

    def make(*arguments):
        return subprocess.check_output(["make", *arguments], cwd=tmp_path, text=True)

    make("venv")
    targets = ["demo", "test", "check", "generate", "docs", "bench"]
    assert [target for target in targets if "venv.sh" in make("--dry-run", target)] == ["bench"]


def test_the_environment_that_ci_gives_to_make_test_has_the_newest_python(monkeypatch):
    monkeypatch.delenv("MAKEFLAGS", raising=False)
    (variable,) = re.findall(r"^step make test (VENV=\S+)", (ROOT / ".ci" / "run").read_text(), re.MULTILINE)
    folder = variable.removeprefix("VENV=")
    commands = subprocess.check_output(["make", "--dry-run", "--always-make", "test", variable], cwd=ROOT, text=True)
    assert f"tools/newest_python.sh {folder}\n" in commands
    assert f"{folder}/bin/python -m pytest" in commands


def test_help_shows_a_dozen_targets_and_a_second_target_shows_the_rest():
    def listed(target):
        printed = subprocess.check_output(["make", target], cwd=ROOT, text=True)
        return re.findall(r"^  make (\S+)", printed, re.MULTILINE)

    described = re.findall(r"^([a-z-]+):.*## ", (ROOT / "Makefile").read_text(), re.MULTILINE)
    assert len(listed("help")) == 12
    assert listed("help") + listed("help-more") == described
