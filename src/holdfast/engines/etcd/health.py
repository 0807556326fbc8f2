"""Collects the status, settings, disk statistics and clock of each etcd server, for `holdfast doctor`.

Each server is queried directly, both over gRPC and at its HTTP metrics endpoint. No data is written, although etcd
itself handles a login as a write.
"""

import contextlib
import email.utils
import http.client
import re
from functools import partial
from typing import Any

from ..._transport import http_dialing
from ..._transport.operations import run, unwrap
from ..._util.clock import monotonic, wall
from ..._util.secret_url import hide_variables
from ...errors import HoldfastError, Misuse
from ..common.facts import ClockOffset, EngineFacts, NodeFacts, ServerAccess, ask_each, measure, one_line
from .connection import EtcdConnection
from .engine import EtcdEngine
from .errors import PermissionDenied
from .members import ClusterMembers
from .replies import fields
from .requests import MEMBERS, EtcdRequest, first_message
from .target import EtcdTarget

MAX_METRICS_BYTES = 4 << 20
"""How much of a member's metrics is read. They usually have about 100 kB."""

METRICS = (
    "etcd_disk_wal_fsync_duration_seconds_count",
    "etcd_disk_backend_commit_duration_seconds_count", "etcd_server_quota_backend_bytes", "etcd_server_has_leader",
    "etcd_server_leader_changes_seen_total",
)  # fmt: skip
FSYNC = "etcd_disk_wal_fsync_duration_seconds"


def read_facts(engine: EtcdEngine, timeout_s: float, measure_s: float) -> EngineFacts:
    """Read the settings and state of each server in an etcd cluster, and measure response times."""
    members = ClusterMembers(engine.target)
    nodes = ask_each([(name, partial(_ask_member, members, at, timeout_s)) for at, name in enumerate(members.names)])
    facts: dict[str, str] = {}
    with contextlib.closing(engine.blocking_link()) as link:
        trips_s = measure(lambda: link.call(engine.ping(), timeout_s), measure_s / 2)
        read = engine.read("holdfast doctor", ())
        pairs_s: list[float] = []
        try:
            pairs_s = measure(lambda: (link.call(read, timeout_s), link.call(read, timeout_s)), measure_s / 2)
        except Misuse as refused:
            facts["refused"] = str(refused)
    nodes = [*nodes, NodeFacts("the cluster", trips_s=trips_s, pairs_s=pairs_s)]
    target = engine.target
    tls = target.tls
    has_login = bool(target.user) and not members.is_authentication_off
    access = ServerAccess(
        tuple(host for host, _ in target.hosts),
        login=has_login or (tls is not None and tls.has_certificate),
        encrypted=tls is not None,
        verified=tls is not None and tls.context().check_hostname,
    )
    return EngineFacts("etcd", nodes, facts, least_ttl_s=engine.capabilities.min_ttl_s, access=access)


@hide_variables
def _ask_member(members: ClusterMembers, member: int, timeout_s: float) -> NodeFacts:
    members.current = member
    with contextlib.closing(EtcdConnection(members, timeout_s)) as connection:
        run(members.check_access(member), lambda requests: connection.exchange(requests, timeout_s))
        status, member_list = connection.exchange([_STATUS, MEMBERS], timeout_s)
    facts: dict[str, str] = {}
    unread: dict[str, str] = {}
    if isinstance(status, PermissionDenied):
        unread["status"] = f"etcd 3.5 shows a member's status only to administrators, and not to {members.target.who}"
    else:
        facts |= unwrap(status)
    if isinstance(member_list, HoldfastError):
        unread["members"] = str(member_list)
    else:
        _, votes = member_list
        facts |= {"members": str(len(votes)), "voting_members": str(sum(votes))}
    clock: ClockOffset | None = None
    try:
        metrics, clock = _metrics(members.target, member, timeout_s)
        facts |= metrics
    except (OSError, http.client.HTTPException, ValueError) as error:
        unread["metrics"] = one_line(error) or type(error).__name__
    return NodeFacts(members.names[member], facts, unread, clock)


def _parse_status(message: bytes) -> dict[str, str]:
    found = fields(message)
    status: dict[int, Any] = dict(found)
    header = dict(fields(status.get(1, b"")))
    return {
        "version": status.get(2, b"").decode(errors="replace"),
        "db_bytes": str(status.get(3, 0)),
        "leader": f"{status.get(4, 0):x}",
        "member": f"{header.get(2, 0):x}",
        "cluster": f"{header.get(1, 0):x}",
        "learner": "yes" if status.get(10, 0) else "no",
        "errors": "; ".join(text.decode(errors="replace").strip() for field, text in found if field == 8),
    }


_STATUS = EtcdRequest(b"/etcdserverpb.Maintenance/Status", (b"",), first_message(_parse_status), reads=True)


def _metrics(target: EtcdTarget, member: int, timeout_s: float) -> tuple[dict[str, str], ClockOffset | None]:
    """Return the metrics of an etcd server, and an estimate of how far its clock differs from this machine's."""
    host, port = target.hosts[member]
    tls = target.tls.new_context("http/1.1") if target.tls else None
    with contextlib.closing(http_dialing.connect(host, port, timeout_s, tls)) as connection:
        sent = wall()
        started = monotonic()
        connection.request("GET", "/metrics")
        reply = connection.getresponse()
        took_s = monotonic() - started
        text = reply.read(MAX_METRICS_BYTES).decode(errors="replace")
    if reply.status != 200:
        raise ValueError(f"etcd answered GET /metrics with the HTTP status {reply.status} {reply.reason}")
    clock: ClockOffset | None = None
    with contextlib.suppress(TypeError, ValueError):
        date = email.utils.parsedate_to_datetime(reply.headers["Date"]).timestamp()
        # The server reports its time in whole seconds, so its clock is half a second ahead of that on average.
        clock = ClockOffset(date + 0.5 - (sent + took_s / 2), 0.5 + took_s / 2)
    return metrics_of(text), clock


def metrics_of(text: str) -> dict[str, str]:
    """Return those metrics of an etcd server that ``holdfast doctor`` needs, parsed from text."""
    values = dict(re.findall(r"^(\w+) ([^ \n]+)", text, re.MULTILINE))
    found = {name: f"{float(values[name]):.0f}" for name in METRICS if name in values}
    count = float(values.get(f"{FSYNC}_count", 0))
    for bucket_s, below in re.findall(rf'^{FSYNC}_bucket{{le="([^"]+)"}} ([^ \n]+)', text, re.MULTILINE):
        if count and float(below) >= 0.99 * count:
            found["wal_fsync_p99_s"] = bucket_s
            break
    return found
