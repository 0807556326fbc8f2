"""On a server that forbids a command, the doctor fails exactly if locks do, and a client says why at once."""

import asyncio
import contextlib
import json
import os
import re
import select
import shutil
import socket
import socketserver
import threading
import uuid
from collections.abc import Callable, Generator, Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

import holdfast
from holdfast import aio
from holdfast._commands.cli.doctor import command as doctor_command
from holdfast._transport.redis.protocol import ReplyParser, pack
from holdfast.contract import UnfitServer
from holdfast.doctor import judge
from holdfast.engines import engine_for
from holdfast.engines.common.facts import read_facts
from holdfast.engines.redis import trial
from holdfast.lab.servers import free_port
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Claim, Turnstile
from holdfast.store.data.requests import ProbeNode, RequestOrigin
from tests.store.node.test_scripts import RedisNode

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="the servers here are a Unix's")]

ENGINES = Path(holdfast.__file__).parent / "engines"


def called_in(*folders: str) -> set[str]:
    texts = [path.read_text() for folder in folders for path in (ENGINES / folder).rglob("*.lua")]
    return {name.lower() for text in texts for name in re.findall(r"call\('([A-Z]+)'", text)}


IN_SCRIPTS = {
    "redis": called_in("redis/lua/lock", "redis/lua/turnstile", "redis/lua/cell", "redis/lua/marker"),
    "quorum": called_in("quorum/lua"),
}
PLAIN = {"acl", "client", "config", "echo", "eval", "evalsha", "info", "ping", "scan", "subscribe", "unsubscribe"}
WAYS = ("acl", "renamed", "scripts")
QUICK = {"time", "info", "config", "hset", "publish", "scan", "evalsha"}


class AnyRedis(RedisServer):
    """A server that may lack PING, or its inline form."""

    def answers(self) -> bool:
        return bool(self.command("PING"))


class Twemproxy(AnyRedis):
    """twemproxy in front of the server whose port is the first argument."""

    def argv(self) -> list[str]:
        program = shutil.which("nutcracker") or shutil.which("nutcracker", path="/usr/sbin")
        if program is None:
            pytest.skip("nutcracker is not installed")
        pools = self.folder / "pools.yml"
        backend = f"127.0.0.1:{self.arguments[0]}:1"
        pools.write_text(f"locks:\n  listen: 127.0.0.1:{self.port}\n  redis: true\n  servers:\n   - {backend}\n")
        return [program, "-c", str(pools), "-a", "127.0.0.1", "-s", str(free_port())]


@contextlib.contextmanager
def serving(serve: Callable[[socket.socket], object]) -> Generator[int]:
    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with contextlib.suppress(OSError):
                serve(self.request)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, args=(0.01,), daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


def forbidding_to_scripts(command: str, port: int) -> contextlib.AbstractContextManager[int]:
    """Return a proxy that makes scripts call SAVE in place of ``command``, which Redis does not allow them."""
    shadow = (
        b"local real = redis; local function guarded(call) return function(name, ...) "
        b"if name == '%b' then return call('SAVE') end return call(name, ...) end end; "
        b"local redis = setmetatable({call = guarded(real.call), pcall = guarded(real.pcall)}, {__index = real}); "
    ) % command.upper().encode()

    def relay(client: socket.socket) -> None:
        parser = ReplyParser()
        with socket.create_connection(("127.0.0.1", port)) as backend:
            while data := (end := select.select([client, backend], [], [])[0][0]).recv(1 << 20):
                if end is backend:
                    client.sendall(data)
                    continue
                requests = parser.feed(data)
                for words in requests:
                    if words[0] == b"EVAL":
                        words[1] = shadow + words[1]
                backend.sendall(b"".join(pack(*words) for words in requests))

    return serving(relay)


type Forbid = Callable[[str, str, str], str]


