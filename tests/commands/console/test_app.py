"""The console's server: access, refused requests, and how often it sends requests to the engine."""

import asyncio
import contextlib
import socket
import threading
import time
from collections.abc import Callable, Iterator
from typing import Any

import httpx
import pytest

import holdfast
from holdfast._commands.console import collector, updates
from holdfast._commands.console.app import ConsoleSettings
from holdfast._commands.console.collector import StatusCollector
from holdfast._commands.console.pacing import SHARE
from holdfast._commands.console.serve import TOKEN, ConsoleServer, listen
from holdfast._commands.core_access import claim_state_of
from holdfast._runtime.threads import drive
from holdfast.errors import Misuse
from holdfast.lab.servers import eventually
from holdfast.testing.threads import FakeClient

SECRET = "0123456789abcdef"
SEE = {"page": "x", "addresses": []}
HERE = {"origin": "http://localhost"}
KNOWN = {**HERE, "authorization": f"Bearer {SECRET}"}

type Open = Callable[..., httpx.Client]


@pytest.fixture
def client() -> Iterator[holdfast.sync.Client]:
    with holdfast.connect("memory://") as client:
        yield client


@pytest.fixture
def ask(client: holdfast.sync.Client) -> Iterator[Open]:
    """Return a function that starts a console with some settings, and returns a client for it."""
    with contextlib.ExitStack() as stack:

        def made(**settings: Any) -> httpx.Client:
            opened = socket.create_server(("127.0.0.1", 0))
            server = ConsoleServer(client, ConsoleSettings(engine="memory://", token=SECRET, **settings))
            thread = threading.Thread(target=server.run, args=([opened],))
            thread.start()
            stack.callback(thread.join)
            stack.callback(setattr, server, "should_exit", True)
            where = f"http://127.0.0.1:{opened.getsockname()[1]}"
            return stack.enter_context(httpx.Client(base_url=where, headers={"host": "localhost"}, timeout=30))

        yield made


def test_a_name_that_was_pointed_at_us_is_refused(ask: Open) -> None:
    console = ask(names=["console.example.org"])
    for host in ("localhost", "127.0.0.1:8642", "[::1]:8642", "console.example.org"):
        assert console.get("/", headers={"host": host}).status_code == 200
    for host in ("evil.example.org", "localhost.evil.example.org", "", "["):
        assert console.get("/", headers={"host": host}).status_code == 403


def test_another_sites_page_can_neither_read_nor_write(ask: Open) -> None:
    console = ask(changes=True)
    claim = {"kind": "lock", "name": "a", "token": 1, "id": "x", "admitted": True}
    for origin in ("http://evil.example.org", "null", "http://localhost:1", "http://[", ""):
        assert console.get("/", headers={"origin": origin}).status_code == 403
        assert console.post("/evict", json=claim, headers={**KNOWN, "origin": origin}).status_code == 403
    assert console.post("/view", json=SEE).status_code == 403  # no browser leaves it out
    assert console.post("/view", json=SEE, headers=KNOWN).status_code == 204


def test_a_browser_may_run_and_ask_for_nothing_but_what_is_here(ask: Open) -> None:
    policy = ask().get("/").headers["content-security-policy"]
    assert "default-src 'none'; script-src 'self';" in policy
    assert "require-trusted-types-for 'script'; trusted-types 'none'" in policy
    assert "http" not in policy


def test_nothing_is_shown_without_the_token(ask: Open) -> None:
    console = ask()
    assert console.get("/events").status_code == 401
    assert console.get("/events", headers={"authorization": "Bearer wrong"}).status_code == 401
    assert console.post("/view", json=SEE, headers=HERE).status_code == 401
    assert console.post("/view", json=SEE, headers=KNOWN).status_code == 204


