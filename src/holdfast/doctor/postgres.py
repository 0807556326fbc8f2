"""Check whether the settings of a PostgreSQL server are safe for locks.

| check | severity | finding |
| --- | --- | --- |
| fsync | unsafe | ``fsync`` is off. |
| full_page_writes | unsafe | ``full_page_writes`` is off. |
| synchronous_commit | risky | The URL turns it off, or sets it to ``local`` although there are synchronous standbys. |
| standbys | risky | Replication is asynchronous, or commits wait for a standby and none is connected. |
| standbys | unknown | The user may not read whether the standbys are synchronous. |
| standbys | note | There is no standby. |
| spare_standbys | note | More standbys may confirm a commit than must, so some may lack the latest commits. |
| primary | unsafe | The server is a standby, or read-only. |
| pooler | unsafe | A connection pooler is in statement mode, or is used with ``ends_with_connection``. |
| pooler | note | A connection pooler is used without ``listen_url``. |
| rights | unsafe | The role may not create or use the schema. |
| connections | risky | 80 % of the allowed connections are in use. |
| timeouts | risky | A statement, lock or transaction timeout is below one second. |
| idle | note | Idle connections are closed within a minute. |
| idle_in_transaction | risky | A transaction has been idle for 10 minutes. |
| idle_in_transaction | note | The server never ends idle transactions. |
| autovacuum | risky | ``autovacuum`` is off. |
| version | unsafe | PostgreSQL is older than 12. |
"""

import re

from .._util.numbers import duration
from ..continuity import LONGEST_RECOVERY_DELAY_S
from ..engines.common.facts import EngineFacts, NodeFacts
from .findings import Finding, fine, note, number, of_nodes, risky, run, unknown, unsafe
from .shared import clock

OLDEST = 12
CLOCK_WHY = (
    "fencing tokens and lease expiry times come from the server's clock. If a standby whose clock differs "
    "takes over, leases expire too early or too late, and new tokens may be lower than old ones"
)
SHORT_MS = 1000
"""A shorter timeout, such as ``statement_timeout``, would cancel statements that wait for the disk or a busy row."""

SHORT_IDLE_S = 60.0
"""A shorter ``idle_session_timeout`` would close healthy connections, such as the one for signals."""

FORGOTTEN_S = 600.0
"""A transaction that has been idle for longer was probably forgotten."""

FULL = 0.8
"""The share of the server's connections that may be in use before that is a risk."""

OR_DIRECT = (
    ". If the address is a proxy that gives each connection a session of its own, as Neon's without -pooler does, "
    "add ?direct=true instead"
)

# synchronous_standby_names is "[FIRST|ANY] COUNT (NAME, ...)", or only the names, of which one must confirm.
_STANDBY_LIST = re.compile(r"\s*(?:FIRST|ANY)?\s*(\d+)\s*\((.*)\)\s*", re.IGNORECASE | re.DOTALL)
_STANDBY_NAME = re.compile(r'"((?:[^"]|"")*)"|([^\s,]+)')


def judge(facts: EngineFacts) -> list[Finding]:
    """Check whether the settings of a PostgreSQL server are safe for locks."""
    found = of_nodes(facts.nodes, version, primary, fsync, full_page_writes, synchronous_commit, standbys)
    found += of_nodes(facts.nodes, spare_standbys)
    found += of_nodes(facts.nodes, pooler, rights, connections, timeouts, idle, idle_in_transaction, autovacuum)
    return found + run(clock, facts.nodes, CLOCK_WHY)


def version(node: NodeFacts) -> Finding:
    release = node.says["server_version"].split(" ")[0]
    if int(release.split(".")[0]) < OLDEST:
        return unsafe(
            f"PostgreSQL {release} is too old for holdfast",
            f"locks need PostgreSQL {OLDEST} or newer",
            f"upgrade to PostgreSQL {OLDEST} or newer",
        )
    return fine(f"PostgreSQL {release}")


def primary(node: NodeFacts) -> Finding | None:
    if node.says["in_recovery"] == "t":
        return unsafe(
            "this server is a standby",
            "a standby accepts no writes, so no lock can be acquired on it",
            "use the URL of the primary; or name all hosts in the URL, so that holdfast finds the primary",
        )
    if node.says["transaction_read_only"] == "on":
        return unsafe(
            "default_transaction_read_only is on",
            "transactions cannot write, so no lock can be acquired",
            f'ALTER ROLE "{node.says["user"]}" SET default_transaction_read_only = off',
        )
    return None


def fsync(node: NodeFacts) -> Finding:
    if node.says["fsync"] != "on":
        return unsafe(
            "fsync is off",
            ("if the machine crashes, the database may be damaged, and held locks and cells may be lost or wrong"),
            "set fsync = on",
        )
    return fine("fsync is on")