@pytest.fixture
def forbid(tmp_path: Path) -> Iterator[Forbid]:
    """Starts the servers of an engine, which forbid a command in one of the `WAYS`, and returns their URL."""

    def start(way: str, command: str) -> str:
        folder = tmp_path / uuid.uuid4().hex
        folder.mkdir()
        renaming = ("--rename-command", command, "") if way == "renamed" else ()
        server = stack.enter_context(AnyRedis(folder, *renaming))
        if way == "acl":
            assert server.command("ACL", "SETUSER", "default", f"-{command}") == b"+OK\r\n"
        port = stack.enter_context(forbidding_to_scripts(command, server.port)) if way == "scripts" else server.port
        return f"127.0.0.1:{port}"

    def forbid(engine: str, way: str, command: str) -> str:
        if engine == "redis":
            return f"redis://{start(way, command)}"
        return "redis+quorum://" + ",".join(start(way, command) for _ in range(3))

    with contextlib.ExitStack() as stack:
        yield forbid


@pytest.fixture
def server(tmp_path: Path) -> Iterator[RedisServer]:
    with RedisServer(tmp_path) as started:
        yield started


def severities(url: str) -> dict[str, str]:
    return {one.check: one.severity for one in judge(read_facts(engine_for(url), timeout_s=30, measure_s=0))}


def failure_of_locks(url: str) -> holdfast.HoldfastError | None:
    """Acquire, wait for, renew, pass on and release each kind of lock. Return the first error."""
    engine = engine_for(url)
    turnstiles = [Turnstile("lock", "x", 1)]
    if engine.capabilities.weighted:
        turnstiles.append(Turnstile("semaphore", "x", 2))
    # A client would hide the failures of renewals and releases, which it repeats in the background.
    with contextlib.closing(engine.blocking_link()) as link:
        try:
            link.listen(lambda signal: None, lambda: None, 30)
            for turnstile in turnstiles:
                for count in (1, 1, 4):
                    claims = [Claim(uuid.uuid4().hex, 1, 60.0, link.inbox, "", b"") for _ in range(count)]
                    for claim in claims:
                        link.call(engine.enter(turnstile, claim, False), 30)
                    for claim in claims:
                        for request in engine.renew([(turnstile, claim)]):
                            link.call(request, 30)
                    for claim in claims:
                        link.call(engine.leave(turnstile, claim.id, False), 30)
        except holdfast.HoldfastError as error:
            return error
    return None


@pytest.mark.parametrize(
    ("kind", "way", "command"),
    [
        pytest.param(kind, way, command, marks=() if command in QUICK else pytest.mark.slow)
        for kind, called in IN_SCRIPTS.items()
        for way in WAYS
        for command in sorted((called - {"spublish"}) | ({"info"} if way == "scripts" else PLAIN))
    ],
)
def test_the_doctor_fails_exactly_if_locks_do(kind: str, way: str, command: str, forbid: Forbid) -> None:
    url = forbid(kind, way, command)
    found = severities(url)
    del found["persistence"]
    failure = failure_of_locks(url)
    assert ("unsafe" in found.values()) == (failure is not None), (found["rights"], failure)


@pytest.mark.parametrize(("kind", "needs"), [("redis", trial.OF_REDIS), ("quorum", trial.OF_QUORUM)])
def test_the_trial_has_the_commands_of_the_scripts(kind: str, needs: trial.CommandNeeds) -> None:
    # Scripts get by without the first three. HSETNX is for cells, and has no form that changes nothing.
    for command in IN_SCRIPTS[kind] - {"info", "mget", "spublish", "hsetnx"}:
        assert f"script:{command}" in needs.for_locks | needs.for_others
        assert f"note('{command}', redis.pcall('{command.upper()}'".encode() in trial.TRIAL.source


@pytest.mark.parametrize(
    ("rules", "severity"),
    [
        ("~* +@read +info +ping", "unknown"),
        ("+info +ping", "unknown"),
        ("+info +ping +get +eval", "unknown"),
        ("~other:* &* +@all -acl", "unknown"),
        ("~* &* +@all -acl -zadd", "unsafe"),
        ("~* &* +@all -acl -scan", "risky"),
    ],
)
def test_rights_are_tried_unless_the_user_is_for_monitoring(rules: str, severity: str, server: RedisServer) -> None:
    server.command("ACL", "SETUSER", "ann", "on", ">pw", *rules.split())
    assert severities(server.url.replace("//", "//ann:pw@"))["rights"] == severity


