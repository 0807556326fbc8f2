"""The complete service on the page about Flask, under gunicorn with the page's configuration."""

import contextlib
import os
import signal
import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

import holdfast
from holdfast.lab.servers import eventually
from tests.support.bursts import Post, burst, without_timeouts
from tests.support.pages import ROOT, blocks
from tests.support.serving import Served

pytestmark = pytest.mark.live

BLOCKS = blocks(ROOT / "docs/integrations/flask.md")
FILES = {block.file: block.text for block in BLOCKS if block.file}
PATIENCE_S = 90


@pytest.fixture(params=["redis", pytest.param("zookeeper", marks=pytest.mark.slow)])
def shop(request, tmp_path, monkeypatch):
    url = request.getfixturevalue(f"{request.param}_url")
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    # The test's own client has no liveness folder, so it cannot clean up for a worker.
    with holdfast.connect(url) as hf:
        monkeypatch.setenv("HOLDFAST_URL", url)
        monkeypatch.setenv("HOLDFAST_LIVENESS_DIR", str(tmp_path / "liveness"))
        server = Served(tmp_path, url, "", "gunicorn", "shop:app", "--bind", "127.0.0.1:PORT")
        with contextlib.closing(server):
            election = hf.election("report")
            eventually(lambda: election.leader() and election.candidates(), PATIENCE_S)
            yield server, hf


def order(server, key, item="tea"):
    """Send an order until the shop gives a final answer."""
    url = f"http://127.0.0.1:{server.port}/orders/{item}"
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        with contextlib.suppress(httpx.TransportError):
            response = httpx.post(url, headers={"Idempotency-Key": key}, timeout=PATIENCE_S)
            if response.status_code != 503:
                return response
        time.sleep(0.1)
    raise AssertionError(f"the order {key} got no answer")


def test_each_order_counts_once_through_a_crash_and_a_lost_record(shop, tmp_path):
    server, hf = shop
    keys = [f"order-{number}" for number in range(5)]
    with contextlib.closing(sqlite3.connect(tmp_path / "shop.db")) as db, ThreadPoolExecutor(3) as pool:
        db.execute("BEGIN IMMEDIATE")  # this keeps the first holder of the lock inside its block
        answers = pool.map(lambda key: order(server, key).json(), keys * 2)
        holders = []
        eventually(lambda: holders.extend(hf.lock("stock:tea").holders()) or holders, PATIENCE_S)
        os.kill(int(holders[0].owner.rpartition(":")[2]), signal.SIGKILL)
        db.rollback()
        assert list(answers) == [{"sold": True}] * 10

        hf.once(("order", keys[0])).forget()
        assert order(server, keys[0]).json() == {"sold": True}
        assert order(server, keys[0], "coffee").status_code == 422
        assert order(server, "").status_code == 422
        assert dict(db.execute("SELECT item, units FROM stock")) == {"tea": 95, "coffee": 100}

        db.execute("UPDATE stock SET units = 0")
        db.commit()
        assert order(server, "late").json() == {"sold": False}
    eventually(lambda: hf.cell("report").read().value == b"5", PATIENCE_S)


def test_a_burst_of_six_times_the_threads_does_not_starve_the_shop(redis_url, tmp_path, monkeypatch):
    monkeypatch.setenv("HOLDFAST_URL", redis_url)
    (tmp_path / "gunicorn.conf.py").write_text(FILES["gunicorn.conf.py"])
    (tmp_path / "shop.py").write_text(without_timeouts(FILES["shop.py"]).replace('.db")', '.db", timeout=3600)'))
    items = ("tea", "coffee")
    orders = [Post(f"/orders/{item}", {"Idempotency-Key": f"{item}-{n}"}) for n in range(12) for item in items]
    posts = [post for post in orders for _ in range(2)]
    server = Served(tmp_path, redis_url, "", "gunicorn", "shop:app", "--bind", "127.0.0.1:PORT")
    with contextlib.closing(server), holdfast.connect() as hf:
        eventually(hf.election("report").candidates, PATIENCE_S)
        answers = burst(server.port, posts, [hf.lock(f"stock:{item}") for item in items])
    assert [answer.json() for answer in answers] == [{"sold": True}] * 48
    with contextlib.closing(sqlite3.connect(tmp_path / "shop.db")) as db:
        assert dict(db.execute("SELECT item, units FROM stock")) == {"tea": 88, "coffee": 88}


def test_a_burst_of_six_times_the_threads_does_not_starve_a_decorated_view(redis_url, tmp_path, monkeypatch):
    monkeypatch.setenv("HOLDFAST_URL", redis_url)
    command = ("gunicorn", "served:app", "--threads", "4", "--bind", "127.0.0.1:PORT")
    server = Served(tmp_path, redis_url, without_timeouts(BLOCKS[0].text), *command)
    posts = [Post(f"/invoices/{number}/charge") for number in range(3)] * 8
    with contextlib.closing(server), holdfast.connect() as hf:
        answers = burst(server.port, posts, [hf.lock(f"invoice:{number}") for number in range(3)])
    assert answers == [(200, b"charged")] * 24


def test_the_workers_resign_when_gunicorn_stops(shop):
    server, hf = shop
    server.close()
    assert server.master.returncode == 0
    assert hf.election("report").leader() is None
