"""The service of examples/fastapi_service.py, under uvicorn with two workers."""

from __future__ import annotations

import contextlib
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest
from fastapi import Depends

import holdfast
from holdfast.lab.servers import eventually
from tests.support.asgi import served
from tests.support.bursts import Post, burst, without_timeouts
from tests.support.pages import ROOT, blocks
from tests.support.serving import Served

pytestmark = pytest.mark.live

SERVICE = (ROOT / "examples/fastapi_service.py").read_text("utf-8")
PAGE = ROOT / "docs/integrations/fastapi.md"
THREADS = 40  # in FastAPI's pool


def test_the_page_shows_the_whole_service():
    assert blocks(PAGE)[0].text.strip() == SERVICE.split('"""')[2].strip()


def load(program):
    names = {}
    exec(compile(program, "fastapi_service.py", "exec", dont_inherit=True), names)
    return names


@pytest.fixture
def service(redis_url, monkeypatch, tmp_path):
    """The names of the page's code: the shop, and the synchronous handler."""
    monkeypatch.setenv("HOLDFAST_URL", redis_url)
    monkeypatch.chdir(tmp_path)
    return load(without_timeouts("\n".join(block.text for block in blocks(PAGE))))


def burst_at(app, posts, names):
    """Return the answers to ``posts``, all of which reach ``app`` while the locks ``names`` are taken."""
    arrivals = []

    async def counting(scope, receive, send):
        if scope["type"] == "http":
            arrivals.append(scope["path"])
        await app(scope, receive, send)

    with served(counting) as http, holdfast.connect() as hf:
        locks = [hf.lock(name) for name in names]
        return burst(http.base_url.port, posts, locks, lambda: len(arrivals) == len(posts))


def order(http, key, item="tea"):
    return http.post(f"/orders/{item}", headers={"Idempotency-Key": key})


def test_a_bad_or_reused_key_is_the_clients_error(service):
    with served(service["app"]) as http:
        assert order(http, b"\xff" * 200).json() == {"left": 99}
        for key in ("k" * 201, "k" * 5000, ""):
            assert order(http, key).status_code == 422
        assert http.post("/orders/tea").status_code == 422
        assert order(http, "a").json() == {"left": 98}
        assert order(http, "a", "coffee").status_code == 422
        assert order(http, "{item}").json() == {"left": 97}


def test_a_sale_that_was_not_recorded_is_not_repeated_and_stock_runs_out(service):
    service["STOCK"] = 1
    with served(service["app"]) as http, holdfast.connect() as hf:
        assert order(http, "a").json() == {"left": 0}
        hf.once("order:a").forget()
        assert order(http, "a").json() == {"left": 0}
        assert order(http, "b").status_code == 410


def test_orders_beyond_the_bound_are_refused_for_their_item_until_there_is_room(service):
    service["MAX_WAITERS"] = 2
    with served(service["app"]) as http, holdfast.connect() as hf, ThreadPoolExecutor(2) as pool:
        lock = hf.lock("stock:tea")
        with lock:
            waiting = [pool.submit(order, http, key) for key in "ab"]
            eventually(lambda: len(lock.waiters()) == 2)
            refused = order(http, "c")
            assert (refused.status_code, refused.headers["Retry-After"]) == (503, "1")
            assert order(http, "d", "coffee").json() == {"left": 99}
        assert {answer.result().json()["left"] for answer in waiting} == {98, 99}
        assert order(http, "c").json() == {"left": 97}


@pytest.mark.parametrize("busy_items", [1, 4, THREADS + 8])
def test_a_burst_does_not_starve_the_synchronous_handler(service, busy_items):
    rounds = 144 // busy_items  # over three times the threads
    posts = [Post(f"/stock/{item}/reserve") for item in range(busy_items)] * rounds
    answers = burst_at(service["app"], posts, [f"reserved:{item}" for item in range(busy_items)])
    for item in range(busy_items):
        assert sorted(answer.json() for answer in answers[item::busy_items]) == list(range(1, rounds + 1))


@pytest.mark.slow
def test_a_burst_does_starve_the_holder_of_a_synchronous_dependency(service):
    """The page warns of this form. It also shows that a burst finds a starved holder."""
    app = service["app"]
    with holdfast.connect() as blocking:

        def hold():
            with blocking.lock("starved", timeout_s=2):
                yield

        app.post("/starved", dependencies=[Depends(hold, scope="function")])(lambda: None)
        answers = burst_at(app, [Post("/starved")] * 3 * THREADS, ["starved"])
    assert {answer.status for answer in answers} != {200}


def test_a_price_is_looked_up_once_for_many_requests(service):
    look_up = service["look_up_price"]
    lookups = []

    async def counted(item) -> int:
        lookups.append(item)
        return await look_up(item)

    service["look_up_price"] = counted
    with served(service["app"]) as http, ThreadPoolExecutor(4) as pool:
        assert list(pool.map(lambda _: http.get("/prices/tea").json(), range(8))) == [{"cents": 300}] * 8
    assert lookups == ["tea"]


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["redis", "zookeeper"])
def test_each_order_counts_once_though_the_leading_worker_is_killed(request, engine, tmp_path, monkeypatch):
    url = request.getfixturevalue(f"{engine}_url")
    monkeypatch.setenv("HOLDFAST_URL", url)
    keys = [f"order-{number}" for number in range(60)]

    def until_answered(key):
        while True:
            with contextlib.suppress(httpx.TransportError):
                if "Retry-After" not in (response := order(http, key)).headers:
                    return response.raise_for_status().json()["left"]
            time.sleep(0.1)

    server = Served(tmp_path, url, SERVICE, "uvicorn", "served:app", "--port", "PORT", "--workers", "2")
    http = httpx.Client(base_url=f"http://127.0.0.1:{server.port}", timeout=50, headers={"Connection": "close"})
    with contextlib.closing(server), http, holdfast.connect(url) as hf, ThreadPoolExecutor(8) as pool:
        election = hf.election("report")
        eventually(lambda: election.leader() and election.candidates(), 90)
        answers = pool.map(until_answered, [key for key in keys for _ in range(2)])
        lefts = [next(answers) for _ in range(20)]
        os.kill(int(election.leader().owner.rpartition(":")[2]), signal.SIGKILL)
        lefts += answers
        assert lefts[::2] == lefts[1::2]
        assert sorted(lefts[::2]) == list(range(40, 100))
        eventually(lambda: http.get("/report").json() == {"sold": 60}, 90)
        assert http.get("/prices/coffee").json() == {"cents": 600}
        server.close()
        assert election.leader() is None
