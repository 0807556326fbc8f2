"""The table of faults. Each function is a row: it causes one fault, and asserts what holdfast promises under it.

Leases have their default length, since the resolver's and the drivers' timeouts do not shrink with a shorter one.

The faults, and what must hold:

- a holder is cut off from its server and its name server: ``on_lost``, ``on_revoked``, the end of ``is_leader`` and
  ``share.owned``, and a task's cancellation come before the next holder starts
- ``run``, ``lead`` or ``each`` is cut off: its command stops before the next command starts
- a waiter is cut off for 17 s: it goes on waiting, and gets the lock
- DNS hangs under a connected client: the client keeps its lease, and further callers are served
- DNS hangs or fails, and all connections break: the last good answer serves
- DNS hangs from the start, or the client is cut off: a call ends within 1.5 s after its time limit
- each look-up takes 3 s: the client connects
- a name moves, and its old address is silent: the client follows
- a name's first address is silent: the client uses the second
- a firewall forgets the open connections: no call fails, and no lease is lost
- one of the URL's hosts is silent from the start: the client uses the others
- a server refuses connections, or hangs up on each: calls fail within their time limit, and work again afterwards
- a server hangs under 26 callers: it gets at most five new connections a second (15 from asyncio), and all callers are
  served afterwards
- a server has no further connection to give: callers share the open ones
- a Redis server's memory is full: new work is refused with that cause, and a holder keeps its lease and releases it
- a client is idle after a burst: it keeps at most five connections to each server (of etcd or a store: after
  three minutes)
- the URL's certificate file is missing: the error names the file or its option
- the event loop's executor is full: the client connects and works
- the certificate has the server's address, but not the name in the URL: the client refuses it, and accepts it under a
  name that it has

In every case, no program's process or event loop may stand still for more than 2 s. To add a fault, write a function,
and give it a row in `TABLE`.

The exceptions and limits:

- MongoDB is left out where a client has to connect without DNS, or past a silent address: PyMongo does neither.
- PostgreSQL, MySQL and Kubernetes speak TLS themselves. The other servers stand behind a relay that does. Sentinel and
  Redis Cluster run without TLS.
- A server that refuses, hangs or hangs up is a stand-in, to which one host's new connections are led. Only Redis is
  really filled, with data or clients.
- DynamoDB and S3 get a new connection for each retry while they hang: about ten a second from 26 callers.
- Callers share the last connections only on Redis, PostgreSQL, MySQL and ZooKeeper. Elsewhere, and in the blocking
  store, calls may fail until the server has room.
"""

import contextlib
import re
import string
import subprocess
import time
from collections.abc import Callable, Collection
from typing import NamedTuple

import redis

from holdfast._transport.shrinking_pool import LONG_SPARE_S
from tests.network import stand_ins
from tests.network.deployments import DEPLOYMENTS, NAME, ON_REDIS
from tests.network.hosts import NAME_SERVER, SERVER, SPARE, Host
from tests.network.scene import NEVER_S, Program, Scene, wait_for
from tests.network.tls import DOMAIN

TTL_S = 15.0
AMPLE_S = 30.0
"""The time limit of a call that has to succeed."""
LIMIT_S = 2.0
"""The time limit of a call that cannot succeed. The resolver gives up after 10 s."""
OVERRUN_S = 1.5
"""How long after its limit a call may return: it tries to withdraw its claim first."""
STORE_START_S = 3.0
"""How much longer the first call of a store may take, by the manual."""
SURVIVED_OUTAGE_S = 17.0
QUEUEING_S = 3.0
"""The time that a successor gets to join the queue. If it needs longer, the case is only easier to pass."""

MANY_NAMES = string.ascii_lowercase
"""A lock or a key for each of many callers."""
OPENED_PER_S = {"sync": 5, "aio": 15}
"""How many connections a hung server may get. The gate allows two, and signals and probes have their own.

A connection that tasks share has no gate. It is replaced whenever one of them times out.
"""
IDLE_CONNECTIONS = 5
"""How many connections to one server an idle client may keep. A cluster's seed needs these, under its two names."""

