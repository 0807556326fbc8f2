"""A program never ignores in silence the environment variables that only the command obeys."""

import os
import pickle
import subprocess
import sys

import pytest

import holdfast
import holdfast.aio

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
        ("DistributedLock('x', 'env:HOLDFAST_URL')", VARIABLES),
        ("connect(namespace='shop')", ["HOLDFAST_PATIENCE"]),
        ("aio.connect(namespace='')", ["HOLDFAST_PATIENCE"]),
        ("connect(namespace='', patience_s=60)", []),
        ("connect('memory://')", []),
    ],
)
def test_each_ignored_variable_gets_one_warning(python, call, warned):
    logged = python("-c", f"import holdfast.aio; holdfast.{call}; holdfast.{call}").stderr
    assert {name: logged.count(name) for name in VARIABLES if name in logged} == dict.fromkeys(warned, 1)


def test_the_command_does_not_warn_of_its_own_variables(python):
    assert "HOLDFAST_" not in python("-m", "holdfast", "status", "--namespace", "").stderr


@pytest.mark.parametrize("connect", [holdfast.connect, holdfast.aio.connect])
def test_a_namespace_is_required_where_the_command_has_one(connect, sqlite_url, monkeypatch):
    monkeypatch.setenv("HOLDFAST_NAMESPACE", "shop")
    with pytest.raises(holdfast.Misuse, match=r'namespace="" keeps the locks and records .* finished keys'):
        connect(sqlite_url)


def test_the_empty_namespace_shares_its_locks_with_a_program_that_lacks_the_variable(python, sqlite_url):
    program = "import holdfast; print(holdfast.connect(namespace='').lock('x').try_acquire())"
    with holdfast.connect(sqlite_url) as hf, hf.lock("x"):
        assert python("-c", program).stdout == "None\n"


def test_a_pickled_client_keeps_its_namespace_where_the_variable_is_set(sqlite_url, monkeypatch):
    with holdfast.connect(sqlite_url) as hf, hf.lock("x"):
        pickled = pickle.dumps(hf)
        monkeypatch.setenv("HOLDFAST_NAMESPACE", "shop")
        with pickle.loads(pickled) as copy:
            assert copy is not hf
            assert copy.lock("x").try_acquire() is None
