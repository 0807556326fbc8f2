"""Internal, except for `machine.watch_pauses`. Each engine's ``health.py`` reads its settings, and its module here
judges them without I/O. The modules' docstrings make docs/reference/doctor.md.

``holdfast doctor`` checks whether an engine and this machine are fit for locks. Each finding has a severity, and says
what is wrong, why it matters and how to fix it. The option ``--accept`` takes the names of the checks below.

| severity | meaning |
| --- | --- |
| unsafe | An ordinary event, such as a restart, can give a lock two holders or lose a write; or locks do not work. |
| risky | A rarer event can do the same damage. |
| unknown | A setting could not be read, and may be unsafe. Grant the permission, or check the setting yourself. |
| note | This is good to know, but safe. |

Without ``--try-lock``, the doctor changes no data. On Redis it tries the commands that locks need, and on PostgreSQL
and SQLite it reads the user's permissions. On other engines it only reads, so it cannot detect a missing write
permission.

``--json`` prints one object. ``verdict`` is the worst severity, and ``findings`` is a list of ``{severity, check, what,
why, fix, where}``, in which a check that passed has the severity ``fine``. The measurements are in ``round_trip``,
``lock_calls``, ``ttl`` and ``machine``, and the settings in ``settings`` and ``servers``.
"""

from dataclasses import dataclass
from types import ModuleType

from .._util.numbers import percentile
from ..contract import Engine
from ..core.locks.options import DEFAULT_TTL_S
from ..engines.common.facts import EngineFacts, read_facts
from . import access, document, etcd, liveness, postgres, quorum, redis, redis_failover, sqlite, ttl, zookeeper
from . import machine as machines
from .findings import Finding, by_severity
from .machine import Machine
from .ttl import TtlSuggestion

TIMEOUT_S = 5.0
MEASURE_S = 1.0
WATCH_S = 2.0
"""The defaults of `examine`."""

RULES: dict[str, ModuleType] = {
    "redis": redis,
    "quorum": quorum,
    "zookeeper": zookeeper,
    "etcd": etcd,
    "postgres": postgres,
    "sqlite": sqlite,
}
"""The module that judges each engine; `document` judges all others. Each has a function ``judge``."""

SERVER_PAUSES = {"redis": redis.server_pause_s, "etcd": etcd.server_pause_s}
"""For the engines that report it: how long a server stalls, in seconds."""

FAILOVERS = {"redis": redis_failover.failover_s}
"""For the engines that report it: how long a failover takes, in seconds.

This does not lengthen the suggested TTL, since a lease that is lost in a failover is safe. `ttl.failover` notes it.
"""


@dataclass(frozen=True, slots=True)
class DoctorReport:
    """The measurements, and the findings with the worst first."""

    facts: EngineFacts
    machine: Machine
    ttl_s: float
    suggestion: TtlSuggestion
    findings: list[Finding]


def examine(
    engine: Engine,
    *,
    ttl_s: float | None = None,
    timeout_s: float = TIMEOUT_S,
    measure_s: float = MEASURE_S,
    watch_s: float = WATCH_S,
) -> DoctorReport:
    """Check an engine and this machine.

    ``ttl_s`` is the TTL in use, by default the URL's or 15 s. ``timeout_s`` is for each reply. Round trips are measured
    for ``measure_s``, and stalls of this process for ``watch_s``.

    Raises `Unavailable`, `Misuse` or `Unsupported` if the engine cannot be reached or used.
    """
    facts = read_facts(engine, timeout_s=timeout_s, measure_s=measure_s)
    machine = machines.examine(watch_s)
    used_s = ttl_s or facts.ttl_s or DEFAULT_TTL_S
    suggestion = suggest_ttl(facts, machine)
    findings = [
        *judge(facts),
        *machines.judge(machine),
        *liveness.judge(facts.engine),
        *ttl.judge(used_s, suggestion, facts.least_ttl_s, facts.most_ttl_s),
    ]
    return DoctorReport(facts, machine, used_s, suggestion, by_severity(findings))


def judge(facts: EngineFacts) -> list[Finding]:
    """Return the findings on an engine's settings."""
    if facts.engine == "memory":
        what = "this engine only works within one process"
        why = "other processes do not see its locks"
        return [Finding("note", "scope", what, why, "to lock between processes, use the URL of a server, or sqlite://")]
    found: list[Finding] = RULES.get(facts.engine, document).judge(facts)
    return found if facts.access is None else found + access.judge(facts.access)


def suggest_ttl(facts: EngineFacts, machine: Machine) -> TtlSuggestion:
    """Suggest a TTL by the stalls of ``machine`` and the round trips in ``facts``."""
    trips_s = [took_s for node in facts.nodes for took_s in node.trips_s]
    calls_s = [took_s / 2 for node in facts.nodes for took_s in node.pairs_s]
    server_pause_s = SERVER_PAUSES.get(facts.engine)
    failover_s = FAILOVERS.get(facts.engine)
    return ttl.suggest(
        worst_pause_s=machine.pauses.worst_s,
        trip_p99_s=max(percentile(trips_s, 0.99), percentile(calls_s, 0.99)),
        server_pause_s=server_pause_s(facts) if server_pause_s else 0.0,
        failover_s=failover_s(facts) if failover_s else None,
        least_ttl_s=facts.least_ttl_s,
        most_ttl_s=facts.most_ttl_s,
    )
