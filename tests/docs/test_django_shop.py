"""The project of examples/django_shop, with a web server, a Celery worker and two beats, on Redis and PostgreSQL."""

import contextlib
import os
import re
import shutil
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import httpx
import psycopg
import pytest

import holdfast
from holdfast import fence
from holdfast.lab.servers import eventually, free_port
from holdfast.lab.servers.redis import RedisServer
from tests.support.bursts import Post, burst, without_timeouts
from tests.support.pages import ROOT, blocks

pytestmark = pytest.mark.live

PROJECT = ROOT / "examples/django_shop"
DATABASE = "django_shop"

SETTINGS = f"""
from shop.settings import *

DATABASES["default"]["NAME"] = "{DATABASE}"
CELERY_BEAT_SCHEDULE["nightly"]["schedule"] = 0.5
"""


def test_the_page_shows_the_files_of_the_project():
    page = blocks(ROOT / "docs/integrations/django.md")
    shown = "".join(block.text for block in page if block.text.startswith("# shop/"))
    _, *parts = re.split(r"(?m)^# (shop/\w+\.py)\n", shown)
    listings = dict(zip(parts[::2], parts[1::2], strict=True))
    assert listings.keys() == {f"shop/{name}.py" for name in ("settings", "models", "views", "tasks", "middleware")}
    for name, listing in listings.items():
        source = (PROJECT / name).read_text("utf-8")
        start = source.index("INSTALLED_APPS" if name == "shop/settings.py" else "from holdfast")
        assert listing.strip() == source[start:].strip()


class Site:
    """A copy of the project, with its servers. `close` kills the processes that `start` has started."""

    def __init__(self, folder, redis_url, postgres):
        shutil.copytree(PROJECT, folder, dirs_exist_ok=True)
        (folder / "short_nights.py").write_text(SETTINGS)
        self.folder = folder
        self.redis_url = redis_url
        self.postgres = postgres
        self.port = free_port()
        self.processes = {}
        # Without HOLDFAST_URL, beat has to find the engine in Django's settings.
        self.environment = {name: value for name, value in os.environ.items() if name != "HOLDFAST_URL"}
        self.environment.update(
            DJANGO_SETTINGS_MODULE="short_nights",
            REDIS_URL=redis_url,
            PGHOST="127.0.0.1",
            PGPORT=str(postgres.port),
            PGUSER="postgres",
            HOLDFAST_LIVENESS_DIR=str(folder / "liveness"),  # spares the wait for a killed beat's lease
        )

    def start(self, name, *arguments):
        with (self.folder / f"{name}.log").open("wb") as log:
            command = [sys.executable, *arguments]
            process = subprocess.Popen(command, cwd=self.folder, env=self.environment, stdout=log, stderr=log)
        self.processes[name] = process
        return process

    def celery(self, name, *arguments):
        return self.start(name, "-m", "celery", "-A", "shop", *arguments)

    def log(self, name):
        return (self.folder / f"{name}.log").read_text("utf-8")

    def wait_for_log(self, name, words):
        eventually(lambda: words in self.log(name) or self.processes[name].poll() is not None)
        assert words in self.log(name)

    def client(self):
        return holdfast.connect(self.redis_url, namespace="shop")

    def sql(self, text, *values):
        return self.postgres.sql(text, *values, database=DATABASE)

    def new_invoice(self, *, is_paid=False):
        insert = "INSERT INTO shop_invoice (is_paid, fee_cents, fence) VALUES (%s, 0, 0) RETURNING id"
        return self.sql(insert, is_paid)[0][0]

    def invoice(self, number):
        """Return whether the invoice is paid, and its fee."""
        return self.sql("SELECT is_paid, fee_cents FROM shop_invoice WHERE id = %s", number)[0]

    def pay(self, number):
        return httpx.post(f"http://127.0.0.1:{self.port}/invoices/{number}/pay", timeout=60, trust_env=False)

    def serve(self):
        self.start("web", "manage.py", "runserver", "--noreload", f"127.0.0.1:{self.port}")
        eventually(self.is_serving)

    def is_serving(self):
        with contextlib.suppress(httpx.ConnectError):
            return self.pay("nothing").status_code == 404
        assert self.processes["web"].poll() is None, self.log("web")
        return False

    @contextlib.contextmanager
    def overtaking(self, number):
        """Stall the holder that the block starts at its first write. Then take its lock, and fence the row first."""
        url = f"postgresql://postgres@127.0.0.1:{self.postgres.port}/{DATABASE}"
        with self.client() as hf, psycopg.connect(url) as connection:
            connection.execute("SELECT FROM shop_invoice WHERE id = %s FOR UPDATE", [number])
            yield
            blocked = "SELECT pid FROM pg_stat_activity WHERE %s = ANY(pg_blocking_pids(pid))"
            eventually(lambda: self.sql(blocked, connection.info.backend_pid))
            assert hf.evict(f"invoice:{number}")
            with hf.lock(f"invoice:{number}") as lease:
                fence.row(connection.cursor(), "shop_invoice", {"id": number}, lease)
                connection.execute("UPDATE shop_invoice SET is_paid = true, fee_cents = 7 WHERE id = %s", [number])
                connection.commit()

    def close(self):
        for process in self.processes.values():
            process.kill()
            process.wait()


