"""A URL, a store or a cache whose list of servers is changed as a message says then works."""

import re
import shlex
import warnings
from collections.abc import Iterator
from pathlib import Path

import psycopg
import pytest

import holdfast
from holdfast import Misuse, Server, ShardedStore
from holdfast.engines import engine_for
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.quorum import SYNCED, QuorumServers, url_of
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import RedisCluster, SentinelDeployment
from holdfast.store.data.map import StoreMap
from tests.support.advice import findings, lock, part, refusal
from tests.support.commands import Commands

pytestmark = pytest.mark.live


def hosts(servers: list[RedisServer]) -> str:
    return ",".join(f"127.0.0.1:{server.port}" for server in servers)


# -- the hosts in a URL


def test_too_few_nodes_of_a_quorum_get_an_example(quorum_session: QuorumServers, quorum_url: str) -> None:
    example = part(r"as in (\S+)", refusal(url_of(quorum_session.servers[:2])))
    lock(example.replace("host1,host2,host3", hosts(quorum_session.servers[:3])))


def test_an_odd_number_of_nodes_ends_the_warning(quorum_session: QuorumServers, quorum_url: str) -> None:
    with pytest.warns(UserWarning, match="an odd number of hosts") as warned:
        engine_for(url_of(quorum_session.servers[:4]))
    count = int(part(r"one of (\d+) nodes", str(warned[0].message)))
    with warnings.catch_warnings(action="error"):
        lock(url_of(quorum_session.servers[:count]))


@pytest.mark.parametrize("scheme", ["redis", "valkey"])
def test_several_hosts_get_the_schemes_that_take_them(
    quorum_session: QuorumServers, quorum_url: str, sentinel_url: str, scheme: str
) -> None:
    message = refusal(f"{scheme}://{hosts(quorum_session.servers)}")
    lock(part(r"(\w+\+quorum://)", message) + quorum_url.partition("://")[2])
    lock(part(r"(\w+\+sentinel://)", message) + sentinel_url.partition("://")[2])


@pytest.mark.slow
def test_a_node_of_a_cluster_names_the_url_of_the_cluster(cluster_session: RedisCluster, cluster_url: str) -> None:
    replica = cluster_session.servers[-1]  # has no slot, whatever the lock's name
    example = part(r"connect to (\S+)", refusal(replica.url))
    lock(example.replace("host,host", hosts(cluster_session.servers[:2])))


def test_a_server_that_is_no_sentinel_names_its_own_url(redis_session: RedisServer, redis_url: str) -> None:
    lock(part(r"connect to (\S+)", refusal(f"redis+sentinel://{hosts([redis_session])}/mymaster")))


def test_the_doctor_sends_from_a_replica_to_the_sentinels(
    sentinel_session: SentinelDeployment, sentinel_url: str
) -> None:
    example = part(r"sentinels: (\S+)", findings(sentinel_session.replica.url)["role"].fix)
    lock(example.replace("host,host,host/service", f"{hosts(sentinel_session.sentinels)}/mymaster"))


def test_a_postgres_that_takes_no_writes_is_passed_over_in_a_list_of_all_hosts(
    postgres_session: PostgresServer, postgres_url: str, tmp_path: Path
) -> None:
    with PostgresServer(tmp_path, "default_transaction_read_only=on") as reader:
        assert "list all hosts in the URL" in refusal(reader.url)
        lock(reader.url.replace(str(reader.port), f"{reader.port},127.0.0.1:{postgres_session.port}"))
        with psycopg.connect(reader.url, autocommit=True, options="-cdefault_transaction_read_only=off") as admin:
            admin.execute(f"ALTER ROLE postgres SET {part(r'set (.*) for this role', refusal(reader.url))}".encode())
        lock(reader.url)


