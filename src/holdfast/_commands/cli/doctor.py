"""The verb ``holdfast doctor``, which checks whether an engine's settings are safe for locks.

``--try-lock`` acquires, renews and releases the lock ``holdfast doctor``, and subscribes as a waiter does. It writes
what any first client writes, such as PostgreSQL's tables.

| check | severity | finding |
| --- | --- | --- |
| lock | unsafe | One of these steps failed. |
| lock | note | The lock is busy, or held back by a recovery delay. |

``--store NAME`` checks the data servers of a sharded store. Give the doctor the URL of the engine that lists them.

| check | severity | finding |
| --- | --- | --- |
| store eviction | unsafe | A node of a strict store evicts keys. |
| store eviction | risky | A node of a cache evicts by ``allkeys-random``. |
| store nodes | unsafe | Too few nodes have all their data. |
| store nodes | risky | Some nodes do not answer, refuse writes, or lack data. |
| store purging | risky | Deleted keys stay in memory, because a node is down or a change of nodes is unfinished. |
| store persistence | note | Some nodes do not sync every write to disk. |
"""

import json
import sys
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

import click

from ..._util.secret_url import SecretUrl
from ...contract import Engine
from ...doctor import TIMEOUT_S, WATCH_S, examine, recovery_delay
from ...doctor.findings import Finding, Findings, by_severity, called, fine, note, run, unsafe
from ...engines import engine_for
from ...engines.common.facts import EngineFacts
from ...errors import HoldfastError, Misuse
from ..core_access import current_delay, drive
from .doctor_output import as_document, print_report
from .engine_options import engine_url, lacks_file, look_only, name_engine
from .output import UNSAFE
from .parameters import URL, DurationType, as_duration, flag_option, list_option, time_option
from .verbs import Verb

LOCK_NAME = "holdfast doctor"
HOLD_S = 60.0

HELP = """\
Check whether an engine is set up safely for locks. Say what is unsafe, why, and what to change.

\b
  holdfast doctor redis://localhost
  holdfast doctor --all                              # HOLDFAST_URL, or the embedded engine; also shows what is fine
  holdfast doctor redis://cache --strict --accept replicas       # for CI: exit code 78 unless everything is fine
  holdfast doctor etcd://h1,h2,h3 --store sessions   # also the servers that keep the data of this store
  holdfast doctor etcd://h1,h2,h3 --ttl 5 --json | jq '.findings[] | select(.severity == "unsafe")'

The doctor also measures round trips, clocks and the pauses of this machine, and suggests a ttl_s. So run it where your
program runs, and for longer, as with --for 10m. It changes no data, unless you pass --try-lock.
docs/reference/doctor.md lists all findings, and the fields of --json.

\b
Exit codes: 78 an unsafe finding; 2 a wrong URL or login; 69 the engine cannot be reached.
"""


