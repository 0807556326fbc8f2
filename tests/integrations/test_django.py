"""A Django project: several processes migrate at once, and settings are checked."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from django.core.exceptions import ImproperlyConfigured

import holdfast
from holdfast.integrations import django as ours
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer
from tests.support.django_live import clients
from tests.support.observer import Observer

pytestmark = pytest.mark.live

SETTINGS = """
import os
from pathlib import Path

HERE = Path(__file__).parent
SECRET_KEY = "x"
INSTALLED_APPS = ["holdfast.integrations.django", "shop"]
CACHES = {"default": {"BACKEND": "holdfast.integrations.django.cache.ShardedCache", "LOCATION": "memory://"}}
HOLDFAST = {"URL": os.environ["ENGINE"], "PATIENCE_S": float(os.environ.get("PATIENCE_S", "40"))}
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": HERE / "db.sqlite3"}}
if "PG_PORT" in os.environ:
    DATABASES["default"] = {"ENGINE": "django.db.backends.postgresql", "NAME": "shop", "USER": "postgres",
                            "HOST": "127.0.0.1", "PORT": os.environ["PG_PORT"]}
"""

FIRST = """
import os
import time
from pathlib import Path
from django.db import migrations, models

HERE = Path(__file__).parents[2]


def slowly(apps, schema_editor):
    with (HERE / "began").open("a") as file:
        file.write(f"{os.getpid()}\\n")
    while not (HERE / "gate").exists():
        time.sleep(0.01)


class Migration(migrations.Migration):
    operations = [
        migrations.CreateModel("Invoice", [("id", models.BigAutoField(primary_key=True))]),
        migrations.RunPython(slowly),
    ]
"""

SECOND = """
from django.db import migrations, models


class Migration(migrations.Migration):
    dependencies = [("shop", "0001_first")]
    operations = [migrations.AddField("Invoice", "paid", models.BooleanField(default=False))]
"""

MANAGE = """
import os
import sys
from django.core.management import execute_from_command_line

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
execute_from_command_line(sys.argv)
"""

BEGIN = """
import os
import threading
import time
import django
from django.core.management import CommandError, call_command
from holdfast.integrations import django as ours

os.environ["DJANGO_SETTINGS_MODULE"] = "settings"
django.setup()


def refused(*command):
    try:
        call_command(*command)
    except CommandError as error:
        return str(error)
"""

LOSING = """
import holdfast.testing
from holdfast.sync.eviction import evict, find_claims
from shop.migrations import HERE


def lose():
    while not (HERE / "began").exists():
        time.sleep(0.01)
    print(len(list(evict(ours.hf, find_claims(ours.hf, "lock", f"django:migrate:{HERE / 'db.sqlite3'}")))), "evicted")
    ours.hf.clock.advance(20)  # a renewal finds out
    (HERE / "gate").touch()


