"""`python -m bench` runs the benchmarks that bench/README.md lists, and passes their options on."""

import re
import subprocess
import sys

from bench.__main__ import MODULES
from tests.support import ROOT


def test_the_readme_lists_each_benchmark_once_with_its_minutes() -> None:
    readme = (ROOT / "bench" / "README.md").read_text("utf-8")
    assert sorted(re.findall(r"(?m)^\| `([a-z-]+)` \| \d+ \|", readme)) == sorted(MODULES)


def test_each_name_has_a_program() -> None:
    for module in MODULES.values():
        assert ROOT.joinpath(*module.split("."), "__main__.py").is_file()


def test_options_and_the_exit_code_are_those_of_the_benchmark() -> None:
    command = [sys.executable, "-m", "bench", "availability", "--part", "nothing"]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 1
    assert "there is no part 'nothing': choose from locks-holder" in done.stderr
