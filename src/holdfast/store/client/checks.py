"""The checks of ``holdfast doctor --store``: whether the nodes could lose acknowledged writes."""

from collections.abc import Sequence
from dataclasses import replace

from ...doctor.findings import Finding, called, fine, note, risky, run, unsafe
from ..maintenance.status import NodeStatus, StoreStatus


def judge(status: StoreStatus) -> list[Finding]:
    """Return the findings about the nodes' settings and states."""
    found = run(_eviction, status) + run(_nodes, status) + run(_persistence, status) + run(_purging, status)
    return [replace(finding, what=f"{finding.what} (store {status.map.name})") for finding in found]


@called("store eviction")
def _eviction(status: StoreStatus) -> list[Finding]:
    wrong = [node for node in status.nodes if node.evicts and node.trouble]
    if not wrong:
        return [fine("no node evicts data that the store needs")]
    policies = ", ".join(sorted({node.evicts for node in wrong}))
    if status.map.strict:
        what = f"nodes delete values when their memory is full (maxmemory-policy {policies})"
        why = "evicted values are lost without any error, although their writes were acknowledged"
        return [_of(wrong, unsafe(what, why, "set maxmemory-policy noeviction"))]
    what = f"nodes may evict the store's own metadata when their memory is full (maxmemory-policy {policies})"
    why = (
        "a node that loses the key with its status counts as empty, and its data has to be copied back from other nodes"
    )
    return [_of(wrong, risky(what, why, "set maxmemory-policy allkeys-lru or allkeys-lfu"))]


@called("store nodes")
def _nodes(status: StoreStatus) -> list[Finding]:
    found: list[Finding] = []
    lost = [node for node in status.nodes if node.name in status.lost]
    if lost:
        what = (
            "nodes lost their data or may have lost some in a restart, and too few intact nodes are available to "
            "restore the data"
        )
        fix = (
            "start the other nodes, or accept that acknowledged writes may be lost: "
            f"{status.map.command('repair', '--accept-loss')}"
        )
        found.append(_of(lost, unsafe(what, "their keys are unavailable", fix)))
    bad = [node for node in status.nodes if node not in lost and (node.state != "serving" or _refuses(node))]
    if bad:
        states = "; ".join(sorted({node.trouble or node.state for node in bad}))
        why = "the store has less redundancy, so another node failure could make some keys unavailable"
        fix = f"see {status.map.command('status')}"
        found.append(_of(bad, risky(f"{len(bad)} of {len(status.nodes)} nodes do not serve: {states}", why, fix)))
    return found or [fine(f"all {len(status.nodes)} nodes serve")]


def _refuses(node: NodeStatus) -> bool:
    return node.trouble.startswith("takes no writes")


@called("store persistence")
def _persistence(status: StoreStatus) -> list[Finding]:
    forgetful = [node for node in status.nodes if node.synced is False]
    if not forgetful or not status.map.strict:
        return [fine("restarting a node does not endanger the store's guarantees")]
    finding = note(
        "nodes do not sync each write to disk",
        (
            f"a restarted node has to copy its data back from other nodes. If {status.map.write} nodes "
            "restart at the same time, recent writes may be lost. The store is then unavailable until you "
            "run `holdfast store repair --accept-loss`"
        ),
        (
            f"restart one node at a time, and run {status.map.command('wait')} after each; or set appendonly yes "
            "and appendfsync always in Redis"
        ),
    )
    return [_of(forgetful, finding)]


@called("store purging")
def _purging(status: StoreStatus) -> list[Finding]:
    if not status.purging:
        return []
    what = f"purging waits for {', '.join(status.holding_up) or 'a change of nodes'}"
    finding = risky(what, "deleted and expired keys can fill the memory of the nodes", status.purging)
    return [replace(finding, where=status.holding_up)]


def _of(nodes: Sequence[NodeStatus], finding: Finding) -> Finding:
    return replace(finding, where=tuple(node.name for node in nodes))