ours.hf = holdfast.testing.client()
threading.Thread(target=lose).start()
assert "run migrate again" in refused("migrate")
print("again")
call_command("migrate")
"""

WITHOUT = """
assert "migrate --no-lock" in refused("migrate")
call_command("migrate", "--plan")  # looks only, and needs no lock
call_command("migrate", "--no-lock")
"""

SETTINGS_OF_VIEWS = """
SECRET_KEY = "x"
ROOT_URLCONF = "views"
INSTALLED_APPS = ["holdfast.integrations.django"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3", "ATOMIC_REQUESTS": True}}
HOLDFAST = {"NAMESPACE": "shop", "FAIL_FAST_S": 2}
"""

VIEWS = """
from django.db import transaction
from django.http import HttpResponse
from django.urls import path

from holdfast.integrations.django import ahf, lock_until_commit


@lock_until_commit("invoice:{number}", timeout_s=5)
def charge(request, number):
    return HttpResponse(f"charged {number}\\n")


@transaction.non_atomic_requests
@ahf.lock("report")
async def report(request):
    return HttpResponse("reported\\n")


urlpatterns = [path("charge/<int:number>", charge), path("report", report)]
"""

FORKING = """
import asyncio
from django.test import AsyncClient, Client
from django.test.utils import setup_test_environment

setup_test_environment()
call_command("migrate", verbosity=0)
with ours.hf.lock("invoice:41"):
    if os.fork() == 0:  # as a server's worker
        assert ours.hf.lock("invoice:41").try_acquire() is None
        print(Client().get("/charge/42").content.decode(), flush=True)
        os._exit(0)
    assert os.wait()[1] == 0
for _ in range(2):  # each in a loop of its own
    print(asyncio.run(AsyncClient().get("/report")).content.decode())
"""


class Project:
    """With one application, whose first migration waits for the file ``gate``."""

    def __init__(self, folder: Path, **environment: str) -> None:
        self.folder = folder
        self.environment = {**os.environ, **environment}
        migrations = folder / "shop" / "migrations"
        migrations.mkdir(parents=True)
        (folder / "shop" / "__init__.py").touch()
        (migrations / "__init__.py").write_text("from pathlib import Path\n\nHERE = Path(__file__).parents[2]\n")
        (migrations / "0001_first.py").write_text(FIRST)
        (migrations / "0002_second.py").write_text(SECOND)
        (folder / "settings.py").write_text(SETTINGS)
        (folder / "manage.py").write_text(MANAGE)

    def start(self, *command: str) -> subprocess.Popen[str]:
        return subprocess.Popen(
            [sys.executable, *command], cwd=self.folder, env=self.environment, text=True,
            stdout=subprocess.PIPE, stderr=subprocess.STDOUT,
        )  # fmt: skip

    def does(self, script: str) -> str:
        """All in one process. What it printed."""
        code, out = ended(self.start("-W", "ignore::DeprecationWarning", "-c", BEGIN + script))  # of forks
        assert code == 0, out
        return out

    @property
    def began(self) -> int:
        """How often the first migration did."""
        file = self.folder / "began"
        return len(file.read_text().splitlines()) if file.exists() else 0


def ended(process: subprocess.Popen[str]) -> tuple[int, str]:
    out, _ = process.communicate(timeout=55)
    return process.returncode, out


# -- migrate


@pytest.mark.slow
@pytest.mark.timeout(150)
def test_only_one_of_many_concurrent_migrate_commands_applies_the_migrations(
    tmp_path: Path, postgres_session: PostgresServer, observer: Callable[[str], Observer]
) -> None:
    """Under a lock in the very database."""
    postgres_session.sql("CREATE DATABASE shop")
    url = f"postgresql://postgres@127.0.0.1:{postgres_session.port}/shop"
    project = Project(tmp_path, ENGINE=url, PG_PORT=str(postgres_session.port))
    started = [project.start("manage.py", "migrate") for _ in range(3)]
    try:
        view = observer(url)

        def waits() -> bool:
            assert [process.poll() for process in started] == [None] * 3, [ended(process) for process in started]
            return project.began == 1 and view.waiters("django:migrate:shop") == 2

        eventually(waits, 90)
        (tmp_path / "gate").touch()
        answers = [ended(process) for process in started]
    finally:
        for process in started:
            process.kill()
            process.wait()
        postgres_session.sql("DROP DATABASE shop WITH (FORCE)")
    told = [out for _, out in answers]
    assert [code for code, _ in answers] == [0, 0, 0], told
    assert project.began == 1
    assert sum("Applying shop.0002_second... OK" in out for out in told) == 1
    assert sum("waiting until it is done" in out and "No migrations to apply" in out for out in told) == 2


def test_once_the_lock_is_lost_no_further_migration_begins_and_the_next_run_goes_on(tmp_path: Path) -> None:
    first, again = Project(tmp_path, ENGINE="memory://").does(LOSING).split("again\n")
    assert "1 evicted" in first
    assert "Applying shop.0002_second... OK" not in first
    assert "0001_first" not in again
    assert "Applying shop.0002_second... OK" in again


def test_migrate_says_how_to_skip_the_lock_if_the_engine_is_down(tmp_path: Path) -> None:
    project = Project(tmp_path, ENGINE="redis://127.0.0.1:1", PATIENCE_S="0.5")
    (tmp_path / "gate").touch()
    assert "Applying shop.0001_first... OK" in project.does(WITHOUT)
    assert project.began == 1


def test_views_serve_in_a_forked_worker_and_on_event_loops(tmp_path: Path, sqlite_url: str) -> None:
    project = Project(tmp_path, HOLDFAST_URL=sqlite_url)
    (tmp_path / "views.py").write_text(VIEWS)
    (tmp_path / "settings.py").write_text(SETTINGS_OF_VIEWS)
    assert project.does(FORKING).split("\n\n") == ["charged 42", "reported", "reported", ""]


TESTS = """
from django.core.cache import cache
from django.test import TestCase
from holdfast.integrations.django.memory import url_of


class Counts(TestCase):
    def test_count(self):
        cache.add("hits", 1)
        with cache.lock("hits"):
            print(cache.incr("hits"), url_of("memory://"))
"""


def test_manage_py_test_needs_no_server_and_leaves_nothing(tmp_path: Path) -> None:
    project = Project(tmp_path, ENGINE="memory://")
    (tmp_path / "gate").touch()
    (tmp_path / "shop" / "tests.py").write_text(TESTS)
    code, out = ended(project.start("manage.py", "test"))
    assert code == 0, out
    (printed,) = (line for line in out.splitlines() if "sqlite://" in line)
    count, url = printed.split()
    assert count == "2"
    assert not Path(url.removeprefix("sqlite://")).parent.exists()


# -- settings


def test_options_of_connect_stand_in_the_settings_in_capitals() -> None:
    with clients({"URL": "memory://settings", "NAMESPACE": "shop", "OWNER": "web"}) as hf:
        with hf.lock("x"):
            assert holdfast.connect("memory://settings", namespace="shop").lock("x").try_acquire() is None
        assert ours.hf is hf


@pytest.mark.parametrize(
    ("value", "says"),
    [
        ({"NAMSPACE": "shop"}, "did you mean 'NAMESPACE'"),
        ({"url": "memory://"}, "did you mean 'URL'"),
        ({"TIMEOUT": 3}, "the keys are URL, NAMESPACE"),
        ({"URL": "oracle://x"}, "no engine is called 'oracle'"),
        ({"URL": "memory://", "SCOPE": "fleet"}, "use the URL of a server"),
        ("redis://x", "must be a dict"),
    ],
)
def test_a_wrong_setting_is_refused_with_the_right_one(value: Any, says: str) -> None:
    with pytest.raises(ImproperlyConfigured, match=says), clients(value):
        pass


def test_a_wrong_setting_is_refused_as_django_starts(tmp_path: Path) -> None:
    project = Project(tmp_path, ENGINE="redys://x")
    code, out = ended(project.start("manage.py", "check"))
    assert code == 1
    assert "ImproperlyConfigured: HOLDFAST: unknown URL scheme: no engine is called 'redys'" in out
