"""Errors show no password, and neither do the local variables in their tracebacks."""

import asyncio
import copy
import json
import logging
import pickle
import re
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from django.core.exceptions import ImproperlyConfigured
from rich.pretty import pretty_repr

import holdfast
from holdfast import StoreAdmin, aio
from holdfast._commands.cli.store_options import NODE
from holdfast._printable import without_passwords
from holdfast._util.secret_url import SecretUrl
from holdfast.errors import HoldfastError, Misuse
from holdfast.hooks.logs import log_events
from holdfast.integrations import django
from holdfast.integrations.django.cache import ShardedCache
from holdfast.integrations.starlette import lifespan
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.storm.targets import existing_target
from holdfast.store.data.map import Server, StoreMap

SECRET = "s3cret"

type Call = Callable[[str], Any]


def shown_by(error: BaseException) -> Iterator[tuple[str, str]]:
    """Yield what error trackers show of an error: its text, and each local variable of holdfast and its libraries."""
    yield "the text", f"{error} {error!r}"
    trace = error.__traceback__
    while trace is not None:
        code = trace.tb_frame.f_code
        if "/tests/" not in code.co_filename:
            for name, value in list(trace.tb_frame.f_locals.items()):
                where = f"{Path(code.co_filename).name}:{trace.tb_lineno} {name}"
                yield where, f"{value!r} {pretty_repr(value, max_length=10, max_string=20)}"
        trace = trace.tb_next
    next_error = error.__cause__ or (None if error.__suppress_context__ else error.__context__)
    if next_error is not None:
        yield from shown_by(next_error)


def leaks(error: BaseException) -> list[str]:
    return [where for where, text in shown_by(error) if SECRET in text]


# -- URLs that are wrong

NODES = ["redis://127.0.0.1:1", "redis://127.0.0.1:2", "redis://127.0.0.1:3"]

WRONG = [
    f"redis:/:{SECRET}@h",
    f"redis//:{SECRET}@h",
    f"redis:{SECRET}@h",
    f"rdis://u:{SECRET}@h",
    f"redis://u:{SECRET}",
    f"redis://u:a/{SECRET}@h:1",
    f"redis://u:{SECRET}@h:port",
    f"redis://h?password={SECRET}&nonsense=1",
    f"redis+quorum://u:{SECRET}@h1,h2",
    f"redis+quorum://u:{SECRET}@h1,h2,",
    f"redis+sentinel://u:{SECRET}@h1,h2",
    f"redis+cluster://u:{SECRET}@h1/x",
    f"etcd://u:{SECRET}@h/path",
    f"etcd://{SECRET}@h",
    f"etcds://h?key_password={SECRET}",
    f"zookeeper://u:{SECRET}@h:port",
    f"zookeeper://{SECRET}@h",
    f"postgresql://u:{SECRET}@h/db?schema=1st",
    f"sqlite://u:{SECRET}@h",
]


@pytest.mark.parametrize("url", WRONG)
def test_a_wrong_url_shows_no_password(url: str) -> None:
    calls: list[Call] = [
        holdfast.connect,
        aio.connect,
        lambda url: holdfast.DistributedLock("x", url),
        lambda url: holdfast.ShardedStore([url, *NODES[1:]]).set("key", b"value"),
        lambda url: StoreAdmin(None, "s", map=StoreMap.static([url, *NODES[1:]])).status(),
    ]
    for call in calls:
        with pytest.raises(HoldfastError) as caught:
            call(url)
        assert leaks(caught.value) == []


