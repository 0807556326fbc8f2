"""Collects facts about the servers of a ZooKeeper ensemble, for `holdfast doctor`.

Each server is queried with ZooKeeper's four-letter commands, such as ``conf`` and ``mntr``. What these do not reveal,
for example because they are disabled, is read from its HTTP admin server. An ordinary client session is also opened and
closed. No znode is created.
"""

import http.client
import json
import re
from contextlib import closing
from functools import partial
from typing import Any, override

from ..._transport import dialing, http_dialing
from ...contract import Request
from ...errors import Misuse, Unavailable
from ..common.facts import EngineFacts, NodeFacts, ServerAccess, ask_each, measure, one_line
from .engine import ZooKeeperEngine
from .history import SeenWrites
from .links import ZooKeeperLink
from .requests import Exists, GetData, NoNodeError
from .session import ZooKeeperSession
from .state import Operation
from .target import MIN_TTL_S, ttl_within

MAX_BYTES = 1 << 20
ADMIN_PORT = 8080
CONF = ("tickTime", "minSessionTimeout", "maxSessionTimeout", "initLimit", "syncLimit", "serverId", "clientPort")
MNTR = (
    "zk_cnt_fsynctime",
    "zk_cnt_sync_processor_batch_size",
    "zk_p99_fsynctime",
    "zk_outstanding_requests",
    "zk_quorum_size",
    "zk_synced_followers",
)


class _ObserverSession(ZooKeeperSession):
    """The session of ``holdfast doctor``. It accepts any session timeout that is granted, and creates no znodes."""

    @override
    def _prepare(self) -> None:
        self._become_ready()


class _HealthLink(ZooKeeperLink):
    session_type = _ObserverSession


def read_facts(engine: ZooKeeperEngine, timeout_s: float, measure_s: float) -> EngineFacts:
    """Read the settings and state of each ZooKeeper server, and measure the response times."""
    target = engine.target
    facts: dict[str, str] = {}
    with closing(_HealthLink(target, engine.namespace, engine.continuity, SeenWrites())) as link:
        trips_s = measure(lambda: link.call(engine.ping(), timeout_s), measure_s / 2)
        granted_s = link.session.client.granted_s
        read = engine.read("holdfast doctor", ())
        pairs_s: list[float] = []
        try:
            facts["in_use"] = "yes" if link.call(_CHECK_ACCESS, timeout_s) else "no"
            pairs_s = measure(lambda: (link.call(read, timeout_s), link.call(read, timeout_s)), measure_s / 2)
        except Misuse as refused:
            facts["refused"] = str(refused)
        if target.chroot:
            facts["chroot"] = "stands" if link.call(_CHROOT_EXISTS, timeout_s) else "missing"
    facts |= {"session_asked_s": f"{target.session_timeout_s:g}", "session_granted_s": f"{granted_s:g}"}
    tls = bool(target.options.get("use_ssl"))
    nodes = ask_each([(host, partial(_ask_server, host, tls, timeout_s)) for host in target.hosts.split(",")])
    limits = [float(node.says["maxSessionTimeout"]) / 1000 for node in nodes if "maxSessionTimeout" in node.says]
    if granted_s < target.session_timeout_s - 0.001:
        limits.append(granted_s)
    nodes.append(NodeFacts("the ensemble", trips_s=trips_s, pairs_s=pairs_s))
    options = target.options
    access = ServerAccess(
        tuple(_address(host)[0] for host in target.hosts.split(",")),
        login=bool(options.get("auth_data") or options.get("sasl_options")) and not target.is_open,
        encrypted=tls,
        verified=tls and bool(options["verify_certs"] and options["check_hostname"]),
    )
    return EngineFacts(
        "zookeeper", nodes, facts, ttl_s=target.ttl_s, least_ttl_s=MIN_TTL_S,
        most_ttl_s=ttl_within(min(limits)) if limits else None, access=access,
    )  # fmt: skip


def _chroot_exists(link: Any) -> Operation[bool]:
    (reply,) = yield [Exists(link.state.target.chroot, None)]
    return link.state.checked(reply, wrote=False) is not None


def _check_access(link: Any) -> Operation[bool]:
    """Return whether holdfast's data exist. Raises `Misuse` if the link's user may not read them."""
    (reply,) = yield [GetData(f"{link.state.space}/t", None)]
    if isinstance(reply, NoNodeError):
        return False
    link.state.checked(reply, wrote=False)
    return True


