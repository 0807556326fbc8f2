"""The service of examples/fastapi_service.py, under uvicorn with two workers."""

import contextlib
import json
import os
import signal
import time
from concurrent.futures import ThreadPoolExecutor, as_completed

import httpx
import pytest
from fastapi import Depends

import holdfast
from holdfast.lab.servers import eventually
from tests.support.asgi import served
from tests.support.bursts import PATIENCE_S, Post, burst, without_timeouts
from tests.support.pages import ROOT, blocks
from tests.support.serving import Served

pytestmark = pytest.mark.live

SERVICE = (ROOT / "examples/fastapi_service.py").read_text("utf-8")
PAGE = ROOT / "docs/integrations/fastapi.md"
THREADS = 40  # in FastAPI's pool


def test_the_page_shows_the_whole_service():
    assert blocks(PAGE)[0].text.strip() == SERVICE.split('"""', 2)[2].strip()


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


def test_a_bad_key_is_the_clients_error(service):
    with served(service["app"]) as http:
        for key in ("k" * 201, "k" * 5000, "", "a\tb", b"\xff"):
            assert order(http, key).status_code == 422
        assert http.post("/orders/tea").status_code == 422
        assert order(http, "k" * 200).json() == {"left": 99}


@pytest.mark.parametrize("engine", ["redis", pytest.param("zookeeper", marks=pytest.mark.slow)])
def test_every_key_that_the_shop_accepts_can_be_stored(request, engine, service, monkeypatch):
    monkeypatch.setenv("HOLDFAST_URL", request.getfixturevalue(f"{engine}_url"))
    keys = ["".join(map(chr, range(ord("!"), ord("~") + 1))), "%" * 200, "{item}", "/", ".", ".."]
    with served(service["app"]) as http:
        for _ in range(2):
            assert [order(http, key).json()["left"] for key in keys] == [99, 98, 97, 96, 95, 94]


def test_a_repeated_order_gets_its_first_answer_even_after_the_stock_has_run_out(service):
    service["STOCK"] = 1
    with served(service["app"]) as http:
        assert order(http, "a").json() == {"left": 0}
        assert order(http, "b").status_code == 410
        assert order(http, "a").json() == {"left": 0}
        assert order(http, "b", "coffee").json() == {"left": 0}


def test_a_burst_with_duplicates_sells_out_exactly_in_a_few_batches(service):
    sell = service["sell"]
    batches = []

    async def recorded(lease, keys, *arguments):
        batches.append(keys)
        return await sell(lease, keys, *arguments)

    service["sell"] = recorded
    posts = [Post("/orders/tea", {"Idempotency-Key": f"order-{number}"}) for number in range(120) for _ in range(2)]
    answers = burst_at(service["app"], posts, ["stock:tea"])
    assert answers[::2] == answers[1::2]
    assert sorted(answer.json()["left"] for answer in answers[::2] if answer.status != 410) == list(range(100))
    assert any(len(set(keys)) < len(keys) for keys in batches)


def test_orders_beyond_the_bound_are_refused_for_their_item_until_there_is_room(service):
    service["MAX_WAITERS"] = 2
    with served(service["app"]) as http, holdfast.connect() as hf, ThreadPoolExecutor(3) as pool:
        with hf.lock("stock:tea"):
            keys = {pool.submit(order, http, key): key for key in "abc"}
            refused = next(as_completed(keys))
            assert refused.result().status_code == 503
            assert int(refused.result().headers["Retry-After"]) >= 1
            assert order(http, "d", "coffee").json() == {"left": 99}
        assert {answer.result().json()["left"] for answer in keys.keys() - {refused}} == {98, 99}
        assert order(http, keys[refused]).json() == {"left": 97}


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


# The worker that sells the 50th unit is killed at the worst moment: it has written its batch, and answered nobody.
KILL_AFTER_A_WRITE = """
import json, os, pathlib, signal

sell_and_survive = sell

async def sell(lease, keys, *arguments):
    outcomes = await sell_and_survive(lease, keys, *arguments)
    unanswered = pathlib.Path("unanswered.json")
    if 50 in outcomes and not unanswered.exists():
        unanswered.write_text(json.dumps({key: left for key, left in zip(keys, outcomes) if isinstance(left, int)}))
        os.kill(os.getpid(), signal.SIGKILL)
    return outcomes
"""


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["redis", "zookeeper"])
def test_the_shop_sells_out_exactly_with_duplicate_orders_and_killed_workers(request, engine, tmp_path, monkeypatch):
    url = request.getfixturevalue(f"{engine}_url")
    keys = [f"order-{number}" for number in range(150)]

    def until_answered(key):
        """Return the stock that the order has left, or None if the item is sold out."""
        deadline = time.monotonic() + PATIENCE_S
        while time.monotonic() < deadline:
            with contextlib.suppress(httpx.TransportError):
                response = order(http, key)
                if response.status_code == 410:
                    return None
                if "Retry-After" not in response.headers:
                    return response.raise_for_status().json()["left"]
            time.sleep(0.1)
        raise AssertionError(f"the order {key} got no answer")

    with holdfast.connect(url) as hf:
        monkeypatch.setenv("HOLDFAST_URL", url)
        monkeypatch.setenv("HOLDFAST_LIVENESS_DIR", str(tmp_path / "liveness"))  # spares the wait for dead leases
        command = ("uvicorn", "served:app", "--port", "PORT", "--workers", "2")
        server = Served(tmp_path, url, SERVICE + KILL_AFTER_A_WRITE, *command)
        http = httpx.Client(base_url=f"http://127.0.0.1:{server.port}", timeout=50, headers={"Connection": "close"})
        with contextlib.closing(server), http, ThreadPoolExecutor(24) as pool:
            election = hf.election("report")
            eventually(lambda: election.leader() and election.candidates(), PATIENCE_S)
            leader_pid = int(election.leader().owner.rpartition(":")[2])
            twice = [key for key in keys for _ in range(2)]
            # The first 40 orders cannot reach the 50th unit, so the leader is still alive when it is killed.
            first_answers = pool.map(until_answered, twice[:80])
            lefts = [next(first_answers) for _ in range(20)]
            os.kill(leader_pid, signal.SIGKILL)
            later_answers = pool.map(until_answered, twice[80:])
            lefts += [*first_answers, *later_answers]

            assert lefts[::2] == lefts[1::2]
            sales = {key: left for key, left in zip(keys, lefts[::2], strict=True) if left is not None}
            assert sorted(sales.values()) == list(range(100))
            assert json.loads((tmp_path / "unanswered.json").read_text()).items() <= sales.items()
            stock = hf.cell("stock:tea").read()
            assert stock.value == b"0"
            assert {key: int(left) for key, left in stock.entries.items()} == sales

            eventually(lambda: http.get("/report").json() == {"sold": 100}, PATIENCE_S)
            assert http.get("/prices/coffee").json() == {"cents": 600}
            server.close()
            assert election.leader() is None