@pytest.fixture(scope="module")
def site(tmp_path_factory, postgres_session):
    postgres_session.sql(f"DROP DATABASE IF EXISTS {DATABASE} WITH (FORCE)")
    postgres_session.sql(f"CREATE DATABASE {DATABASE}")
    with (
        RedisServer(tmp_path_factory.mktemp("redis")) as redis,
        contextlib.closing(Site(tmp_path_factory.mktemp("site"), redis.url, postgres_session)) as site,
    ):
        assert site.start("migrate", "manage.py", "migrate").wait(60) == 0, site.log("migrate")
        site.celery("worker", "worker", "--pool", "solo", "--without-mingle", "--loglevel", "info")
        site.serve()
        site.wait_for_log("worker", "ready.")
        yield site


def test_the_view_answers_409_while_the_lock_is_busy(site):
    number = site.new_invoice()
    with site.client() as hf, hf.lock(f"invoice:{number}"):
        assert site.pay(number).status_code == 409
    assert site.invoice(number) == (False, 0)
    assert site.pay(number).json() == {"fee_cents": 0}
    assert site.invoice(number) == (True, 0)
    assert site.pay(number + 1).status_code == 404


def test_the_view_answers_503_in_a_recovery_delay_and_in_an_outage(site, tmp_path, redis_server):
    number = site.new_invoice()
    url = f"{redis_server.url}?recovery_s=3600"  # holds locks back until the server is an hour old
    with contextlib.closing(Site(tmp_path / "site", url, site.postgres)) as harmed:
        harmed.serve()
        assert harmed.pay(number).status_code == 503
        assert "AcquireTimeout" in harmed.log("web")
        redis_server.kill()
        response = harmed.pay(number)
        assert (response.status_code, response.headers["Retry-After"]) == (503, "1")
        assert "Unavailable" in harmed.log("web")
    assert site.invoice(number) == (False, 0)


SETTINGS_FOR_A_BURST = """
from django.core.signals import request_started

DATABASES["default"]["OPTIONS"]["pool"]["timeout"] = 3600

def note_arrival(**_):
    with open("arrivals", "a") as arrivals:
        arrivals.write(".")

request_started.connect(note_arrival)
"""