def test_postgres_takes_one_port_or_one_for_each_host(postgres_session: PostgresServer, postgres_url: str) -> None:
    def url_with(ports: int) -> str:
        listed = ",".join([str(postgres_session.port)] * ports)
        return f"postgresql://postgres@/postgres?host=127.0.0.1,127.0.0.1,127.0.0.1&port={listed}"

    message = refusal(url_with(2))
    assert "give one port, or one for each host" in message
    lock(url_with(1))
    lock(url_with(int(part(r"has (\d+) hosts", message))))


# -- namespaces


def test_a_path_in_the_url_of_etcd_gives_way_to_a_namespace(etcd_url: str) -> None:
    option = part(r"use (\w+)= to separate", refusal(f"{etcd_url}/billing"))
    with holdfast.connect(etcd_url, **{option: "billing"}) as billing, billing.lock("x"):
        lock(etcd_url)


@pytest.mark.slow
def test_a_job_is_found_with_the_option_that_the_message_names(redis_url: str, tmp_path: Path) -> None:
    commands = Commands(tmp_path, redis_url)
    assert commands.run("each", "job", "--namespace", "billing", "--", "echo", "{}", lines="a\n").code == 0
    option = part(r"there is no job .* and (--\w+)", commands.run("each", "job", "--results").err)
    assert commands.run("each", "job", "--results", option, "billing").code == 0


