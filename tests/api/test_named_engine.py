"""Without a named engine, nothing takes a lock in a file that other machines do not see."""

import subprocess
import sys

import pytest

import holdfast
import holdfast.aio
from holdfast.integrations.starlette import lifespan
from tests.support.commands import Commands


@pytest.fixture
def commands(tmp_path):
    """The command on a machine without any setting, whose home folder is empty."""
    commands = Commands(tmp_path, None)
    commands.environment |= dict.fromkeys(("HOME", "XDG_STATE_HOME", "LOCALAPPDATA"), str(tmp_path / "home"))
    yield commands
    commands.close()


@pytest.mark.parametrize("variable", [None, " "])
@pytest.mark.parametrize(
    "connect", [holdfast.connect, holdfast.aio.connect, lifespan, lambda: holdfast.DistributedLock("x", None)]
)
def test_a_program_is_refused_and_told_of_the_local_file(connect, variable, monkeypatch):
    monkeypatch.delenv("HOLDFAST_URL", raising=False)
    if variable:
        monkeypatch.setenv("HOLDFAST_URL", variable)
    with pytest.raises(holdfast.Misuse, match=r"no engine is named.*For one machine, sqlite://"):
        connect()


@pytest.mark.parametrize(
    "line",
    [
        "run x --quiet -- true",
        "lead x -- true",
        "each x -- true",
        "each x --delete",
        "evict x",
        "handover x",
        "doctor --try-lock",
        "console --probe --listen 127.0.0.1:0",
    ],
)
def test_a_subcommand_that_writes_is_refused(commands, line, tmp_path):
    done = commands.run(*line.split())
    assert done.code == 2
    assert "no engine is named" in done.complaint
    assert not (tmp_path / "home").exists()


@pytest.mark.parametrize("line", ["status", "each x --dry-run -- true"])
def test_a_subcommand_that_reads_looks_at_the_local_file(commands, line):
    done = commands.run(*line.split())
    assert "holdfast.db" in done.err
    assert "no engine is named" not in done.err


DJANGO_PROJECT = """
import asyncio, sys
import django
from django.conf import settings
from django.core import checks
from django.core.exceptions import ImproperlyConfigured

cache = {"BACKEND": "holdfast.integrations.django.cache.ShardedCache", "LOCATION": sys.argv[1]}
settings.configure(CACHES={"default": cache}, INSTALLED_APPS=["holdfast.integrations.django"])
django.setup()
from django.core.cache import cache

assert [cache.get_or_set("a", lambda: number) for number in (1, 2)] == [1, 1]
assert asyncio.run(cache.aget_or_set("b", lambda: 3)) == 3
assert "holdfast.W001" in {message.id for message in checks.run_checks(include_deployment_checks=True)}
try:
    from holdfast.integrations.django import hf
except ImproperlyConfigured as error:
    print(error)
"""


def test_djangos_cache_works_while_its_locks_are_refused(commands, redis_url, tmp_path):
    command = [sys.executable, "-c", DJANGO_PROJECT, redis_url]
    assert "no engine is named" in subprocess.check_output(command, env=commands.environment, text=True)
    assert not (tmp_path / "home").exists()


MISSPELT_SETTING = """
import django
from django.conf import settings

settings.configure(HOLDFAST={"url": "sqlite://"}, INSTALLED_APPS=["holdfast.integrations.django"])
django.setup()
"""


def test_a_misspelt_key_in_djangos_setting_is_not_taken_for_a_project_without_an_engine(commands):
    command = [sys.executable, "-c", MISSPELT_SETTING]
    done = subprocess.run(command, env=commands.environment, capture_output=True, text=True, check=False)
    assert "unknown key 'url': did you mean 'URL'?" in done.stderr
