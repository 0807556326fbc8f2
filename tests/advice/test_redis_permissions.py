"""A Redis user who is given the ACL rules that a message names can then do what was refused."""

import re
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers.quorum import SYNCED, QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import SERVICE, RedisCluster, SentinelDeployment, ask
from tests.support.advice import findings, lock, part, refusal
from tests.support.least_privilege import as_user, can_do_everything, writes_and_wakes

pytestmark = pytest.mark.live

ORDINARY = ("~*", "&*", "+@all", "-@dangerous")
"""The rules that many applications have."""

type Allow = Callable[..., None]


@pytest.fixture
def allow() -> Iterator[Allow]:
    """Adds rules to the user ``app`` on some servers, and clears their logs of refusals."""
    changed: set[RedisServer] = set()

    def allow(servers: Iterable[RedisServer], *rules: str) -> None:
        for server in servers:
            changed.add(server)
            assert server.command("ACL", "SETUSER", "app", "on", ">pw", *rules) == b"+OK\r\n"
            server.command("ACL", "LOG", "RESET")

    yield allow
    for server in changed:
        server.command("ACL", "DELUSER", "app")


@pytest.fixture
def three(tmp_path: Path) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path, *SYNCED, count=3) as servers:
        yield servers


def rules_in(text: str) -> list[str]:
    return re.findall(r"(?<!\S)(?:[+-]@?[a-z|-]+|[~&][\w:*]+|resetchannels)", text)


def advised(message: str, *deployments: str) -> list[str]:
    """Return the rules that ``message`` names for everybody, and those that it adds for ``deployments``."""
    common, _, additions = message.partition("after these, add")
    added = (part(rf"for {deployment}: ([^;]+)", additions) for deployment in deployments)
    return rules_in(" ".join([common, *added]))


def refused_commands(servers: Iterable[RedisServer]) -> set[bytes]:
    """Return what the servers have refused, also where holdfast has done without it."""
    return {entry[entry.index(b"object") + 1] for server in servers for entry in ask(server.port, "ACL", "LOG")}


def doctors_advice(url: str) -> str:
    return findings(url)["rights"].fix


SOURCES = pytest.mark.parametrize("advice_for", [refusal, doctors_advice])

OPTIONAL = {b"config|get", b"config"}
"""holdfast tries this command, but does not ask for it, since it reveals passwords."""


@SOURCES
def test_the_rules_suffice_on_one_server(
    redis_session: RedisServer, redis_url: str, allow: Allow, advice_for: Callable[[str], str]
) -> None:
    url = as_user(redis_url, "app:pw")
    allow([redis_session], *ORDINARY, "-evalsha", "-eval")
    allow([redis_session], "reset", "on", ">pw", *advised(advice_for(url)))
    can_do_everything(url)
    assert refused_commands([redis_session]) <= OPTIONAL
    assert findings(url)["rights"].severity == "fine"


def test_the_rules_suffice_behind_sentinel(
    sentinel_session: SentinelDeployment, sentinel_url: str, allow: Allow
) -> None:
    url = as_user(sentinel_url, "app:pw")
    allow(sentinel_session.servers, *ORDINARY)
    allow(sentinel_session.servers, "reset", "on", ">pw", *advised(refusal(url), "Sentinel"))
    can_do_everything(url)
    assert refused_commands(sentinel_session.servers) <= OPTIONAL


def test_the_doctors_rules_keep_what_sentinel_needs(
    sentinel_session: SentinelDeployment, sentinel_url: str, allow: Allow
) -> None:
    url = as_user(sentinel_url, "app:pw")
    allow(sentinel_session.servers, "~holdfast:*", "&*", "+@all", "-zadd")
    allow(sentinel_session.servers, *advised(doctors_advice(url), "Sentinel"))
    can_do_everything(url)


@pytest.mark.parametrize("names_service", [True, False])
def test_a_sentinel_that_refuses_gets_rules_of_its_own(
    sentinel_session: SentinelDeployment, sentinel_url: str, allow: Allow, names_service: bool
) -> None:
    as_in_celery = ";".join(f"sentinel://127.0.0.1:{sentinel.port}/0" for sentinel in sentinel_session.sentinels)
    url = (sentinel_url if names_service else as_in_celery) + "?sentinel_username=app&sentinel_password=pw"
    allow(sentinel_session.sentinels, "+ping")
    allow(sentinel_session.sentinels, *rules_in(part("on every Sentinel(.*)", refusal(url))))
    can_do_everything(url)
    assert not refused_commands(sentinel_session.sentinels)


def test_a_sentinel_with_a_login_names_the_options_for_it(tmp_path: Path) -> None:
    with SentinelDeployment(tmp_path) as deployment:
        for sentinel in deployment.sentinels:
            sentinel.command("ACL", "SETUSER", "watcher", "on", ">pw", "+@all", "&*")
            sentinel.command("ACL", "SETUSER", "default", "off")
        message = refusal(deployment.url)
        lock(
            deployment.url
            + part(r"(\?\w+=)PASSWORD", message)
            + f"pw&{part(r'as (sentinel_u[a-z]+)', message)}=watcher"
        )


@pytest.mark.slow
def test_the_rules_suffice_in_a_cluster(cluster_session: RedisCluster, cluster_url: str, allow: Allow) -> None:
    url = as_user(cluster_url, "app:pw")
    allow(cluster_session.servers, "+ping")
    allow(cluster_session.servers, *advised(refusal(url), "a cluster", "a cluster of Redis 7 or newer, also"))
    can_do_everything(url)
    assert refused_commands(cluster_session.servers) <= OPTIONAL


