"""A program is warned of the environment variables that only the command obeys."""

import os
import subprocess
import sys

import pytest

import holdfast

VARIABLES = {"HOLDFAST_NAMESPACE": "shop", "HOLDFAST_PATIENCE": "1m"}


@pytest.fixture
def python(sqlite_url):
    def run(*arguments):
        environment = {**os.environ, **VARIABLES, "HOLDFAST_URL": sqlite_url}
        return subprocess.run([sys.executable, *arguments], env=environment, capture_output=True, text=True, check=True)

    return run


@pytest.mark.parametrize(
    ("call", "warned"),
    [
        ("connect()", VARIABLES),
        ("aio.connect()", VARIABLES),
        ("DistributedLock('x', 'env:HOLDFAST_URL')", VARIABLES),
        ("connect(namespace='shop')", ["HOLDFAST_PATIENCE"]),
        ("connect(patience_s=60)", ["HOLDFAST_NAMESPACE"]),
        ("connect('memory://')", []),
    ],
)
def test_each_ignored_variable_gets_one_warning(python, call, warned):
    logged = python("-c", f"import holdfast.aio; holdfast.{call}; holdfast.{call}").stderr
    assert {name: logged.count(name) for name in VARIABLES if name in logged} == dict.fromkeys(warned, 1)


def test_the_command_does_not_warn_of_its_own_variables(python):
    assert "HOLDFAST_" not in python("-m", "holdfast", "status", "--namespace", "").stderr


def test_a_program_shares_its_locks_with_one_that_lacks_the_variable(python, sqlite_url):
    with holdfast.connect(sqlite_url) as hf, hf.lock("x"):
        assert python("-c", "import holdfast; print(holdfast.connect().lock('x').try_acquire())").stdout == "None\n"