@pytest.mark.parametrize("setting", ["maxmemory", "min-replicas-to-write"])
def test_refused_writes_are_found_where_the_settings_are_hidden(setting: str, server: RedisServer) -> None:
    server.command("CONFIG", "SET", setting, "1")
    server.command("ACL", "SETUSER", "default", "-config", "-info")
    found = severities(server.url)
    assert (found["writes"], found["rights"]) == ("unsafe", "fine")
    assert failure_of_locks(server.url) is not None


@pytest.mark.slow
def test_a_cluster_is_tried_on_each_primary_and_one_node_alone_is_unsafe(cluster_url: str) -> None:
    nodes = read_facts(engine_for(cluster_url), timeout_s=30, measure_s=0).nodes
    primaries = [node for node in nodes if "follows" not in node.says]
    assert {node.says["refused_for_locks"] for node in primaries} == {""}
    one_node = f"redis://{primaries[0].where}"
    assert severities(one_node)["cluster"] == "unsafe"
    assert failure_of_locks(one_node) is not None


def real_lock(url: str) -> tuple[str, int]:
    """Return the severity of the check ``lock``, and the exit code."""
    done = CliRunner().invoke(doctor_command, [url, "--try-lock", "--json", "--for", "10ms"], catch_exceptions=False)
    (finding,) = [one for one in json.loads(done.stdout)["findings"] if one["check"] == "lock"]
    return finding["severity"], done.exit_code


@pytest.mark.parametrize("engine", ["redis", "sqlite", "quorum", "zookeeper", "etcd", "postgres", "mysql"])
def test_a_real_lock_is_tried_on_request(engine: str, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue(f"{engine}_url")
    assert real_lock(url)[0] == "fine"
    with holdfast.connect(url) as client, client.lock("holdfast doctor", timeout_s=30):
        assert real_lock(url)[0] == "note"


@pytest.mark.parametrize("command", ["@write", "subscribe"])
def test_a_real_lock_that_fails_is_unsafe(command: str, forbid: Forbid) -> None:
    assert real_lock(forbid("redis", "acl", command)) == ("unsafe", 78)


def assert_refused_without_retries(url: str, reason: str) -> None:
    async def acquire() -> None:
        async with aio.connect(url) as client:
            await client.lock("x").acquire()

    # After retries, the error would be a plain `Unavailable`.
    with pytest.raises(holdfast.Unavailable, match=reason) as blocking, holdfast.connect(url) as client:
        client.lock("x").acquire()
    with pytest.raises(holdfast.Unavailable, match=reason) as on_loop:
        asyncio.run(acquire())
    assert blocking.type is on_loop.type is UnfitServer


@pytest.mark.parametrize("kind", IN_SCRIPTS)
@pytest.mark.parametrize("way", ["renamed", "scripts"])
def test_the_first_call_says_that_scripts_need_time(kind: str, way: str, forbid: Forbid) -> None:
    assert_refused_without_retries(forbid(kind, way, "time"), "TIME")


def test_the_first_call_names_twemproxy(server: RedisServer, tmp_path_factory: pytest.TempPathFactory) -> None:
    with Twemproxy(tmp_path_factory.mktemp("twemproxy"), str(server.port)) as proxy:
        assert_refused_without_retries(proxy.url, "twemproxy")
        for _ in range(50):  # a race decides whether the handshake sees an end or a reset
            with pytest.raises(holdfast.Unavailable, match="twemproxy"):
                severities(proxy.url)


def test_a_balancer_without_a_server_is_an_outage() -> None:
    with (
        serving(lambda client: client.recv(1024)) as port,
        holdfast.connect(f"redis://127.0.0.1:{port}", patience_s=0.3) as client,
        pytest.raises(holdfast.Unavailable, match="the client tried"),
    ):
        client.lock("x").acquire()


def test_the_probe_of_a_store_needs_no_info_in_scripts(server: RedisServer) -> None:
    server.command("CONFIG", "SET", "maxmemory", "100mb")
    server.command("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
    with (
        forbidding_to_scripts("info", server.port) as port,
        contextlib.closing(RedisNode(f"redis://127.0.0.1:{port}")) as node,
    ):
        node.run = "synced"
        reply = node.do(ProbeNode(RequestOrigin("mine", 1)))
    assert reply.evicts == "allkeys-lru"
    assert reply.up_ms is not None
    assert f"run_id:{reply.process}\r\n".encode() in server.command("INFO", "server")
