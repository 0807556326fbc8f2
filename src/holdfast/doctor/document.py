"""Judges the settings of a document store, such as MySQL.

| check | severity | finding |
| --- | --- | --- |
| clock | risky | The store reports only a rough time, and that differs from this machine's. |
| clock | note | The store does not report its time. |
| datacenter | risky | Consul has several datacenters, and the URL names none. |
| innodb_flush_log_at_trx_commit | risky | MySQL does not sync each transaction. |
| primary | unsafe | MySQL is read-only. |
| backups | note | The database has other tables, whose dump can block holdfast's writes. |
"""

from .._util.numbers import duration
from ..engines.common.facts import EngineFacts, NodeFacts
from ..engines.document.timing import SKEW_S
from .findings import Finding, fine, note, of_nodes, risky, unsafe


def judge(facts: EngineFacts) -> list[Finding]:
    return of_nodes(facts.nodes, clock, datacenter, innodb_flush_log_at_trx_commit, primary, backups)


def clock(node: NodeFacts) -> Finding:
    if node.says["has_clock"] == "yes":
        return fine("the store tells the time")
    if node.says["has_clock"] == "rough":
        if node.clock is not None and (off_s := abs(node.clock.offset_s) - node.clock.within_s) > SKEW_S / 2:
            return risky(
                f"the clocks of the store's server and of this machine differ by {duration(off_s)}",
                f"if two of the store's servers differ by {SKEW_S:g} s, a new client can get a lock that is held",
                "run chrony or systemd-timesyncd on all servers of the store, and on Consul's agents",
            )
        return fine("the store tells a rough time: a dead holder's lock is free at most 30 s after its lease")
    return note(
        "the store does not tell its time",
        "a machine gets a dead holder's lock only one TTL after its first try, so one that tries once never gets it",
        "implement time() or rough_time() in the store's class; on Consul, add ?clock=yes if all agents run NTP",
    )


def datacenter(node: NodeFacts) -> Finding | None:
    if (names := node.says.get("datacenters")) is None:
        return None
    return risky(
        f"Consul has several datacenters ({names}), and the URL names none",
        "each datacenter has its own locks, so clients in two of them can both hold one",
        "add the same ?dc=NAME to the URL of every client",
    )


def innodb_flush_log_at_trx_commit(node: NodeFacts) -> Finding | None:
    setting = node.says.get("innodb_flush_log_at_trx_commit")
    if setting is None:
        return None
    if setting == "1":
        return fine("each transaction is written to the disk")
    return risky(
        f"innodb_flush_log_at_trx_commit is {setting}",
        (
            f"if the {'machine' if setting == '2' else 'server'} crashes, locks acquired and values stored in the "
            "last second are lost. Another client can then acquire a lock that is still in use; the first client "
            "finds out at its next renewal"
        ),
        "set innodb_flush_log_at_trx_commit = 1",
    )


def primary(node: NodeFacts) -> Finding | None:
    for setting in ("read_only", "innodb_read_only"):  # a reader of Aurora has only the second
        if node.says.get(setting, "OFF") not in ("OFF", "0"):
            return unsafe(f"{setting} is on", "no lock can be acquired", "connect to the primary, not to a replica")
    return None


def backups(node: NodeFacts) -> Finding | None:
    if node.says.get("other_tables", "0") == "0":
        return None
    return note(
        "the database has other tables besides holdfast's",
        "by default mysqldump blocks all writes to a database, so leases are lost if the dump outlasts them",
        "dump with --single-transaction, or give holdfast a database of its own",
    )