def test_a_url_in_the_place_of_a_list_or_a_name_shows_no_password() -> None:
    url = f"redis://u:{SECRET}@127.0.0.1"
    hf = holdfast.connect("memory://")
    calls: list[Callable[[], Any]] = [
        lambda: holdfast.ShardedStore(url),
        lambda: holdfast.ShardedStore(url.encode()),
        lambda: holdfast.ShardedStore([url.encode()] * 3),
        lambda: holdfast.ShardedStore([url] * 3),
        lambda: holdfast.ShardedStore.cache(url),
        lambda: holdfast.ShardedStore(NODES, name=url * 20),
        lambda: StoreAdmin(hf, url).plan(remove=["a"]),
        lambda: StoreAdmin.create(hf, "s", url),
        lambda: holdfast.connect("memory://", namespace=url * 20),
        lambda: holdfast.connect("memory://", scope=url),
        lambda: hf.lock(url * 20),
        lambda: hf.lock(url, timeout_s=0.0).acquire(),
    ]
    with hf.lock(url):
        for call in calls:
            with pytest.raises(HoldfastError) as caught:
                call()
            assert SECRET not in f"{caught.value} {caught.value!r}"


def test_frameworks_show_no_password_of_their_settings() -> None:
    url = f"redis//u:{SECRET}@127.0.0.1"
    for call in (
        lambda: django._connect(holdfast.connect, {"URL": url}),
        lambda: django._connect(holdfast.connect, url),
        lambda: ShardedCache(url, {}),
        lambda: lifespan(url),
    ):
        with pytest.raises((HoldfastError, ImproperlyConfigured)) as caught:
            call()
        assert leaks(caught.value) == []


# -- servers that refuse or do not answer


async def use_async(url: str) -> None:
    async with aio.connect(url, patience_s=0.3) as hf:
        await hf.lock("x").acquire()


def use(url: str) -> None:
    with holdfast.connect(url, patience_s=0.3) as hf:
        hf.lock("x").acquire()


def use_store(url: str) -> None:
    with holdfast.ShardedStore([url, *NODES[1:]], within_s=0.3) as store:
        store.set("key", b"value")


UNREACHABLE = [
    f"redis://u:{SECRET}@127.0.0.1:1",
    f"redis+quorum://u:{SECRET}@127.0.0.1:1,127.0.0.1:2,127.0.0.1:3",
    f"redis+sentinel://u:{SECRET}@127.0.0.1:1/service?sentinel_password={SECRET}",
    f"redis+cluster://u:{SECRET}@127.0.0.1:1",
    f"etcd://u:{SECRET}@127.0.0.1:1",
    f"zookeeper://u:{SECRET}@127.0.0.1:1",
    f"postgresql://u:{SECRET}@127.0.0.1:1/db",
]


@pytest.mark.parametrize("url", UNREACHABLE)
def test_a_server_that_cannot_be_reached_shows_no_password(url: str) -> None:
    for call in (use, lambda url: asyncio.run(use_async(url))):
        with pytest.raises(HoldfastError) as caught:
            call(url)
        assert leaks(caught.value) == []


def test_a_refused_password_is_not_shown(redis_server: RedisServer) -> None:
    assert redis_server.command("ACL", "SETUSER", "known", "reset", "on", ">other").startswith(b"+OK")
    url = f"redis://known:{SECRET}@127.0.0.1:{redis_server.port}"
    for call in (use, lambda url: asyncio.run(use_async(url)), use_store):
        with pytest.raises(HoldfastError) as caught:
            call(url)
        assert leaks(caught.value) == []


def test_a_refused_login_of_etcd_is_not_shown(etcd_server: EtcdServer) -> None:
    etcd_server.require_login("known", "other")
    url = etcd_server.url.replace("://", f"://u:{SECRET}@")
    for call in (use, lambda url: asyncio.run(use_async(url))):
        with pytest.raises(Misuse, match="refused the password") as caught:
            call(url)
        assert leaks(caught.value) == []


# -- the type that holds a URL


