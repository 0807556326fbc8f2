"""A name means the same under every locale."""

import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from tests.support.commands import Commands

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="Windows passes arguments as text")]

NAME = "café-锁"
LATIN_1 = "en_US.ISO-8859-1"


@pytest.fixture(scope="module")
def locales(tmp_path_factory: pytest.TempPathFactory) -> Path:
    folder = tmp_path_factory.mktemp("locales")
    if shutil.which("localedef"):
        make = ("localedef", "-i", "en_US", "-f", "ISO-8859-1", folder / LATIN_1)
        subprocess.run(make, capture_output=True, check=False)
    return folder


@pytest.fixture(params=["C", LATIN_1])
def on(request: pytest.FixtureRequest, locales: Path, sqlite_url: str, tmp_path: Path) -> Iterator[Commands]:
    """Commands whose Python does not decode arguments as UTF-8."""
    if request.param == LATIN_1 and not (locales / LATIN_1 / "LC_CTYPE").exists():
        pytest.skip("this system cannot build a Latin-1 locale")
    commands = Commands(tmp_path, sqlite_url)
    commands.environment |= {"LC_ALL": request.param, "LOCPATH": str(locales), "PYTHONUTF8": "0"}
    yield commands
    commands.close()


def test_a_name_and_a_namespace_mean_the_lock_that_python_holds(on: Commands, sqlite_url: str) -> None:
    on.environment["HOLDFAST_NAMESPACE"] = NAME
    with holdfast.connect(sqlite_url, namespace=NAME) as hf, hf.lock(NAME):
        assert on.run("run", NAME, "--timeout", "0", "--", "true").code == 75
        assert len(on.status(NAME)) == 1


@pytest.mark.parametrize(
    ("verb", "variable"), [("run", "HOLDFAST_NAME"), ("lead --once", "HOLDFAST_NAME"), ("each", "HOLDFAST_JOB")]
)
def test_cmd_gets_the_name_as_it_was_given(on: Commands, verb: str, variable: str) -> None:
    done = on.run(*verb.split(), NAME, "--", "sh", "-c", f'echo "${variable} $0"', NAME, "{}", lines="item\n")
    assert (done.code, done.out) == (0, f"{NAME} {NAME}\n")


def test_results_are_printed_in_the_order_of_items_that_are_not_ascii(on: Commands) -> None:
    items = [f"{NAME}{number}" for number in range(8)]
    done = on.run("each", "job", "--results", "--keep-order", "--", "true", "{}", lines="\n".join(items))
    assert [json.loads(line)["item"] for line in done.out.splitlines()] == items


def test_keys_are_placed_on_the_same_nodes(on: Commands) -> None:
    words = ("place", "--nodes", f"{NAME}1,{NAME}2,{NAME}3", "--exclude", f"{NAME}3", "--json")
    keys = "".join(f"{number}\n" for number in range(20))
    done = on.run(*words, lines=keys)
    assert done.code == 0
    assert done.out == on.run(*words, lines=keys, env={**on.environment, "PYTHONUTF8": "1"}).out


def test_bytes_that_are_not_utf_8_are_read_by_the_locale_or_refused(on: Commands, sqlite_url: str) -> None:
    with holdfast.connect(sqlite_url) as hf, hf.lock("café"):
        done = on.run("run", os.fsdecode(b"caf\xe9"), "--timeout", "0", "--", "true")
    assert done.code == (75 if on.environment["LC_ALL"] == LATIN_1 else 2)