@click.command("doctor", cls=Verb, help=HELP)
@click.argument("url", type=URL, required=False)
@click.option(
    "--namespace",
    default="",
    envvar="HOLDFAST_NAMESPACE",
    metavar="NAME",
    help="The namespace that your programs use for their locks.",
)
@time_option(
    "--ttl",
    "ttl_s",
    type=DurationType(most=365 * 86400, above_zero=True),
    help=(
        "The lease length (TTL) that your programs use. It is checked against the measured network delays "
        "and process stalls."
    ),
)
@time_option(
    "--for",
    "watch_s",
    type=DurationType(0.01, 3600),
    default=as_duration(WATCH_S),
    help="Spend TIME watching for scheduling stalls: moments in which this machine does not let a process run.",
)
@time_option(
    "--timeout",
    "timeout_s",
    type=DurationType(0.1, 600),
    default=as_duration(TIMEOUT_S),
    help="Wait at most TIME for each reply of the engine.",
)
@click.option(
    "--store",
    "stores",
    multiple=True,
    metavar="NAME",
    help=(
        "Also check the nodes of the store NAME, which was created on this engine with `holdfast store "
        "create`. Repeatable."
    ),
)
@list_option(
    "--accept",
    metavar="CHECK,…",
    help="Do not let the named checks affect the exit code. Problems that they find are still shown, as notes.",
)
@flag_option(
    "--strict",
    help=(
        "Exit with code 78 if any finding is unsafe, risky or unknown. By default, only unsafe findings cause this "
        "exit code."
    ),
)
@flag_option(
    "--try-lock",
    help=(
        "Also acquire, renew and release the lock 'holdfast doctor'. This writes to the engine, and sets it up as the "
        "first client would."
    ),
)
@flag_option("--all", "everything", help="Also show the checks that passed, and the configuration of each server.")
@flag_option("--json", "as_json", help="Print the report as JSON.")
def command(
    url: SecretUrl | None,
    namespace: str,
    stores: tuple[str, ...],
    accept: list[str] | None,
    strict: bool,
    try_lock: bool,
    everything: bool,
    as_json: bool,
    **times: Any,
) -> None:
    target = engine_url(url, "creates" if try_lock else "reads")
    engine = engine_for(target, namespace)
    name_engine(target, engine.capabilities.scope)
    look_only(engine)
    report = examine(engine, **times)
    found = [*report.findings, *judge_delay(engine, report.facts), *judge_stores(engine, stores)]
    if try_lock:
        found += run(real_lock, engine_for(target, namespace))
    report = replace(report, findings=accepted(found, accept or ()))
    if as_json:
        click.echo(json.dumps(as_document(report, str(target)), indent=2))
    else:
        print_report(report, everything)
    bad = ("unsafe", "risky", "unknown") if strict else ("unsafe",)
    if any(finding.severity in bad for finding in report.findings):
        sys.exit(UNSAFE)


def judge_delay(engine: Engine, facts: EngineFacts) -> list[Finding]:
    """Return the finding on the recovery delay, which a client reads."""
    if facts.engine in ("memory", "redis", "quorum"):
        return []  # a client would write to Redis, so the rules for Redis read its marker themselves
    reports = [facts.says, *(node.says for node in facts.nodes)]
    is_unused = any(says.get("schema") == "missing" or says.get("in_use") == "no" for says in reports)
    if is_unused or lacks_file(engine):
        return recovery_delay.judge(None)  # a client would set up the engine
    from ...sync import Client

    try:
        with Client(engine, liveness_dir="") as client:  # it would make the folder
            return recovery_delay.judge(drive(current_delay(client.session)))
    except HoldfastError as error:
        return recovery_delay.judge(None, str(error))


@called("lock")
def real_lock(engine: Engine) -> Findings:
    """Use a lock as a program would, and report whether that works."""
    from ...sync import Client

    try:
        with Client(engine) as client:
            lease = client.lock(LOCK_NAME, max_hold_s=HOLD_S).try_acquire()
            if lease is not None:
                with lease:
                    lease.extend(2 * HOLD_S)  # which returns once a renewal is confirmed
            drive(client.session.listen())  # as a waiter does
    except HoldfastError as error:
        why = "programs that use this URL get the same error"
        yield unsafe(f"a lock does not work: {error}", why, "remove the cause that the error names")
        return
    if lease is None:
        why = "another doctor holds the lock, or locks are held back after a loss"
        yield note("the engine has answered that the lock is busy", why, "run the doctor again")
    else:
        yield fine("a lock was acquired, renewed and released")


def judge_stores(engine: Engine, names: Sequence[str]) -> list[Finding]:
    """Check the nodes of the stores called ``names``, and return all findings. Nothing is modified."""
    if not names:
        return []
    from ...store.client.admin import StoreAdmin
    from ...store.client.checks import judge
    from ...sync import Client

    with Client(engine, liveness_dir="") as client:
        return [
            finding for name in dict.fromkeys(names) for finding in judge(StoreAdmin(client, name).status(passive=True))
        ]


def accepted(findings: Sequence[Finding], checks: Sequence[str]) -> list[Finding]:
    """Return the findings, with those named by ``--accept`` lowered to notes. Raises `Misuse` for an unknown name."""
    known = sorted({finding.check for finding in findings})
    if missing := set(checks).difference(known):
        raise Misuse(f"--accept: no check is called {', '.join(sorted(missing))}; the checks are {', '.join(known)}")
    return by_severity(
        replace(finding, severity="note", what=f"{finding.what} (accepted)")
        if finding.check in checks and finding.severity in ("unsafe", "risky", "unknown")
        else finding
        for finding in findings
    )
