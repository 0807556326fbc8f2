"""No advice installs the unrelated project that has the name holdfast on PyPI."""

import importlib
import re
import shlex
import tomllib

import pytest

from holdfast import Misuse, Unsupported
from holdfast.errors import DRIVERS, install_command, needing
from tests.support import ROOT

EXTRAS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
PLACES = ("src/holdfast", "docs", "examples", "bench", "evidence", "simulator", "tools", ".github", ".ci")
"""pyproject.toml is left out: there, pip takes an extra's ``holdfast[…]`` for the project that it is installing."""

BY_NAME = re.compile(
    r"""
    (?: \b(?:pip[3x]?|uv|poetry|pdm)\ (?:tool\ )?(?:install|add)\ (?:[^\n#`:;&|]*\ )?[\s"']*holdfast(?![\w/.\[-])
      | \buvx\ holdfast\b
      | (?<![\w./-])holdfast(?:\[[\w,{}\ -]+\]|(?=[=~>]=\d))
    )(?!\ ?@)  # With a URL after it, pip asks no index.
    """,
    re.VERBOSE,
)


def test_no_file_advises_a_requirement_by_the_name_holdfast() -> None:
    paths = [*ROOT.glob("*.md"), ROOT / "Makefile", *(path for place in PLACES for path in (ROOT / place).rglob("*"))]
    texts = {
        path: path.read_text("utf-8", "replace")
        for path in paths
        if path.is_file() and path.suffix not in (".pyc", ".so", ".png")
    }
    assert len(texts) > 100
    found = [f"{path}: {one[0]}" for path, text in texts.items() for one in BY_NAME.finditer(text)]
    assert not found, "name the driver (`install_command`), a clone, or a git URL"


@pytest.mark.parametrize(
    ("advice", "is_by_name"),
    [
        ("pip install holdfast", True),
        ("python -m pip install -U redis 'holdfast'", True),
        ("uv add holdfast", True),
        ("pip install 'holdfast[{extra}]'", True),
        ("# with holdfast[cli,redis] and the program", True),
        ("holdfast>=0.1", True),
        ("pip install '.[cli]'  # in a clone of holdfast", False),
        ("pip install './holdfast[cli]'", False),
        ("pip install 'holdfast[cli] @ git+URL'", False),
    ],
)
def test_only_a_requirement_that_asks_an_index_is_found(advice: str, is_by_name: bool) -> None:
    assert bool(BY_NAME.search(advice)) == is_by_name


def test_the_advised_drivers_are_those_of_the_extras() -> None:
    never_advised = {"all", "bench", "dev", "docs", "etcd", "hiredis", "test", "test-compiled"}
    assert {extra: shlex.split(install_command(extra))[2:] for extra in DRIVERS} == {
        extra: [one for one in requirements if not one.startswith("holdfast")]
        for extra, requirements in EXTRAS.items()
        if extra not in never_advised
    }


@pytest.mark.parametrize(
    ("extra", "module", "error", "message"),
    [
        ("mongodb", "absent.part", Misuse, r"^this needs the package absent: pip install 'pymongo>=[\d.]+'$"),
        ("sqlite", "_absent", Misuse, "^this needs the package _absent$"),
        ("redis", "holdfast.absent", Unsupported, r"^this program was packaged without holdfast\.absent: have"),
    ],
)
def test_pip_is_advised_only_where_it_helps(extra: str, module: str, error: type[Exception], message: str) -> None:
    with pytest.raises(error, match=message), needing(extra, "this", Misuse):
        importlib.import_module(module)