@pytest.mark.parametrize(
    ("url", "shown"),
    [
        ("redis://localhost:6379/1?socket_timeout=4", "redis://localhost:6379/1?socket_timeout=4"),
        ("redis://[::1]:6379,h2", "redis://[::1]:6379,h2"),
        ("redis://:s3cret@h", "redis://:***@h"),
        ("redis://app:s3cret@h1:1,app:s3cret@h2/0", "redis://app:***@h2/0"),
        ("redis://app:a@b/c?d#s3cret@h", "redis://app:***@h"),
        ("redis://s3cret@h", "redis://***@h"),
        ("redis://app:s3cret", "redis://***"),
        ("redis://h/?ssl_password=s3cret&db=1", "redis://h/?ssl_password=***&db=1"),
        ("redis://h/?p%61ssword=s3cret", "redis://h/?p%61ssword=***"),
        ("postgresql://app@h/db", "postgresql://app@h/db"),
        ("redis:/app:s3cret@h", "***"),
        ("localhost:6379", "localhost:6379"),
        ("", ""),
    ],
)
def test_a_url_is_printed_without_its_password(url: str, shown: str) -> None:
    held = SecretUrl(url)
    assert (str(held), f"{held}", f"{held!r}", f"{held:s}") == (shown, shown, repr(shown), shown)
    assert SECRET not in pretty_repr({"url": [held]}, max_string=5)
    for same in (held, held.reveal(), SecretUrl(held), pickle.loads(pickle.dumps(held)), copy.deepcopy(held)):
        assert same == url
        assert json.loads(json.dumps(same)) == url


def test_a_node_of_a_store_can_be_named_by_a_file(tmp_path: Path) -> None:
    (tmp_path / "url").write_text(f"redis://u:{SECRET}@h1:7\n")
    for option, name in ((f"file:{tmp_path}/url,weight=2", "h1:7"), (f"a=file:{tmp_path}/url,weight=2", "a")):
        assert NODE.convert(option, None, None) == (name, Server(f"redis://u:{SECRET}@h1:7", 2.0))


def test_what_holds_the_urls_of_a_store_prints_no_password() -> None:
    map = StoreMap.static([f"redis://u:{SECRET}@h{number}" for number in range(3)])
    assert SECRET not in f"{map} {map!r} {pretty_repr(map)} {pretty_repr(map.nodes['h1:6379'])}"
    assert map.nodes["h1:6379"].url == f"redis://u:{SECRET}@h1"
    assert StoreMap.from_bytes(map.to_bytes()) == map


def test_a_storm_shows_no_password_of_its_engine() -> None:
    target = existing_target(f"redis://u:{SECRET}@127.0.0.1:1")
    proxied = target.through({("127.0.0.1", 1): 2})
    assert SECRET not in f"{target.title} {target!r} {pretty_repr([target, {'url': proxied}])}"
    assert proxied == f"redis://u:{SECRET}@127.0.0.1:2"


def test_a_message_keeps_the_example_of_a_url() -> None:
    example = "give them in the URL: redis://user:password@host"
    assert without_passwords(example) == example
    logged = without_passwords(f"(redis://u:{SECRET}@h:1), redis://u:{SECRET}@h:1: off")
    assert logged == "(redis://u:***@h:1), redis://u:***@h:1: off"
    assert (
        without_passwords(f"no postgres:/u:{SECRET}@h and no 'redis://{SECRET}@h'") == "no *** and no 'redis://***@h'"
    )


# -- text of users in messages


def test_a_name_forges_no_log_line(caplog: pytest.LogCaptureFixture) -> None:
    name = f"x\nERROR forged\x1b[2J redis://u:{SECRET}@h"
    hf = holdfast.connect("memory://forged", hooks=[log_events])
    with caplog.at_level(logging.DEBUG, "holdfast"), hf.lock(name) as lease:
        with pytest.raises(holdfast.AcquireTimeout) as caught:
            holdfast.connect("memory://forged").lock(name, timeout_s=0.0).acquire()
        lease.ensure_held()
    messages = [record.getMessage() for record in caplog.records]
    assert any("ERROR forged" in message for message in messages)
    for message in (*messages, str(caught.value)):
        assert message.isprintable()
        assert SECRET not in message


def test_every_logger_of_holdfast_keeps_text_in_one_line() -> None:
    package = Path(holdfast.__file__).parent
    own = [file for file in package.rglob("*.py") if re.search(r"\blog = logging\.getLogger", file.read_text())]
    assert own == []
