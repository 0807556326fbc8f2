"""Checks whether a database in which holdfast stores its locks as JSON, such as MySQL, is safely configured."""

from __future__ import annotations

from ..engines.common.facts import EngineFacts, NodeFacts
from .findings import Finding, fine, note, of_nodes, risky, unsafe


def judge(facts: EngineFacts) -> list[Finding]:
    """Check whether the settings of a database such as MySQL are safe for locks, and return the
    findings for ``holdfast doctor``.

    ``facts`` has the settings that were read from the database's servers.
    """
    return of_nodes(facts.nodes, clock, commits, primary)


def clock(node: NodeFacts) -> Finding:
    if node.says["has_clock"] == "yes":
        return fine("clock", "the store tells the time")
    return note(
        "clock",
        "the database does not report its current time",
        "if a client dies, others wait up to one extra lease TTL for its lock",
        "use a short ttl_s for locks that must be freed quickly",
    )


def commits(node: NodeFacts) -> Finding | None:
    setting, check = node.says.get("innodb_flush_log_at_trx_commit"), "innodb_flush_log_at_trx_commit"
    if setting is None:
        return None
    if setting == "1":
        return fine(check, "each transaction is written to the disk")
    return risky(
        check,
        f"{check} is {setting}",
        (
            f"if the {'machine' if setting == '2' else 'server'} crashes, locks acquired and values stored in the "
            "last second are lost. Another client can then acquire a lock that is still in use; the first client "
            "finds out at its next renewal"
        ),
        f"set {check} = 1",
    )


def primary(node: NodeFacts) -> Finding | None:
    if node.says.get("read_only", "OFF") in ("OFF", "0"):
        return None
    return unsafe("primary", "read_only is on", "no lock can be acquired", "connect to the primary, not to a replica")
