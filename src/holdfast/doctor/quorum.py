"""Judges a quorum of Redis servers: none may be listed twice, and a majority must be reachable.

Each server also gets the Redis checks ``version``, ``role``, ``writes``, ``eviction``, ``memory``, ``rights`` and
``forks``.

| check | severity | finding |
| --- | --- | --- |
| nodes | unsafe | Two addresses lead to the same server. |
| nodes | risky | So many servers share a host that its failure leaves no majority. |
| nodes | note | The number of servers is even. |
| mode | unsafe | The server runs in Sentinel or cluster mode. |
| persistence | note | The server does not sync every write, so cells cannot be used; or that could not be read. |
| counts | note | The server was restarted, and does not vote yet. |
"""

from collections import Counter
from dataclasses import replace

from ..engines.common.facts import EngineFacts, NodeFacts
from .findings import Finding, Findings, called, fine, note, of_nodes, risky, run, unsafe
from .redis import eviction, forks, memory, rights, role, version, writes
from .shared import clock, even, reachable

CLOCK_WHY = (
    "each node ends leases by its own clock. If the clock is set forward or back, leases on this node end too early "
    "or too late (tokens keep rising in any case)"
)


def judge(facts: EngineFacts) -> list[Finding]:
    """Check whether several independent Redis servers are safe for locks."""
    majority = len(facts.nodes) // 2 + 1
    found = run(reachable, facts.nodes, enough=majority) + run(duplicates, facts) + run(independence, facts)
    found += of_nodes(facts.nodes, version, role, mode, writes, eviction, memory, persistence, counts, rights, forks)
    return found + run(clock, facts.nodes, CLOCK_WHY)


@called("nodes")
def duplicates(facts: EngineFacts) -> Findings:
    """Report each server that is in the URL twice, even under different addresses."""
    runs = Counter(node.says["run_id"] for node in facts.nodes if "run_id" in node.says)
    for run_id, times in runs.items():
        if times > 1:
            where = tuple(node.where for node in facts.nodes if node.says.get("run_id") == run_id)
            finding = unsafe(
                "these addresses lead to the same server",
                (
                    "one server would count several times towards the majority that a lock needs, so a single "
                    "failure could take that majority away; holdfast refuses this URL"
                ),
                "list each Redis server only once in the URL",
            )
            yield replace(finding, where=where)


@called("nodes")
def independence(facts: EngineFacts) -> Findings:
    """Report how many servers of a quorum may fail, and whether too many of them share a host."""
    hosts = Counter(node.where.rpartition(":")[0] for node in facts.nodes)
    count = len(facts.nodes)
    if count % 2 == 0:
        yield even(count, "nodes")
    together = max(hosts.values())
    if together > (count - 1) // 2:
        yield risky(
            f"{together} of {count} nodes run on one host",
            "if that host fails, the majority is lost and no lock can be acquired. If it restarts, the majority "
            "may forget which locks are held",
            "run each node on its own machine",
        )
    elif count % 2:
        yield fine(f"{count} nodes on different hosts: {(count - 1) // 2} may fail")


def mode(node: NodeFacts) -> Finding | None:
    if node.says.get("redis_mode", "standalone") == "standalone":
        return None
    return unsafe(
        f"this server runs in {node.says['redis_mode']} mode",
        "each node of a quorum has to be an independent server, so holdfast refuses this one",
        "use a plain server, without Sentinel or cluster mode",
    )


def persistence(node: NodeFacts) -> Finding:
    synced = {"appendonly": "yes", "appendfsync": "always", "no-appendfsync-on-rewrite": "no"}
    if all(node.says.get(name) == value for name, value in synced.items()):
        return fine(
            "every write is on disk before the node confirms it, so values can be stored with Client.cell()",
        )
    unread = "appendonly" not in node.says or any(name in node.unread for name in synced)
    return note(
        "the settings for persistence could not be read"
        if unread
        else "the node does not sync every write to its disk",
        (
            "locks are still safe if a minority of the nodes restart: such a node grants no locks until all "
            "earlier leases have expired. If a majority restart together, they forget which locks are held. "
            "Also, holdfast refuses to store values with Client.cell()"
        ),
        (
            "to store values with Client.cell(), set appendonly yes, appendfsync always and "
            "no-appendfsync-on-rewrite no on every node"
        ),
    )


def counts(node: NodeFacts) -> Finding | None:
    if node.says.get("counts") != "not yet":
        return None
    return note(
        "the node was restarted and does not vote on claims yet",
        (
            "the node may have forgotten locks that are still held, so it does not count towards a majority "
            "until they have expired. That takes the longest TTL that any client has used, counted from the "
            "next attempt to acquire a lock"
        ),
    )
