"""What a user reads when the server is down, or when its name is mistyped."""

import asyncio
import json
import socket
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from holdfast import OutcomeUnknown, ShardedStore, Unavailable, aio
from holdfast.routing import outcomes
from tests.support.apis import Api, go, held
from tests.support.name_server import NameServer

MOST_FRAMES = 15
"""The traceback of redis-py's lock has more."""

URLS = [
    "redis://{0}",
    "redis+sentinel://{0}/service",
    "redis+cluster://{0}",
    "redis+quorum://{0},{1},{2}",
    "postgresql://user@{0}/database",
    "etcd://{0}",
    "zookeeper://{0}",
    "mysql://user@{0}/database",
    "mongodb://{0}/database",
    "consul://{0}",
    "dynamodb://us-east-1/table?endpoint=http://{0}",
    "s3://bucket/folder?endpoint=http://{0}",
    "kubernetes://test/default",
]
# boto3 takes seconds to make a client.
each_engine = pytest.mark.parametrize(
    "url",
    [
        pytest.param(url, id=url.partition(":")[0], marks=[pytest.mark.slow] if "endpoint" in url else [])
        for url in URLS
    ],
)

type Fail = Callable[[str, str], Unavailable]


def kubeconfig(address: str) -> str:
    return json.dumps(
        {
            "clusters": [{"name": "test", "cluster": {"server": f"http://{address}"}}],
            "users": [{"name": "test", "user": {}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test"}}],
        }
    )


@pytest.fixture
def fail(api: Api, monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[Fail]:
    """Return a function that gives the error of a lock at a URL and host, on ports where nobody listens."""
    monkeypatch.setenv("AWS_ACCESS_KEY_ID", "test")
    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "test")
    monkeypatch.setenv("AWS_EC2_METADATA_DISABLED", "true")
    monkeypatch.setenv("no_proxy", "*")
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    errors: list[Unavailable] = []

    async def lock(url: str) -> None:
        async with held(api.connect(url, patience_s=0.05)) as hf:
            with pytest.raises(Unavailable) as raised:
                await go(hf.lock("job").acquire())
            errors.append(raised.value)

    def error_of(url: str, host: str) -> Unavailable:
        addresses = [f"{host}:{port.getsockname()[1]}" for port in (first, second, third)]
        (tmp_path / "config").write_text(kubeconfig(addresses[0]))
        api.run_main(lock(url.format(*addresses)))
        return errors.pop()

    with NameServer(monkeypatch), socket.socket() as first, socket.socket() as second, socket.socket() as third:
        for port in (first, second, third):
            port.bind(("127.0.0.1", 0))
        yield error_of


@each_engine
def test_a_server_that_is_down_gives_one_cause_in_its_message(fail: Fail, url: str) -> None:
    error = fail(url, "127.0.0.1")
    assert str(error).count("tried") == 1
    assert " connecting to " not in str(error), "redis-py's text repeats the address"
    assert "Connect call failed" not in str(error), "asyncio's text does not say why"
    assert "127.0.0.1" in str(error)


@pytest.mark.parametrize("kind", [ShardedStore, aio.ShardedStore], ids=["blocking", "asyncio"])
@pytest.mark.parametrize("call", ["get key", "delete key", "incr key", "keys", "count", "clear"])
def test_a_store_whose_server_is_down_gives_a_short_traceback(kind: Any, call: str) -> None:
    method, *arguments = call.split()
    # If its time ends during an attempt, a write cannot tell that it was never sent.
    expected = (Unavailable, OutcomeUnknown) if method in ("delete", "incr", "clear") else Unavailable

    async def error_at(address: str) -> Exception:
        async with held(kind([f"redis://{address}"], replicas=1, write=1, read=1, within_s=0.1)) as store:
            with pytest.raises(expected) as raised:
                await go(getattr(store, method)(*arguments))
        return raised.value

    with socket.socket() as port:
        port.bind(("127.0.0.1", 0))
        address = f"127.0.0.1:{port.getsockname()[1]}"
        error = asyncio.run(error_at(address))
    printed = "".join(traceback.format_exception(error))
    assert printed.count('  File "') <= MOST_FRAMES
    assert printed.count("above exception") <= 1
    assert str(error).count(f"node {address}") <= 1


@each_engine
def test_a_host_name_that_does_not_resolve_is_named(fail: Fail, url: str) -> None:
    # On a busy machine, the call's time may be over before the resolver's thread has run.
    messages = (str(fail(url, "typo.invalid")) for _ in range(5))
    assert any("the host name typo.invalid could not be resolved" in message for message in messages)


def test_the_drivers_error_is_kept_for_debugging(fail: Fail) -> None:
    error = fail(URLS[0], "127.0.0.1")
    assert isinstance(error.__cause__, Unavailable)
    assert error.__context__ is not None
    assert "ConnectionRefusedError" in "".join(traceback.format_exception(error.__context__))


def test_an_error_that_the_caller_was_handling_stays_in_the_traceback(fail: Fail) -> None:
    try:
        raise KeyError("earlier")
    except KeyError:
        error = fail(URLS[0], "127.0.0.1")
    assert "KeyError: 'earlier'" in "".join(traceback.format_exception(error))


def test_a_router_sees_that_the_request_was_never_sent(fail: Fail) -> None:
    # On a busy machine, the call's time may be over before the refusal comes.
    errors = (fail(URLS[0], "127.0.0.1") for _ in range(5))
    assert any(outcomes.is_refusal(error, None) for error in errors)