def full_page_writes(node: NodeFacts) -> Finding | None:
    if node.says["full_page_writes"] == "on":
        return None
    return unsafe(
        "full_page_writes is off",
        "if the power fails while a page is being written, the page is damaged, and with it the locks or cells on it",
        "set full_page_writes = on, unless the file system always writes whole pages",
    )


def synchronous_commit(node: NodeFacts) -> Finding:
    setting = node.says["synchronous_commit"]
    standby_names = node.says["synchronous_standby_names"]
    if "turns_commits_on" in node.says:
        return fine(f"synchronous_commit is {setting} by default, but holdfast turns it on for its own commits")
    if setting == "off":
        window_s = 3 * number(node, "wal_writer_delay", 200) / 1000
        return risky(
            "the URL turns synchronous_commit off",
            (
                f"if the server crashes, locks acquired and values stored in the last {duration(window_s)} are "
                "lost. Another client can then acquire a lock that is still in use; the first client finds out "
                "at its next renewal"
            ),
            "remove synchronous_commit from the options in the URL",
        )
    if setting == "local" and standby_names:
        return risky(
            "the URL sets synchronous_commit to local, so commits do not wait for the synchronous standbys",
            "after a failover, the newest locks may be missing, and another client can acquire a lock that is still "
            "held",
            "remove synchronous_commit from the options in the URL",
        )
    return fine(f"synchronous_commit is {setting}")


def standbys(node: NodeFacts) -> Finding:
    says = node.says
    count = int(number(node, "standbys"))
    synchronous = int(number(node, "sync_standbys"))
    hidden = int(number(node, "hidden_standbys"))  # this user may not read their state
    standby_names = says["synchronous_standby_names"]
    if standby_names and not count:
        return risky(
            f"synchronous_standby_names is '{standby_names}', but no standby is connected",
            "every commit waits for a standby, so no lock can be acquired",
            "start the standby, or set synchronous_standby_names = ''",
        )
    if not count:
        return note(
            "this is a single server without standbys",
            (
                "while the server is down, no lock can be acquired or renewed, so held locks may expire. On the "
                "other hand, there is no failover that could lose a lock"
            ),
        )
    if hidden and not synchronous and standby_names:
        return unknown(
            f"{hidden} standbys are connected, but this user may not read whether they are synchronous",
            "a failover to an asynchronous standby can lose the newest locks",
            f'GRANT pg_monitor TO "{says["user"]}"',
        )
    if not standby_names or (not synchronous and not hidden):
        # The right that shows the state of a standby also shows when the server was promoted.
        or_grant = (
            f'. If the standbys stay asynchronous, GRANT pg_read_all_stats TO "{says["user"]}", so that a client '
            "that comes long after a failover does not wait"
        )
        return risky(
            "the standbys are asynchronous",
            (
                "after a failover, the newest locks may be missing on the new primary. Another client can then "
                "acquire a lock that is still in use; the first client finds out at its next renewal. To make that "
                f"rare, clients acquire no free lock for up to {LONGEST_RECOVERY_DELAY_S:g} s, even after a clean "
                "switchover"
            ),
            (
                "set synchronous_standby_names = 'ANY 1 (*)', or with Patroni synchronous_mode: true, which also "
                "removes the pause. If two writers at once would do harm, also make your storage reject writes with "
                f"an outdated fencing token (lease.token){or_grant if hidden else ''}"
            ),
        )
    return fine(f"{synchronous or hidden} of {count} standbys are synchronous")


def spare_standbys(node: NodeFacts) -> Finding | None:
    setting = node.says["synchronous_standby_names"]
    listed = _STANDBY_LIST.fullmatch(setting)
    needed = int(listed[1]) if listed else 1
    name_list = listed[2] if listed else setting
    names = {(quoted or plain).lower() for quoted, plain in _STANDBY_NAME.findall(name_list)}
    connected = node.says.get("standby_applications", "").lower().splitlines()
    matching = int(number(node, "standbys")) if "*" in names else sum(name in names for name in connected)
    # A named standby counts even while it is away, and several standbys may have one name.
    candidates = max(matching, len(names - {"*"}))
    if candidates <= needed:
        return None
    # It is a note, since the usual failover tools stop the former primary, and --strict must keep passing there.
    return note(
        f"{candidates} standbys may confirm a commit, but it needs only {needed} "
        f"(synchronous_standby_names is '{setting}')",
        "if one standby is promoted while the former primary still runs, the others go on confirming that primary's "
        "commits. Both servers then grant and renew the same locks, and no client can tell",
        "have your failover tool stop the former primary before it promotes a standby, "
        "or name only as many standbys as must confirm",
    )


