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
from tests.support.pages import ROOT, blocks
from tests.support.serving import Served

pytestmark = pytest.mark.live

FILES = {block.file: block.text for block in blocks(ROOT / "docs/integrations/flask.md") if block.file}


@pytest.fixture(params=["redis", pytest.param("zookeeper", marks=pytest.mark.slow)])
def shop(request, tmp_path, monkeypatch):
    url = request.getfixturevalue(f"{request.param}_url")
    monkeypatch.setenv("HOLDFAST_URL", url)
    monkeypatch.setenv("HOLDFAST_LIVENESS_DIR", str(tmp_path / "liveness"))
    (tmp_path / "gunicorn.conf.py").write_text(FILES["gunicorn.conf.py"])
    (tmp_path / "shop.py").write_text(FILES["shop.py"])
    server = Served(tmp_path, url, "", "gunicorn", "shop:app", "--bind", "127.0.0.1:PORT")
    with contextlib.closing(server), holdfast.connect(url) as hf:
        election = hf.election("report")
        eventually(lambda: election.leader() and election.candidates(), 90)
        yield server, hf


def order(server, key, item="tea"):
    """Send an order until the shop answers it for good."""
    url = f"http://127.0.0.1:{server.port}/orders/{item}"
    while True:
        with contextlib.suppress(httpx.TransportError):
            response = httpx.post(url, headers={"Idempotency-Key": key}, timeout=50)
            if response.status_code != 503:
                return response
        time.sleep(0.1)


def test_each_order_counts_once_through_a_crash_and_a_lost_record(shop, tmp_path):
    server, hf = shop
    keys = [f"order-{number}" for number in range(10)]
    with ThreadPoolExecutor(4) as pool:
        answers = pool.map(lambda key: order(server, key).json(), keys * 2)
        first = next(answers)
        os.kill(int(hf.election("report").leader().owner.rpartition(":")[2]), signal.SIGKILL)
        assert [first, *answers] == [{"sold": True}] * 20
    hf.once(("order", keys[0])).forget()
    assert order(server, keys[0]).json() == {"sold": True}
    assert [order(server, keys[0], "coffee").status_code, order(server, "").status_code] == [422, 422]

    with contextlib.closing(sqlite3.connect(tmp_path / "shop.db")) as db, db:
        assert dict(db.execute("SELECT item, units FROM stock")) == {"tea": 90, "coffee": 100}
        db.execute("UPDATE stock SET units = 0")
    assert order(server, "late").json() == {"sold": False}

    eventually(lambda: hf.cell("report").read().value == b"10", 90)
    server.close()
    assert hf.election("report").leader() is None