def test_a_console_that_only_looks_changes_nothing_even_with_the_token(ask: Open, client: holdfast.sync.Client) -> None:
    with client.lock("a") as lease:
        wanted = {
            "kind": "lock",
            "name": "a",
            "token": lease.token,
            "id": claim_state_of(lease).claim.id,
            "admitted": True,
        }
        refused = ask().post("/evict", json=wanted, headers=KNOWN)
        assert (refused.status_code, "--changes" in refused.json()["error"]) == (403, True)
        lease.ensure_held()


def test_a_change_needs_the_token_and_names_one_claim(ask: Open, client: holdfast.sync.Client) -> None:
    console = ask(changes=True)
    lease = client.lock("a").acquire()
    wanted = {"kind": "lock", "name": "a", "token": lease.token, "id": claim_state_of(lease).claim.id, "admitted": True}
    assert console.post("/evict", json=wanted, headers=HERE).status_code == 401
    assert console.post("/evict", json={**wanted, "token": 1}, headers=KNOWN).status_code == 409
    assert console.post("/evict", json={**wanted, "id": "another"}, headers=KNOWN).status_code == 409
    lease.ensure_held()
    assert console.post("/evict", json=wanted, headers=KNOWN).status_code == 202
    with console.stream("GET", "/events", headers=KNOWN) as events:
        outcome = next(line for line in events.iter_lines() if '"state": "done"' in line)
    assert f"evicted {client.session.owner} from lock:a" in outcome
    with pytest.raises(holdfast.LeaseLost):
        lease.release()


def test_the_owner_of_a_record_of_once_is_named_without_digests(ask: Open, client: holdfast.sync.Client) -> None:
    client.once("order", same_arguments=True).call(lambda order: None, {"item": 1})
    console = ask()
    with console.stream("GET", "/events", headers=KNOWN) as events:
        listed = next(line for line in events.iter_lines() if "done:order" in line and '"owner"' in line)
    assert client.session.owner in listed
    assert "fields#" not in listed


def test_the_stream_leaves_out_the_results_of_once(ask: Open, client: holdfast.sync.Client) -> None:
    client.once("order").call(lambda: "card 4242")
    console = ask()
    with console.stream("GET", "/events", headers=KNOWN) as events:
        listed = next(line for line in events.iter_lines() if "done:order" in line and '"owner"' in line)
    assert "card 4242" not in listed


def test_what_is_no_question_is_refused_in_words(ask: Open) -> None:
    console = ask()
    for body in ("", "[]", "null", '{"page": 1, "addresses": []}', "[" * 100_000, "x" * 200_000, "9" * 10_000):
        answer = console.post("/view", content=body, headers=KNOWN)
        assert answer.status_code in (400, 413)
        assert answer.json()["error"]