def test_the_rules_suffice_for_the_locks_and_then_the_cells_of_a_quorum(three: QuorumServers, allow: Allow) -> None:
    url = as_user(three.url, "app:pw")
    allow(three.servers, *ORDINARY)
    message = refusal(url)
    assert "refuses the command INFO" in message
    allow(three.servers, "reset", "on", ">pw", *advised(message))
    with holdfast.connect(url) as client, client.lock("x") as lease, pytest.raises(holdfast.HoldfastError) as refused:
        client.cell("x").open(lease)
    assert refused_commands(three.servers) <= OPTIONAL
    allow(three.servers, part(r"read these settings \((.*?)\)", str(refused.value)))
    with holdfast.connect(url) as one, holdfast.connect(url) as other:
        writes_and_wakes(one, other)


@pytest.mark.parametrize("before", [ORDINARY, ("+info",)], ids=["without INFO", "only INFO"])
@pytest.mark.parametrize("quorums", [{}, {"replicas": 2, "write": 1, "read": 1}], ids=["store", "cache"])
def test_the_rules_suffice_for_a_store_and_a_cache(
    three: QuorumServers, allow: Allow, before: tuple[str, ...], quorums: dict[str, int]
) -> None:
    urls = [as_user(server.url, "app:pw") for server in three.servers]
    allow(three.servers, *before)
    with pytest.raises(holdfast.HoldfastError) as refused, holdfast.ShardedStore(urls, **quorums) as store:
        store.set("key", b"1")
    allow(three.servers, "reset", "on", ">pw", *advised(str(refused.value), "a store or cache"))
    with holdfast.ShardedStore(urls, **quorums) as store:
        store.set("key", b"1")
        assert store.update("key", lambda value: (value or b"") + b"2") == store.get("key") == b"12"
        store.delete("key")
        assert store.get("key") is None
    assert refused_commands(three.servers) <= OPTIONAL


@pytest.mark.parametrize(
    ("check", "lacking"),
    [
        ("version", ["-info"]),
        ("persistence", ["-config"]),
        ("eviction", ["-info", "-config"]),
        ("rights", ["-acl", "-@write"]),
    ],
)
def test_the_doctor_can_read_what_it_has_asked_for(
    redis_server: RedisServer, allow: Allow, check: str, lacking: list[str]
) -> None:
    url = as_user(redis_server.url, "app:pw")
    redis_server.command("CONFIG", "SET", "appendonly", "yes")
    allow([redis_server], "~*", "&*", "+@all", *lacking)
    finding = findings(url)[check]
    assert finding.severity == "unknown"
    allow([redis_server], *rules_in(finding.fix))
    assert findings(url)[check].severity != "unknown"


def test_the_doctor_can_read_the_settings_of_replication_that_it_has_asked_for(
    sentinel_session: SentinelDeployment, sentinel_url: str, allow: Allow
) -> None:
    url = as_user(sentinel_url, "app:pw") + "?wait_replicas=1"
    allow(sentinel_session.servers, "~*", "&*", "+@all", "-config")
    finding = findings(url)["replicas"]
    assert finding.severity == "unknown"
    allow(sentinel_session.servers, *rules_in(finding.fix))
    assert findings(url)["replicas"].severity != "unknown"


def test_the_doctor_tries_a_user_with_few_keys_in_its_namespace(
    redis_session: RedisServer, redis_url: str, allow: Allow
) -> None:
    url = as_user(redis_url, "app:pw")
    allow([redis_session], "~holdfast:{billing:*", "&*", "+@all", "-acl")
    assert "pass its --namespace" in findings(url)["rights"].what
    assert findings(url, "billing")["rights"].severity == "fine"


def test_a_user_that_is_restricted_to_a_namespace_is_told_to_connect_with_it(
    redis_session: RedisServer, redis_url: str, allow: Allow
) -> None:
    url = as_user(redis_url, "app:pw")
    allow([redis_session], "~holdfast:{billing:*", "&holdfast:*", "+@all", "-@dangerous", "+info")
    option = part(r"restricted to one namespace, connect with that (\w+)=", refusal(url))
    can_do_everything(url, **{option: "billing"})


def test_a_server_that_wants_a_login_shows_its_place_in_the_url(redis_server: RedisServer) -> None:
    redis_server.command("ACL", "SETUSER", "user", "on", ">password", *ORDINARY)
    redis_server.command("ACL", "SETUSER", "default", "off")
    lock(part(r"in the URL: (\S+)", refusal(redis_server.url)).replace("host", f"127.0.0.1:{redis_server.port}"))


def test_a_namespace_avoids_the_keys_of_another_program(redis_server: RedisServer) -> None:
    with holdfast.connect(redis_server.url) as client, client.lock("x"):
        keys = ask(redis_server.port, "KEYS", "*")
    for key in keys:
        ask(redis_server.port, "DEL", key)
        ask(redis_server.port, "RPUSH", key, "theirs")
    option = part(r"connect with a (\w+)= of your own", refusal(redis_server.url))
    with holdfast.connect(redis_server.url, **{option: "mine"}) as client:
        client.lock("x", timeout_s=60).acquire().release()


@pytest.mark.parametrize("database", ["", "/1"])
def test_a_url_of_a_server_with_the_port_of_a_sentinel_gets_the_url_for_sentinels(
    sentinel_session: SentinelDeployment, database: str
) -> None:
    address = f"127.0.0.1:{sentinel_session.sentinels[0].port}"
    form = part(r"Sentinel, connect to (\S+)", refusal(f"redis://{address}{database}"))
    lock(form.replace("host:port", address).replace("service", SERVICE) + database)
