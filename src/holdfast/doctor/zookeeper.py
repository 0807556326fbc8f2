"""Check whether the settings of a ZooKeeper ensemble are safe for locks.

The doctor reads ZooKeeper's settings from the admin server on port 8080, and with the commands ``srvr``, ``conf`` and
``mntr`` if ``4lw.commands.whitelist`` allows them.

| check | severity | finding |
| --- | --- | --- |
| session | unsafe | The servers grant shorter sessions than ``ttl_s`` needs. |
| session | note | The servers grant longer sessions than were requested. |
| forceSync | unsafe | Writes are not synced to disk. |
| forceSync | unknown | The setting could not be read. |
| tickTime | risky | ``tickTime`` is longer than 2 s. |
| limits | unknown | The session limits could not be read. |
| ensemble | risky | The URL does not name all servers. |
| ensemble | unknown | The number of servers could not be read. |
| ensemble | note | There is only one server, or an even number. |
| chroot | unsafe | The chroot in the URL does not exist. |
| rights | unsafe | The user may not read holdfast's nodes. |
| version | unsafe | ZooKeeper is older than 3.5.3. |
| version | unknown | The version could not be read. |
"""

from ..engines.common.facts import EngineFacts, NodeFacts
from .findings import Finding, Findings, called, fine, note, number, of_nodes, risky, run, unknown, unsafe
from .shared import majority, reachable

MAX_TICK_MS = 2000
"""The highest safe tickTime.

A session has one spare second, so that it does not expire before its leases. Servers tell their leader of active
sessions only every half tick, which at 2000 ms uses up that second.
"""

FEW_SYNCS = 10
"""After this many batches of writes without an fsync, syncing counts as off."""

WHITELIST_FIX = "set 4lw.commands.whitelist=srvr,conf,mntr on the servers"

UNSYNCED_WHY = (
    "if the servers lose their power at the same time, they forget what they have confirmed: held locks, the "
    "contents of cells, and which tokens were used"
)


def judge(facts: EngineFacts) -> list[Finding]:
    """Check whether the settings of a ZooKeeper ensemble are safe for locks."""
    servers = [node for node in facts.nodes if node.says or node.unread or node.trouble]
    found = run(reachable, servers) + run(session, facts) + run(ensemble, servers)
    return found + run(chroot, facts) + run(rights, facts) + of_nodes(servers, version, force_sync, limits, tick_time)


def session(facts: EngineFacts) -> Findings:
    """Check whether the ZooKeeper servers grant the session timeout that this client needs."""
    requested_s = float(facts.says["session_asked_s"])
    granted_s = float(facts.says["session_granted_s"])
    ttl_s = facts.ttl_s or 0.0
    if granted_s < requested_s - 0.001:
        yield unsafe(
            f"the servers grant sessions of {granted_s:g} s at most, but ttl_s={ttl_s:g} needs {requested_s:g} s",
            "holdfast refuses to connect with this ttl_s",
            f"add ?ttl_s={facts.most_ttl_s:g} or less to the URL, or set maxSessionTimeout={requested_s * 1000:.0f}",
        )
    elif granted_s > requested_s + 0.001:
        yield note(
            f"the servers grant sessions of {granted_s:g} s, although {requested_s:g} s were requested",
            "when a holder dies, its locks stay held for that long",
            f"set minSessionTimeout={requested_s * 1000:.0f} or less",
        )
    else:
        yield fine(f"a session of {granted_s:g} s is long enough for leases of {ttl_s:g} s")


def ensemble(servers: list[NodeFacts]) -> Findings:
    """Check how many servers may fail, and whether the URL lists all of them."""
    size = max((int(number(node, "ensemble")) for node in servers), default=0)
    if any(node.says.get("mode") == "standalone" for node in servers):
        yield from majority(1, 1, "servers")
    elif not size:
        yield unknown(
            "the number of servers in the ensemble could not be read",
            "it is not known how many servers can fail before locks stop working",
            WHITELIST_FIX,
        )
    else:
        yield from majority(size, len(servers), "servers")


def chroot(facts: EngineFacts) -> Findings:
    if facts.says.get("chroot") == "missing":
        yield unsafe(
            "the chroot in the URL does not exist",
            (
                "holdfast refuses to connect. It does not create the chroot, since a misspelt one would mean "
                "separate locks"
            ),
            "create the chroot node in ZooKeeper, or remove it from the URL",
        )


def rights(facts: EngineFacts) -> Findings:
    if "refused" in facts.says:
        yield unsafe(
            f"this user may not read holdfast's nodes: {facts.says['refused']}",
            "no lock can be acquired",
            "connect as the user who created the nodes, or use another namespace; if that user has also created "
            "/holdfast, add a chroot to the URL instead (zookeeper://…/app)",
        )


def version(node: NodeFacts) -> Finding | None:
    release = node.says.get("version")
    if release is None:
        return unknown(
            f"the server's version could not be read: {', '.join(node.unread.values())}",
            "locks need container nodes, which ZooKeeper has since 3.5.3",
            WHITELIST_FIX,
        )
    numbers = [int(part) for part in release.split(".")[:3] if part.isdigit()]
    if numbers < [3, 5, 3]:
        return unsafe(
            f"ZooKeeper {release} is too old for holdfast",
            "locks need container nodes, which ZooKeeper has since 3.5.3",
            "upgrade to 3.5.3 or newer",
        )
    return fine(f"ZooKeeper {release}")


@called("forceSync")
def force_sync(node: NodeFacts) -> Finding:
    why = UNSYNCED_WHY
    setting = node.says.get("forceSync")
    if setting is not None:
        if setting in ("no", "false"):
            return unsafe("the server does not sync its disk (forceSync=no)", why, "remove forceSync from zoo.cfg")
        return fine("the server syncs every write before it confirms it")
    batches = number(node, "zk_cnt_sync_processor_batch_size")
    syncs = node.says.get("zk_cnt_fsynctime")
    if syncs is not None and float(syncs) > 0:
        return fine("the server syncs every write before it confirms it")
    if syncs is not None and batches >= FEW_SYNCS:
        return unsafe(
            "the server does not sync its disk: it has written to its log but never synced it, as with forceSync=no",
            why,
            "remove forceSync from zoo.cfg and from the options of its JVM",
        )
    return unknown(
        f"the setting forceSync could not be read: {node.unread.get('forceSync', 'the server does not report it')}",
        why,
        (
            "check that neither zoo.cfg nor the options of the JVM contain forceSync=no. Or add mntr to "
            "4lw.commands.whitelist, and run holdfast doctor again after the server has handled some writes"
        ),
    )


def limits(node: NodeFacts) -> Finding | None:
    if "maxSessionTimeout" not in node.says:
        return unknown(
            f"the server's limits for sessions could not be read: {', '.join(node.unread.values())}",
            "the server may refuse clients whose ttl_s is too long for its maxSessionTimeout",
            WHITELIST_FIX,
        )
    if tick_time(node):
        return None
    low_s = number(node, "minSessionTimeout") / 1000
    high_s = number(node, "maxSessionTimeout") / 1000
    return fine(f"sessions can last from {low_s:g} to {high_s:g} s")


@called("tickTime")
def tick_time(node: NodeFacts) -> Finding | None:
    tick_ms = number(node, "tickTime")
    if "maxSessionTimeout" in node.says and tick_ms > MAX_TICK_MS:
        return risky(
            f"tickTime is {tick_ms:.0f} ms",
            "followers report active sessions to the leader only every half tick. So a session may expire before "
            "the lease that depends on it, and another client acquires a lock that is still held",
            f"set tickTime={MAX_TICK_MS} or less",
        )
    return None