def test_the_console_listens_beyond_loopback_with_a_token_only(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(TOKEN, raising=False)
    wheres = {
        "0.0.0.0:0": "0.0.0.0",
        "[::]:0": "::",
        "::": "::",
        "192.0.2.1": "192.0.2.1",
        "example.org:80": "example.org",
    }
    for where, host in wheres.items():
        with pytest.raises(Misuse, match=f"^{host} can be .* the console needs an access token: set {TOKEN}"):
            listen(where, ConsoleSettings(engine=""))
    monkeypatch.setenv(TOKEN, "short")
    with pytest.raises(Misuse, match="needs at least 16"):
        listen("0.0.0.0:0", ConsoleSettings(engine=""))
    monkeypatch.setenv(TOKEN, SECRET)
    opened = listen("0.0.0.0:0", ConsoleSettings(engine=""))
    opened.socket.close()
    assert opened.settings.token == SECRET


def test_a_newline_after_the_token_does_not_count(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv(TOKEN, f"{SECRET}\n")
    opened = listen("127.0.0.1:0", ConsoleSettings(engine=""))
    opened.socket.close()
    assert opened.settings.token == SECRET


@pytest.mark.parametrize("variable", ["", " \n"])
def test_the_address_has_a_new_random_token(monkeypatch: pytest.MonkeyPatch, variable: str) -> None:
    monkeypatch.setenv(TOKEN, variable)
    tokens = set()
    for where in (":0", "localhost:0", "127.0.0.1:0"):
        opened = listen(where, ConsoleSettings(engine=""))
        with opened.socket:
            assert opened.url == f"http://127.0.0.1:{opened.socket.getsockname()[1]}/#token={opened.settings.token}"
        assert opened.settings.token not in repr(opened)
        tokens.add(opened.settings.token)
    assert [len(token) for token in tokens] == [32, 32, 32]


def test_a_port_must_be_a_number() -> None:
    with pytest.raises(Misuse, match="HOST:PORT"):
        listen("localhost:http", ConsoleSettings(engine=""))


def test_half_a_surrogate_pair_is_a_bad_request(ask: Open) -> None:
    console = ask(changes=True)
    bodies = {
        "/view": r'{"page": "x", "addresses": ["lock:\ud800"]}',
        "/evict": r'{"kind": "lock", "name": "\ud800", "token": 1, "id": "x", "admitted": true}',
        "/drain": r'{"store": "\ud800", "node": "a", "epoch": 0}',
    }
    for path, body in bodies.items():
        answer = console.post(path, content=body, headers=KNOWN)
        assert (answer.status_code, "JSON" in answer.json()["error"]) == (400, True)


def test_after_the_first_look_the_engine_is_busy_for_a_hundredth_of_the_time(
    hf: FakeClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    leases = [hf.lock(f"l{number}", ttl_s=100_000).acquire() for number in range(300)]
    runtime, asked_s = hf.session.runtime, [0.0]
    call, call_many = runtime.call, runtime.call_many

    def takes(seconds: float) -> None:
        asked_s[0] += seconds
        hf.clock.advance(seconds)

    async def slow_call(request: Any, timeout_s: float) -> Any:
        takes(0.0001 * (300 if request.op == "list" else 1))
        return await call(request, timeout_s)

    async def slow_calls(requests: Any, timeout_s: float) -> Any:
        takes(0.0001 * len(requests))
        return await call_many(requests, timeout_s)

    monkeypatch.setattr(runtime, "call", slow_call)
    monkeypatch.setattr(runtime, "call_many", slow_calls)
    told: list[dict[str, Any]] = []
    reader = StatusCollector(hf.session, lambda kind, data: told.append(data) if kind == "locks" else None)

    def look_for(seconds: float) -> float:
        """What share of that time it asked."""
        began, asked_s[0] = hf.clock.now(), 0.0
        while hf.clock.now() < began + seconds:
            drive(reader.round())
            drive(reader.wait())
        return asked_s[0] / (hf.clock.now() - began)

    look_for(5)
    assert {one["name"] for data in told for one in data["locks"] if one["at"]} == {f"l{n}" for n in range(300)}
    reader.in_view = [f"lock:l{number}" for number in range(30)]
    told.clear()
    assert SHARE / 2 < look_for(60) < SHARE * 1.1
    seen = [one["name"] for data in told for one in data["locks"]]
    assert seen.count("l7") > 50  # in view: every second
    assert seen.count("l299") > 2
    del leases


def test_nobody_asks_the_engine_while_no_page_is_open(
    client: holdfast.sync.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(updates, "LINGER_S", 0.05)
    monkeypatch.setattr(collector, "EVERY_S", 0.01)
    rounds: list[float] = []

    class Counted(StatusCollector):
        async def round(self) -> None:
            rounds.append(time.monotonic())
            await super().round()

    monkeypatch.setattr(updates, "StatusCollector", Counted)

    async def visit(hub: updates.UpdateHub) -> None:
        """Look at the page until it was told something new."""
        page = hub.follow("a page")
        async for part in page:
            if part.startswith("event: times"):
                break
        await page.aclose()

    async def two_visits() -> None:
        hub = updates.UpdateHub(client)
        hub.start()
        await visit(hub)
        await asyncio.to_thread(eventually, lambda: time.monotonic() - rounds[-1] > 0.3)
        before = len(rounds)
        await visit(hub)
        assert len(rounds) > before
        hub.close()

    asyncio.run(two_visits())