SIGNS = {"hold": ["on_lost"], "lead": ["is_leader"], "join": ["on_revoked", "owned"], "work": ["cancellation"]}
"""The orders that make a program a holder, and the signs by which it learns that it has to stop."""


def connected(scene: Scene, **options: object) -> tuple[Host, Program]:
    host = scene.host()
    program = scene.program(host, **options)
    program.use(timeout_s=AMPLE_S)
    return host, program


def cut_off_holder_is_told_first(scene: Scene, **options: object) -> None:
    orders = ["hold", "lead"]
    if scene.engine in WITH_PARTITIONS:
        orders.append("join")
    if scene.api == "aio":
        orders.append("work")
    signs = [sign for order in orders for sign in SIGNS[order]]
    host, holder = connected(scene, **options)
    for order in orders:
        holder.begin(order)
    for sign in signs:
        holder.wait(f"start {sign}")
    _, successor = connected(scene)
    for order in orders:
        successor.begin(order)
    time.sleep(QUEUEING_S)
    assert not any(holder.seen(f"stop {sign}") for sign in signs), "the holder stopped before the cut"
    host.drop(SERVER, NAME_SERVER)
    holder.begin("use", name="a", timeout_s=AMPLE_S)  # a request of its own hangs meanwhile
    late = []
    for sign in signs:
        started = successor.wait(f"start {sign}")["at"]
        stopped = holder.wait(f"stop {sign}")["at"]
        if scene.is_late(started, stopped, holder):
            late.append(f"{sign} {stopped - started:.2f} s")
    assert not late, f"told after the next holder's start: {', '.join(late)}"


def cut_off_holder_with_a_second_renewer_is_told_first(scene: Scene) -> None:
    cut_off_holder_is_told_first(scene, renewer="process")


def cut_off_command_stops_first(scene: Scene) -> None:
    words = [scene.api, "job"]
    if scene.api == "each":
        (scene.folder / "items").write_text("item\n")
        words += ["--input", str(scene.folder / "items"), "--partitions", "1"]
        words.append("--continue")  # the command of each host names its own file
    host = scene.host()
    first = scene.command(host, *words)
    wait_for(first, "the first command")
    second = scene.command(scene.host(), *words)
    time.sleep(QUEUEING_S)
    assert not second(), "the second command started before the cut"
    host.drop(SERVER, NAME_SERVER)
    started = wait_for(second, "the second command")[0]
    time.sleep(2)
    stopped = first()[-1]
    assert not scene.is_late(started, stopped), (
        f"the command still worked {stopped - started:.2f} s after the next began"
    )


def waiter_survives_an_outage(scene: Scene) -> None:
    _, holder = connected(scene)
    holder.do("hold")
    host, waiter = connected(scene)
    waiting = waiter.begin("hold")
    time.sleep(TTL_S / 3 - 0.7)  # the worst moment is just before a renewal
    host.drop(SERVER, NAME_SERVER)
    time.sleep(SURVIVED_OUTAGE_S)
    host.restore(SERVER, NAME_SERVER)
    holder.do("release")
    waiter.finish(waiting)


def hanging_dns_costs_no_lease(scene: Scene) -> None:
    host, program = connected(scene)
    if scene.engine == "cluster":  # only the name of a node that was used has a last answer
        for name in "bcdefghijklm":
            program.use(name, timeout_s=AMPLE_S)
    program.do("hold")
    host.drop(NAME_SERVER)
    until = time.monotonic() + TTL_S + 1
    while time.monotonic() < until:
        program.use("aabb", timeout_s=8)  # several callers and waiters need further connections
        time.sleep(2)
    program.do("release")


def dead_connection_costs_no_lease(scene: Scene) -> None:
    host, program = connected(scene)
    program.use("abcd", timeout_s=AMPLE_S)
    program.do("hold")
    host.forget_connections()
    time.sleep(TTL_S + 1)
    program.do("release")


def dead_idle_connections_cost_no_error(scene: Scene) -> None:
    host, program = connected(scene)
    program.use("abcdefgh", timeout_s=AMPLE_S)  # fills a pool
    time.sleep(2)
    host.forget_connections()
    program.use()


