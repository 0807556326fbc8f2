"""The manual's examples that name no engine run on a Redis and on a ZooKeeper with stock settings.

An example that only defines a handler proves little by running, so those of the frameworks also get a request.
"""

import os
import re
import shutil
import subprocess
import sys

import pytest

import holdfast
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from tests.support import ROOT
from tests.support.page_runs import PATIENCE_S, run_page
from tests.support.pages import blocks

DOCS = ROOT / "docs"
INTEGRATIONS = DOCS / "integrations"
PAGES = [ROOT / "README.md", *sorted(DOCS.glob("*.md")), *sorted(INTEGRATIONS.glob("*.md"))]
GUIDES = [page for page in PAGES if any(block.wanted and block.kind in ("python", "sh") for block in blocks(page))]

STOCK = (
    "tickTime=2000\nminSessionTimeout=4000\nmaxSessionTimeout=40000\nmaxClientCnxns=60\n4lw.commands.whitelist=srvr\n"
)

pytestmark = pytest.mark.timeout(3 * PATIENCE_S)


@pytest.fixture(scope="module")
def stock_zookeeper(tmp_path_factory):
    with ZooKeeperServer(tmp_path_factory.mktemp("zookeeper"), STOCK) as server:
        yield server


@pytest.fixture(params=["redis", "zookeeper"])
def stock_url(request, tmp_path_factory):
    if request.param == "redis":
        with RedisServer(tmp_path_factory.mktemp("redis"), "--save", "3600 1 300 100 60 10000") as server:
            yield server.url
    else:
        yield request.getfixturevalue("stock_zookeeper").new_url()


@pytest.fixture
def python(stock_url, tmp_path):
    """Return a function that runs Python on the stock server, and returns what it printed."""

    def run(*arguments):
        environment = {**os.environ, "HOLDFAST_URL": stock_url}
        command = [sys.executable, *arguments]
        return subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=PATIENCE_S)

    return run


def examples(page, words):
    """Return the Python blocks of an integration's page that match the regular expression ``words``."""
    found = [block.text for block in blocks(INTEGRATIONS / page) if block.kind == "python"]
    return "\n".join(text for text in found if re.search(words, text))


def test_the_zookeeper_has_the_stock_limit_for_sessions(stock_zookeeper):
    with holdfast.connect(stock_zookeeper.new_url()) as hf, pytest.raises(holdfast.Misuse, match="maxSessionTimeout"):
        hf.lock("x", ttl_s=30).acquire()


@pytest.mark.parametrize("page", GUIDES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_examples_of_a_page_run(page, stock_url, tmp_path):
    if page.name == "monitoring.md" and stock_url.startswith("redis:"):
        # The doctor's exit code is its verdict, and a stock Redis loses locks in a crash.
        with pytest.raises(AssertionError, match=r"(?s)UNSAFE +persistence.*\b1 unsafe"):
            run_page(page, stock_url, tmp_path)
    else:
        run_page(page, stock_url, tmp_path)


FASTAPI_REQUESTS = """
from fastapi.testclient import TestClient

with TestClient(app) as http:
    for path in ("/orders/tea", "/stock/7/reserve"):
        print(*(http.post(path, headers={"Idempotency-Key": "a"}).text for _ in range(2)))
    print(http.get("/prices/tea").text)
"""


def test_the_handlers_for_fastapi_answer(python):
    program = examples("fastapi.md", r"""@app.post\("[^<]*"\)""") + FASTAPI_REQUESTS
    assert python("-c", program).splitlines() == ['{"left":99} {"left":99}', "1 2", '{"cents":300}']


def test_the_handler_for_flask_answers(python):
    program = examples("flask.md", "def charge") + "print(app.test_client().post('/invoices/7/charge').text)"
    assert python("-c", program) == "charged\n"


DJANGO_SETTINGS = """
from shop.settings import *

del HOLDFAST["URL"]
DATABASES["default"].update(ENGINE="django.db.backends.sqlite3", NAME="db.sqlite3", OPTIONS={})
"""

DJANGO_REQUESTS = """
from django.test import Client
from shop.models import Invoice
from shop.tasks import add_late_fee

add_late_fee(Invoice.objects.create(pk=42).pk)
print(Client(HTTP_HOST="localhost").post("/invoices/42/pay").content.decode())
"""


def test_the_project_for_django_migrates_and_answers(python, tmp_path):
    shutil.copytree(ROOT / "examples/django_shop/shop", tmp_path / "shop")
    (tmp_path / "settings.py").write_text(DJANGO_SETTINGS + examples("django.md", "^# settings.py"))
    python("-m", "django", "migrate", "--settings", "settings")
    answer = python("-m", "django", "shell", "--settings", "settings", "-v", "0", "-c", DJANGO_REQUESTS)
    assert answer == '{"fee_cents": 500}\n'


MIGRATION = """
import holdfast

revision = "first"
down_revision = None


def upgrade():
    with holdfast.connect() as hf:
        print("locked:", hf.lock("migrations").try_acquire() is None)
"""


def test_alembic_migrates_under_the_lock(python, tmp_path):
    python("-m", "alembic", "init", "migrations")
    settings = tmp_path / "alembic.ini"
    settings.write_text(re.sub("sqlalchemy.url = .*", "sqlalchemy.url = sqlite:///shop.db", settings.read_text()))
    script = tmp_path / "migrations" / "env.py"
    beginning, _ = script.read_text().split("if context.is_offline_mode():")
    script.write_text(beginning + examples("sqlalchemy.md", "is_offline_mode"))
    (tmp_path / "migrations" / "versions" / "first.py").write_text(MIGRATION)
    assert python("-m", "alembic", "upgrade", "head") == "locked: True\n"


@pytest.mark.slow
@pytest.mark.parametrize("script", ["rate_limiter", "leader_only_scheduler", "cache_filled_once"])
def test_an_example_script_keeps_its_promise_on_zookeeper(script, stock_zookeeper):
    command = [sys.executable, ROOT / "examples" / f"{script}.py", "--engine", stock_zookeeper.new_url()]
    subprocess.run(command, check=True, timeout=PATIENCE_S)