def test_a_program_shares_locks_with_the_command_in_the_namespace_that_is_advised(
    redis_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    commands = Commands(tmp_path, redis_url)
    commands.environment["HOLDFAST_NAMESPACE"] = "billing"
    monkeypatch.setenv("HOLDFAST_NAMESPACE", "billing")
    with pytest.raises(holdfast.Misuse) as refusal:
        holdfast.connect(redis_url)
    option = part(r"pass (\w+)= to connect", str(refusal.value))
    with holdfast.connect(redis_url, **{option: "billing"}) as client, client.lock("x"):
        assert commands.run("run", "x", "--timeout", "0", "--", "true").code == 75


# -- stores and caches


@pytest.fixture
def urls(tmp_path: Path) -> Iterator[list[str]]:
    with QuorumServers(tmp_path, *SYNCED, count=4) as nodes:
        yield [server.url for server in nodes.servers]


@pytest.fixture
def commands(tmp_path: Path, sqlite_url: str) -> Commands:
    return Commands(tmp_path, sqlite_url)


def as_options(urls: list[str]) -> str:
    return " ".join(f"--node {url}" for url in urls)


def fails(commands: Commands, line: str) -> str:
    done = commands.run(*shlex.split(line.removeprefix("holdfast ")))
    assert done.code != 0, done.out
    return done.err


def succeeds(commands: Commands, line: str) -> str:
    done = commands.run(*shlex.split(line.removeprefix("holdfast ")))
    assert done.code == 0, done.err
    return done.out


def test_a_missing_store_names_the_command_that_creates_it(commands: Commands, urls: list[str]) -> None:
    count = "store count 'my shop'"
    create = part(r"create it: (.*…)", fails(commands, count))
    succeeds(commands, create.replace("--node URL …", as_options(urls)))
    assert succeeds(commands, count) == "0\n"


@pytest.mark.slow
def test_a_store_with_a_fixed_list_is_told_how_to_become_changeable(commands: Commands, urls: list[str]) -> None:
    with ShardedStore(urls[:3], name="shop") as store:
        store.set("key", b"1")
    with pytest.raises(Misuse, match="cannot change") as refused:
        holdfast.StoreAdmin(None, "shop", map=StoreMap.static(urls[:3], name="shop")).apply()
    create = part(r"with (holdfast store create[^(]*)", str(refused.value))
    succeeds(commands, f"{create} shop {as_options(urls[:3])}")
    succeeds(commands, f"store apply shop --add {urls[3]}")
    assert succeeds(commands, "store keys shop") == "key\n"


@pytest.mark.slow
def test_the_advice_on_adopting_leads_to_the_data_of_a_cache(commands: Commands, urls: list[str]) -> None:
    with ShardedStore(urls[:3], name="pages", replicas=2, write=1, read=1) as cache:
        cache.set("key", b"1")
    adopt = f"store create pages --adopt {as_options(urls[:3])}"
    succeeds(commands, f"{adopt} {part(r'usually has ([^)]*)', fails(commands, adopt))}")
    assert succeeds(commands, "store keys pages") == "key\n"


@pytest.mark.slow
def test_the_advice_on_changing_nodes_names_what_changes_them(commands: Commands, urls: list[str]) -> None:
    named = [f"{name}={url}" for name, url in zip("abcd", urls, strict=True)]
    adopt = f"store create shop --adopt {as_options(named[:3])}"
    succeeds(commands, adopt.replace(part(r"leave out (\S+)", fails(commands, adopt)), ""))

    exists = fails(commands, f"store create shop {as_options(named)}")
    succeeds(commands, f"{part(r'`([^`]*)` to change its nodes', exists)} shop --add {named[3]}")

    moved = named[0].replace("127.0.0.1", "localhost")
    twice = fails(commands, f"store apply shop --add {moved}")
    succeeds(commands, f"{part(r'or `([^`]*)`', twice)} shop {moved}")
    succeeds(commands, f"store apply shop {part(r'the option ([^ ]+)', twice.strip())} a=2")


def test_a_node_that_is_given_twice_gets_a_weight_instead(commands: Commands, urls: list[str]) -> None:
    example = part(r"as in (\S+)", fails(commands, f"store create shop {as_options([*urls, urls[0]])}"))
    succeeds(commands, f"store create shop {as_options([example.replace('URL', urls[0]), *urls[1:]])}")

    with pytest.raises(Misuse, match="listed twice") as refused:
        ShardedStore([*urls, urls[0]])
    heavy = eval(part(r"data: (.*), as a value in a mapping", str(refused.value)), {"Server": Server, "url": urls[0]})
    with ShardedStore({"a": heavy, "b": urls[1], "c": urls[2]}) as store:
        store.set("key", b"1")


def test_one_url_in_place_of_a_list_is_told_what_a_single_server_needs(urls: list[str]) -> None:
    with pytest.raises(Misuse, match="not one URL") as refused:
        ShardedStore(urls[0])
    arguments = part(r"pass (\[url\].*)", str(refused.value))
    with eval(f"ShardedStore({arguments})", {"ShardedStore": ShardedStore, "url": urls[0]}) as store:
        store.set("key", b"1")


def test_an_unknown_store_on_listed_nodes_names_the_command_for_their_state(
    commands: Commands, urls: list[str]
) -> None:
    status = part(r"state with (.*)", fails(commands, f"store count 'my shop' {as_options(urls)}"))
    shown = commands.run(*shlex.split(status.replace("--node URL …", as_options(urls)))[1:]).out
    assert all(re.search(part(r"//([^/]+)", url), shown) for url in urls)


@pytest.mark.slow
def test_an_edited_list_of_a_strict_store_is_told_how_to_add_a_node(
    commands: Commands, urls: list[str], sqlite_url: str
) -> None:
    with ShardedStore(urls[:3], name="shop") as store:
        store.set("key", b"1")
    with pytest.raises(holdfast.HoldfastError) as refused, ShardedStore(urls, name="shop") as store:
        store.set("key", b"2")
    adopt = part(r"changeable with `(.*?)` and the former nodes", str(refused.value))
    succeeds(commands, f"{adopt} shop {as_options(urls[:3])}")
    succeeds(commands, f"store apply shop --add {urls[3]}")
    with holdfast.connect(sqlite_url) as client, ShardedStore(client, name="shop") as store:
        assert store.get("key") == b"1"


@pytest.mark.slow
def test_a_command_on_a_cache_is_told_the_options_of_a_cache(commands: Commands, urls: list[str]) -> None:
    with ShardedStore(urls[:3], name="pages", replicas=2, write=1, read=1) as cache:
        cache.set("key", b"1")
    keys = f"store keys pages {as_options(urls[:3])}"
    options = part(r"A command on a cache needs (.*?) \(", fails(commands, keys))
    assert succeeds(commands, f"{keys} {options}") == "key\n"