def last_answer_serves_while_dns_hangs(scene: Scene) -> None:
    host, program = connected(scene, patience_s=AMPLE_S)
    host.drop(NAME_SERVER)
    host.break_connections()
    program.use()


def last_answer_serves_while_dns_fails(scene: Scene) -> None:
    host, program = connected(scene, patience_s=AMPLE_S)
    host.dns.fails = True
    host.break_connections()
    program.use()


def moved_name_is_followed(scene: Scene) -> None:
    host, program = connected(scene, patience_s=AMPLE_S)
    host.dns.addresses = (SPARE,)
    host.dns.delay_s = 1  # so the old answer is at hand before the new one
    host.drop(SERVER)
    program.use()


def slow_dns_is_waited_for(scene: Scene) -> None:
    host = scene.host()
    host.dns.delay_s = 3
    scene.program(host, patience_s=AMPLE_S).use()


def silent_first_address_is_passed_over(scene: Scene) -> None:
    host = scene.host()
    host.dns.addresses = (SPARE, SERVER)
    host.drop(SPARE)
    resolved = subprocess.check_output([*host.prefix, "getent", "ahosts", NAME], text=True)
    assert resolved.split()[0] == SPARE, "the resolver has put the silent address last"
    scene.program(host).use(timeout_s=AMPLE_S)


def _fails_in_time(scene: Scene, program: Program, timeout_s: float | None = None, limit_s: float = LIMIT_S) -> None:
    for label in [program.begin("use", name=name, timeout_s=timeout_s) for name in "abc"]:
        end = program.wait(label)
        assert end["error"].startswith(("Unavailable", "OutcomeUnknown")), f"the call ended with '{end['error']}'"
        is_late = scene.is_late(end["began"], end["at"], program, allowed_s=limit_s + OVERRUN_S)
        assert not is_late, f"a call with a limit of {limit_s} s took {end['at'] - end['began']:.1f} s"


def timeout_holds_while_dns_hangs(scene: Scene) -> None:
    host = scene.host()
    host.drop(NAME_SERVER)
    program = scene.program(host, patience_s=AMPLE_S)
    _fails_in_time(scene, program, LIMIT_S)
    host.restore(NAME_SERVER)
    program.use()


def patience_holds_while_dns_hangs(scene: Scene) -> None:
    host = scene.host()
    host.drop(NAME_SERVER)
    program = scene.program(host, patience_s=LIMIT_S)
    if scene.engine == "store":
        _fails_in_time(scene, program, limit_s=LIMIT_S + STORE_START_S)
    _fails_in_time(scene, program)


def timeout_holds_when_cut_off(scene: Scene) -> None:
    host, program = connected(scene)
    host.drop(SERVER, NAME_SERVER)
    _fails_in_time(scene, program, LIMIT_S)
    _fails_in_time(scene, program, LIMIT_S)  # by now, without a connection


def full_executor_delays_nothing(scene: Scene) -> None:
    program = scene.program(scene.host(), patience_s=AMPLE_S)
    program.do("fill_executor")
    program.use("aab")


def tls_checks_the_name(scene: Scene) -> None:
    scene.program(scene.host(), scene.urls.tls, patience_s=AMPLE_S).use()
    program = scene.program(scene.host(), scene.urls.uncertified)
    error = program.wait(program.begin("use", name="a"))["error"]
    # The text varies: the last of several attempts may have run out of time before it saw the certificate.
    assert error.startswith("Unavailable"), f"with a name that is not certified, the call ended with '{error}'"


def missing_certificate_file_is_named(scene: Scene) -> None:
    url = scene.urls.tls.replace(scene.tls.certificate.name, "typo.pem")
    program = scene.program(scene.host())
    error = program.wait(program.begin("use_at", url=url))["error"]
    assert re.search(r"typo\.pem|TLS file|tlscafile", error), f"the call ended with '{error}'"


def refusing_server_is_reported_and_used_again(scene: Scene) -> None:
    host, program = connected(scene)
    with stand_ins.refusing(host):
        _fails_in_time(scene, program, LIMIT_S)
    program.do("insist", name="d")