_CHECK_ACCESS: Request[bool] = Request("look", _check_access, bool)
_CHROOT_EXISTS: Request[bool] = Request("look", _chroot_exists, bool)


def _ask_server(host: str, tls: bool, timeout_s: float) -> NodeFacts:
    facts: dict[str, str] = {}
    unread: dict[str, str] = {}
    if tls:
        unread["words"] = (
            "ZooKeeper's status commands (four-letter words) do not work over TLS, and this ensemble requires TLS"
        )
        return NodeFacts(host, facts, unread)
    srvr = _ask_word(host, "srvr", timeout_s)
    if srvr is None:
        unread["srvr"] = "not in its 4lw.commands.whitelist"
    elif "Mode: " not in srvr:
        return NodeFacts(host, trouble=f"{host} does not serve clients now: {one_line(srvr)[:200]}")
    else:
        facts["mode"] = _line_after("Mode: ", srvr)
        facts["version"] = _line_after("Zookeeper version: ", srvr).partition("-")[0]
        facts["latency_ms"] = _line_after("max: ", srvr)
    conf = _ask_word(host, "conf", timeout_s)
    if conf is not None:
        pairs = dict(line.split("=", 1) for line in conf.splitlines() if "=" in line)
        facts |= {name: pairs[name].strip() for name in CONF if name in pairs}
        facts["ensemble"] = str(sum(bool(re.match(r"server\.\d+$", name)) for name in pairs) or 1)
    mntr = _ask_word(host, "mntr", timeout_s)
    if mntr is not None:
        found = dict(line.split("\t", 1) for line in mntr.splitlines() if "\t" in line)
        facts |= {name: found[name] for name in MNTR if name in found}
    _ask_admin_server(host, facts, unread, timeout_s)
    if conf is None and "maxSessionTimeout" not in facts:
        unread["conf"] = (
            "the command conf is not in the server's 4lw.commands.whitelist, and there is no admin server on port 8080"
        )
    return NodeFacts(host, facts, unread)


def _line_after(label: str, text: str) -> str:
    return text.partition(label)[2].partition("\n")[0].strip()


def _ask_word(host: str, word: str, timeout_s: float) -> str | None:
    """Send a four-letter command such as "srvr" to a server.

    Return the reply, or None if the command is not allowed.
    """
    try:
        with dialing.connect(*_address(host), timeout_s) as connection:
            connection.settimeout(timeout_s)
            connection.sendall(word.encode())
            reply = bytearray()
            while len(reply) < MAX_BYTES and (piece := connection.recv(1 << 16)):
                reply += piece
    except OSError as error:
        raise Unavailable(f"no connection to ZooKeeper at {host}: {error}") from error
    text = reply.decode(errors="replace")
    return None if "is not executed because it is not in the whitelist" in text or not text else text


def _address(host: str) -> tuple[str, int]:
    name, _, port = host.rpartition(":")
    return name.removeprefix("[").removesuffix("]"), int(port)


def _ask_admin_server(host: str, facts: dict[str, str], unread: dict[str, str], timeout_s: float) -> None:
    """Add the settings that the HTTP admin server reports to ``facts``, or the reason for a failure to ``unread``."""
    try:
        config = _ask_admin(host, "configuration", timeout_s)
        if str(config.get("client_port", "")) != host.rpartition(":")[2]:
            raise ValueError(
                "port 8080 is not the admin port of this ZooKeeper server: it seems to belong to a different server"
            )
        properties = _ask_admin(host, "system_properties", timeout_s)
    except (OSError, http.client.HTTPException, ValueError, AttributeError) as error:
        unread["forceSync"] = (
            f"only the admin server reports this setting, and it did not answer: {one_line(error)[:200]}"
        )
        return
    names = {"tick_time": "tickTime", "min_session_timeout": "minSessionTimeout"}
    names |= {"max_session_timeout": "maxSessionTimeout", "init_limit": "initLimit", "sync_limit": "syncLimit"}
    facts |= {names[name]: str(value) for name, value in config.items() if name in names}
    facts["forceSync"] = str(properties.get("zookeeper.forceSync", "yes"))


def _ask_admin(host: str, command: str, timeout_s: float) -> dict[str, Any]:
    with closing(http_dialing.connect(_address(host)[0], ADMIN_PORT, min(timeout_s, 1.0))) as connection:
        connection.request("GET", f"/commands/{command}")
        reply: dict[str, Any] = json.loads(connection.getresponse().read(MAX_BYTES))
        return reply
