"""Runs the programs of tests/programs on an earlier release.

    python -m tests.support.on_release 0.1.0 tests/programs/test_ownership.py

The programs run in a pytest process that imports the release, with this module as a plugin. It is unpacked without the
code that starts servers, so today's code starts them in the outer process.
"""

import contextlib
import os
import subprocess
import sys
import tempfile
import uuid
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from tests.support import ROOT
from tests.support.releases import RELEASES, UNPACKED, unpack

pytest_plugins = ["tests.support.failure_reports"]

PROGRAMS = ROOT / "tests" / "programs"


def run(release, arguments, **options):
    """Run pytest with these arguments on a release, and return the ended process. ``options`` are subprocess's."""
    from holdfast.lab.servers.postgres import PostgresServer
    from holdfast.lab.servers.redis import RedisServer

    with contextlib.ExitStack() as stack:
        redis = stack.enter_context(RedisServer(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        postgres = stack.enter_context(PostgresServer(Path(stack.enter_context(tempfile.TemporaryDirectory()))))
        environment = {name: value for name, value in os.environ.items() if not name.startswith("PYTEST_")}
        environment["PYTHONPATH"] = os.pathsep.join([unpack(release), str(ROOT)])
        environment["HOLDFAST_PROGRAMS_RELEASE"] = release
        environment["HOLDFAST_PROGRAMS_REDIS"] = redis.url
        environment["HOLDFAST_PROGRAMS_POSTGRES"] = postgres.url
        command = [sys.executable, "-m", "pytest", "-p", "tests.support.on_release", f"--confcutdir={PROGRAMS}"]
        # A release's own fault may leave a socket or a thread behind. That must not fail the next program.
        command += ["-p", "no:unraisableexception", "-p", "no:cacheprovider", "--timeout=60", "-q", "-rfE"]
        # To rewrite assertions, pytest parses modules as they are imported. A finalizer of such a socket can break that
        # parse: see `failure_reports`.
        command += ["--assert=plain"]
        return subprocess.run([*command, *arguments], cwd=ROOT, env=environment, check=False, **options)


def pytest_sessionstart():
    import holdfast

    assert Path(holdfast.__file__).is_relative_to(UNPACKED), "this is not the release's code"


@pytest.fixture
def redis_url():
    """An empty Redis."""
    import redis

    url = os.environ["HOLDFAST_PROGRAMS_REDIS"]
    with redis.Redis.from_url(url) as connection:
        connection.flushall()
    return url


@pytest.fixture
def postgres_url():
    """An empty database on PostgreSQL."""
    import psycopg

    url = os.environ["HOLDFAST_PROGRAMS_POSTGRES"]
    database = f"d{uuid.uuid4().hex}"
    with psycopg.connect(url, autocommit=True) as connection:
        connection.execute(f"CREATE DATABASE {database}")
    return urlsplit(url)._replace(path=f"/{database}").geturl()


SERVE = """
import pathlib, pkgutil, sys

with pkgutil.resolve_name(sys.argv[1])(pathlib.Path(sys.argv[2])) as server:
    print(server.url, flush=True)
    sys.stdin.read()
"""


def _serve(server_class, folder):
    """Yield the URL of a server that few programs need. A process with today's code starts it for each."""
    command = [sys.executable, "-c", SERVE, f"holdfast.lab.servers.{server_class}", str(folder)]
    environment = {**os.environ, "PYTHONPATH": str(ROOT / "src")}
    with subprocess.Popen(command, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as server:
        url = server.stdout.readline().strip()
        assert url, f"{server_class} did not start"
        yield url


@pytest.fixture
def consul_url(tmp_path_factory):
    """An empty Consul."""
    yield from _serve("consul:ConsulServer", tmp_path_factory.mktemp("consul"))


@pytest.fixture
def mongodb_url(tmp_path_factory):
    """An empty MongoDB."""
    yield from _serve("mongodb:MongoServer", tmp_path_factory.mktemp("mongodb"))


@pytest.fixture
def zookeeper_url(tmp_path_factory):
    """An empty ZooKeeper."""
    yield from _serve("zookeeper:ZooKeeperServer", tmp_path_factory.mktemp("zookeeper"))


if __name__ == "__main__":
    if len(sys.argv) < 2 or sys.argv[1] not in RELEASES:
        sys.exit(f"name one of the releases {', '.join(RELEASES)}, and then any arguments for pytest")
    try:
        sys.exit(run(sys.argv[1], sys.argv[2:] or [str(PROGRAMS)]).returncode)
    except pytest.skip.Exception as missing:
        sys.exit(str(missing))