def pooler(node: NodeFacts) -> Finding:
    kind = node.says["pooler"]
    if kind == "statement":
        return unsafe(
            "the URL leads to a connection pooler in statement mode",
            "this mode allows no transactions, which locks need, so holdfast refuses to connect",
            "set pool_mode=transaction or session, or connect to the server itself",
        )
    if kind != "none" and node.says["listens_elsewhere"] == "no":
        if node.says["ends_with_connection"] == "yes":
            return unsafe(
                "the option ends_with_connection is used through a connection pooler",
                (
                    "this option should release a client's locks when the client disconnects. But the server "
                    "only sees the pooler's connections, so it cannot tell when that happens"
                ),
                (
                    "add ?listen_url= to the URL, with an address that bypasses the pooler, so that each client "
                    f"also has a direct connection to the server{OR_DIRECT}"
                ),
            )
        return note(
            f"the URL leads to a connection pooler ({kind} mode)",
            (
                "the server's notifications do not get through the pooler. So waiting clients have to check "
                "every 0.2 s whether a lock is free, which costs time and queries"
            ),
            f"add ?listen_url= to the URL, with an address of the same database that bypasses the pooler{OR_DIRECT}",
        )
    if kind == "none":
        return fine("there is no connection pooler")
    return fine("there is a connection pooler, but listen_url bypasses it, so notifications still arrive")


def rights(node: NodeFacts) -> Finding:
    from ..engines.postgres import errors  # imports psycopg, which other engines do not need

    says = node.says
    names = says["schema_name"], says["user"]
    if says["schema"] == "missing":
        if says["may_create_schema"] == "no":
            return unsafe(
                f"the schema for locks does not exist, and the user {says['user']} may not create it",
                "holdfast creates the schema on first use, and fails without it",
                f"as an administrator: {errors.create_schema(*names)}; {errors.open_schema(*names)}",
            )
        return fine(f"the schema for locks does not exist yet, and the user {says['user']} may create it")
    if says["lacks"]:
        return unsafe(
            f"the user {says['user']} lacks the right {says['lacks']}",
            "calls that need this right fail, so locks do not work reliably",
            "as the owner of the schema, GRANT the missing rights "
            "(docs/managed-services.md#least-privilege lists them); "
            f"{errors.grants(*names)}",
        )
    return fine(f"the user {says['user']} has all the rights that holdfast needs")


def connections(node: NodeFacts) -> Finding:
    available = int(number(node, "max_connections") - number(node, "superuser_reserved_connections"))
    used = int(number(node, "connections"))
    if used >= FULL * available:
        return risky(
            f"{used} of the server's {available} connections are in use",
            "a process that gets no connection can neither acquire a lock nor renew a lease. Each process with "
            "holdfast needs one connection, or two with ends_with_connection",
            "raise max_connections, or use a connection pooler",
        )
    return fine(f"{used} of the server's {available} connections are in use")


def timeouts(node: NodeFacts) -> Finding | None:
    short = [
        f"{name} is {number(node, name):.0f} ms"
        for name in ("statement_timeout", "lock_timeout", "transaction_timeout", "idle_in_transaction_session_timeout")
        if 0 < number(node, name) < SHORT_MS
    ]
    if short:
        return risky(
            ", ".join(short),
            ("such a short timeout cancels healthy queries that are waiting for the disk or for a busy lock. "
             "It can also cancel renewals, and then leases are lost"),
            ('set each of these timeouts to 0 (no limit) or to at least 5 s, with ALTER ROLE '
             f'"{node.says["user"]}" SET <name> = <value>'),
        )  # fmt: skip
    return None


def idle(node: NodeFacts) -> Finding | None:
    after_s = number(node, "idle_session_timeout") / 1000
    if not 0 < after_s < SHORT_IDLE_S:
        return None
    return note(
        f"the server closes connections that are idle for {after_s:g} s (idle_session_timeout)",
        "holdfast then has to connect again; that takes time, but no lease is lost",
        f'ALTER ROLE "{node.says["user"]}" SET idle_session_timeout = 0',
    )


def idle_in_transaction(node: NodeFacts) -> Finding:
    oldest_s = number(node, "idle_in_transaction_s")
    fix = "set idle_in_transaction_session_timeout = '5min'"
    why = (
        "while a transaction is open, the server cannot remove old versions of rows. The rows of locks change often, "
        "so locks become slower and slower"
    )
    if oldest_s > FORGOTTEN_S:
        return risky(
            f"a transaction has been open and idle for {oldest_s / 60:.0f} min",
            why,
            f"end it with pg_terminate_backend, and {fix}",
        )
    if not number(node, "idle_in_transaction_session_timeout"):
        return note("the server never ends transactions that are open and idle", why, fix)
    return fine("the server ends transactions that are open and idle")


def autovacuum(node: NodeFacts) -> Finding | None:
    if node.says["autovacuum"] == "on":
        return None
    return risky(
        "autovacuum is off",
        "the rows of locks change often, so their tables grow and locks become slower until somebody vacuums the "
        "tables",
        "set autovacuum = on",
    )