def hung_server_gets_few_connections(scene: Scene) -> None:
    host, program = connected(scene)
    program.do("limit_attempts", timeout_s=1)
    with stand_ins.hanging(host) as accepted:
        calls = [program.begin("insist", name=name) for name in MANY_NAMES]
        time.sleep(6)  # until the first requests have timed out, and the gate's free attempts are used
        began = time.monotonic()
        before = len(accepted)
        time.sleep(6)
        servers = len(scene.urls.redis_servers) or 1
        per_s = (len(accepted) - before) / servers / (time.monotonic() - began)
    program.do("limit_attempts", timeout_s=AMPLE_S)  # a busy machine cannot serve so many in a second
    assert accepted, "the client has never tried a new connection"
    for call in calls:
        program.finish(call)
    if scene.engine not in WITH_BOTO3:
        assert per_s <= OPENED_PER_S[scene.api], f"{per_s:.1f} connections a second to each server"


def _own_redis_servers(scene: Scene) -> list[redis.Redis]:
    scene.deploy_own_servers()
    return [scene.stack.enter_context(redis.Redis("127.0.0.1", server.port)) for server in scene.urls.redis_servers]


def full_server_lets_a_holder_finish(scene: Scene) -> None:
    servers = _own_redis_servers(scene)
    _, program = connected(scene)
    has_leases = scene.engine in WITH_LEASES
    if has_leases:
        program.do("hold")
    for server in servers:
        server.config_set("maxmemory", 1)
    error = program.wait(program.begin("use", name="b", timeout_s=LIMIT_S))["error"]
    assert "memory" in error, f"the call ended with '{error}'"
    if has_leases:
        time.sleep(TTL_S + 1)
        program.do("release")
    for server in servers:
        server.config_set("maxmemory", 0)
    program.do("insist", name="b")


def callers_share_the_last_connections(scene: Scene) -> None:
    servers = _own_redis_servers(scene) if scene.engine in ON_REDIS else []
    host, program = connected(scene, patience_s=AMPLE_S)
    for server in servers:
        clients = server.info("clients")
        server.config_set("maxclients", clients["connected_clients"] + clients.get("cluster_connections", 0) + 3)
    with contextlib.nullcontext() if servers else stand_ins.hanging_up(host):
        program.use(MANY_NAMES)


def server_without_connections_is_used_again(scene: Scene) -> None:
    host, program = connected(scene)
    with stand_ins.hanging_up(host):
        host.break_connections()
        _fails_in_time(scene, program, LIMIT_S)
    program.do("insist", name="d")


def idle_client_gives_connections_back(scene: Scene) -> None:
    host, program = connected(scene, patience_s=AMPLE_S)
    host.drop(SERVER)  # so that the calls overlap
    calls = [program.begin("insist", name=name) for name in MANY_NAMES]
    time.sleep(0.3)
    host.restore(SERVER)
    for call in calls:
        program.finish(call)
    program.use(MANY_NAMES)
    busy = host.most_connections()
    kept_s = LONG_SPARE_S if scene.engine in ("etcd", "store") else 0
    wait_for(
        lambda: host.most_connections() <= IDLE_CONNECTIONS,
        f"the client to close most of {busy} connections",
        within_s=kept_s + NEVER_S,
    )
    program.use()


def silent_listed_host_is_passed_over(scene: Scene) -> None:
    if scene.engine in ("quorum", "store"):
        url = scene.urls.plain.replace(f"node0.{DOMAIN}", SPARE)
    elif scene.engine == "zookeeper":  # it is a single server here, which a URL with three hosts would refuse
        url = re.sub(rf"{NAME}(:\d+)", rf"{SPARE}\1,\g<0>", scene.urls.plain)
    else:
        url = re.sub(rf"\w+\.{DOMAIN}(:\d+)", rf"{SPARE}\1,\g<0>,{SERVER}\1", scene.urls.plain, count=1)
    assert SPARE in url
    url = url.replace("directConnection=true", "replicaSet=rs0")  # MongoDB
    scene.program(scene.host(), url, patience_s=AMPLE_S).use()  # the very first use of a store needs all nodes
    host = scene.host()
    host.drop(SPARE)
    scene.program(host, url).use()