def test_a_burst_does_not_starve_the_view_and_leaves_connections_for_other_holders(site, tmp_path):
    threads = 24
    numbers = [site.new_invoice() for _ in range(3)]
    posts = [Post(f"/invoices/{number}/pay") for number in numbers] * threads
    connections = []

    def all_threads_wait():
        is_full = arrivals.stat().st_size >= threads
        connections.append(len(site.sql("SELECT pid FROM pg_stat_activity WHERE application_name = 'rushed'")))
        return is_full

    with contextlib.closing(Site(tmp_path / "site", site.redis_url, site.postgres)) as rushed, site.client() as hf:
        for file in (rushed.folder / "shop/views.py", rushed.folder / "shop/settings.py"):
            file.write_text(without_timeouts(file.read_text()))
        (rushed.folder / "short_nights.py").write_text(SETTINGS + SETTINGS_FOR_A_BURST)
        arrivals = rushed.folder / "arrivals"
        arrivals.touch()
        rushed.environment.update(PGAPPNAME="rushed", HOME=str(tmp_path))  # newer gunicorns put a socket in HOME
        options = (f"--threads={threads}", f"--bind=127.0.0.1:{rushed.port}")
        web = rushed.start("web", "-m", "gunicorn", "django.core.wsgi:get_wsgi_application()", *options)
        try:
            answers = burst(rushed.port, posts, [hf.lock(f"invoice:{number}") for number in numbers], all_threads_wait)
        finally:
            web.terminate()  # unlike a kill, this also ends the worker
            web.wait(60)
    assert [answer.json() for answer in answers] == [{"fee_cents": 0}] * len(posts)
    assert [site.invoice(number) for number in numbers] == [(True, 0)] * 3
    assert max(connections) <= 10


def test_a_burst_of_six_times_the_threads_does_not_starve_the_task(site, tmp_path, redis_server):
    numbers = [site.new_invoice() for _ in range(3)]
    send = f"from shop.tasks import add_late_fee; [add_late_fee.delay(number) for number in {numbers} * 4]"
    with contextlib.closing(Site(tmp_path / "site", redis_server.url, site.postgres)) as rushed:
        tasks = rushed.folder / "shop/tasks.py"
        tasks.write_text(tasks.read_text().replace("default_retry_delay=5", "default_retry_delay=0.1"))
        with rushed.client() as hf, hf.locks([f"invoice:{number}" for number in numbers]):
            rushed.celery("worker", "worker", "--pool", "threads", "-c", "2", "--without-mingle", "--loglevel", "info")
            assert rushed.start("send", "manage.py", "shell", "-c", send).wait(60) == 0, rushed.log("send")
            rushed.wait_for_log("worker", "retry: Retry in")
        eventually(lambda: rushed.log("worker").count("] succeeded") == 12)
    assert [site.invoice(number) for number in numbers] == [(False, 500)] * 3


def test_the_fence_refuses_a_view_that_has_lost_its_lock(site):
    number = site.new_invoice()
    with ThreadPoolExecutor(1) as pool, site.overtaking(number):
        response = pool.submit(site.pay, number)
    assert response.result().status_code == 503
    assert "StaleToken" in site.log("web")
    assert site.invoice(number) == (True, 7)


def test_the_fence_refuses_a_task_that_has_lost_its_lock(site):
    number = site.new_invoice()
    with site.overtaking(number):
        site.celery("call", "call", "shop.tasks.add_late_fee", "--args", f"[{number}]")
    eventually(lambda: re.search(r"retry: Retry in \w+: StaleToken", site.log("worker")))
    assert site.invoice(number) == (True, 7)


def test_the_nightly_task_goes_on_after_the_leading_beat_is_killed(site):
    paid = site.new_invoice(is_paid=True)
    before = site.new_invoice()
    leader = site.celery("leader", "beat", "--loglevel", "info")
    site.wait_for_log("leader", "beat has won")
    standby = site.celery("standby", "beat", "--loglevel", "debug")
    site.wait_for_log("standby", "is on standby")
    eventually(lambda: site.invoice(before) == (False, 500))
    with site.client() as hf:
        assert hf.election("celery-beat:shop").leader().owner.endswith(f":{leader.pid}")
    assert "Sending due task" not in site.log("standby")

    leader.kill()
    leader.wait()
    site.wait_for_log("standby", "add_late_fees sent. id->")
    task_id = re.search(r"add_late_fees sent\. id->(\S+)", site.log("standby"))[1]
    site.wait_for_log("worker", f"add_late_fees[{task_id}] succeeded")
    after = site.new_invoice()
    eventually(lambda: site.invoice(after) == (False, 500))
    assert site.invoice(before) == (False, 500)
    assert site.invoice(paid) == (True, 0)
    standby.kill()