class Row(NamedTuple):
    fault: Callable[[Scene], None]
    engines: Collection[str]
    apis: tuple[str, ...] = ("sync", "aio")
    share: Collection[str] = ("redis", "postgres", "etcd", "store")
    """The engines on which CI runs this row for each push."""


ALL = set(DEPLOYMENTS)
WITH_LEASES = ALL - {"store"}
WITH_PARTITIONS = WITH_LEASES - {"quorum"}
WITH_OUR_DIALING = ALL - {"mongodb"}  # PyMongo looks names up and tries their addresses itself
WITH_TLS = ALL - {"sentinel", "cluster"}  # they announce their own ports, which lead past the front for TLS
WITH_BOTO3 = {"dynamodb", "minio"}  # it has its own pool, and no gate
WITH_CA_IN_URL = WITH_TLS - WITH_BOTO3 - {"kubernetes"}
WITH_SHARING = ON_REDIS | {"postgres", "mysql", "zookeeper"}
WITH_LISTED_HOSTS = {"sentinel", "cluster", "quorum", "store", "postgres", "etcd", "zookeeper", "mongodb"}

# The longest come first, so that all end at about the same time.
TABLE = (
    Row(cut_off_holder_is_told_first, WITH_LEASES),
    Row(cut_off_holder_with_a_second_renewer_is_told_first, {"redis", "postgres"}, share=()),
    Row(cut_off_command_stops_first, WITH_LEASES, ("run", "lead")),
    Row(cut_off_command_stops_first, WITH_PARTITIONS, ("each",)),
    Row(waiter_survives_an_outage, WITH_LEASES, share={"redis"}),
    Row(hanging_dns_costs_no_lease, WITH_LEASES & WITH_OUR_DIALING),
    Row(dead_connection_costs_no_lease, WITH_LEASES, share={"redis"}),
    Row(full_server_lets_a_holder_finish, ON_REDIS, share=()),
    Row(idle_client_gives_connections_back, ALL, ("sync",), share={"etcd", "store"}),
    Row(idle_client_gives_connections_back, ALL, ("aio",), share=()),
    Row(hung_server_gets_few_connections, ALL, ("sync",), share={"etcd"}),
    Row(hung_server_gets_few_connections, ALL, ("aio",), share=()),
    Row(callers_share_the_last_connections, WITH_SHARING - {"store"}, ("sync",), share=()),
    Row(callers_share_the_last_connections, WITH_SHARING, ("aio",), share=()),
    Row(server_without_connections_is_used_again, ALL, share=()),
    Row(silent_listed_host_is_passed_over, WITH_LISTED_HOSTS, share=()),
    Row(refusing_server_is_reported_and_used_again, ALL, share={"redis"}),
    Row(missing_certificate_file_is_named, WITH_CA_IN_URL, share={"etcd"}),
    Row(moved_name_is_followed, ALL),
    Row(dead_idle_connections_cost_no_error, ALL),
    Row(timeout_holds_while_dns_hangs, WITH_LEASES),
    Row(timeout_holds_when_cut_off, WITH_LEASES, share=()),
    Row(tls_checks_the_name, WITH_TLS),
    Row(slow_dns_is_waited_for, ALL),
    Row(patience_holds_while_dns_hangs, ALL),
    Row(last_answer_serves_while_dns_hangs, WITH_OUR_DIALING),
    Row(last_answer_serves_while_dns_fails, WITH_OUR_DIALING, share=()),
    Row(silent_first_address_is_passed_over, WITH_OUR_DIALING),
    Row(full_executor_delays_nothing, ALL, ("aio",)),
)


class Case(NamedTuple):
    fault: Callable[[Scene], None]
    engine: str
    api: str
    is_in_share: bool = False


CASES = {
    f"{row.fault.__name__}-{engine}-{api}": Case(row.fault, engine, api, engine in row.share)
    for row in TABLE
    for api in row.apis
    for engine in sorted(row.engines)
}
