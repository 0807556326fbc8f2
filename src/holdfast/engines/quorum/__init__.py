"""Internal. The engine for several independent Redis servers, of which a majority must agree on each operation.

### Redis quorum

``redis+quorum://`` keeps each lock on three or five independent servers, and needs a majority of them. It needs the
extra ``quorum``. Unlike Redlock, it has fencing tokens, and it handles servers that lose their data. It lacks
[several features](../engines.md) of the other engines, including ``holdfast each``.

- Give each server its own machine. The client rejects two names for one server, and nodes of a cluster.
- Set ``appendfsync always``, and allow ``CONFIG GET``. A restart then causes no recovery delay. Otherwise, a restarted
  server is assumed to have lost its data.
- Keep ``ttl_s`` short. A server that has lost its data cannot vote until the longest ``ttl_s`` ever used has passed,
  and during that time the quorum tolerates one failure fewer.
- A released lock is reserved for the first waiter for only 50 ms, so a distant waiter can be overtaken.
- Callers that try a free lock at the same moment without waiting can all be refused, if each gets a minority of the
  servers. ``worker_id`` then skips that number. Callers that wait try again, and get the lock one after another.
- A lock that has waiters can be lost if most servers restart, or if a bare majority granted it and one of those fails.
- Counters permanently take up to 1 MB on each server.

If most servers lose their data, nobody can acquire a lock for up to about 15 s, or for ``recovery_s``, and longer
leases are lost. The same happens if most servers are emptied, restored, or restarted from snapshots that predate the
quorum's first use. An operator who ends this recovery delay ends it for all namespaces.

A restore goes unnoticed if all clients have been idle since the backup. Set ``recovery_s`` to close that gap. Every
restart of most servers is then treated as data loss.

**Cells** on a quorum are linearizable. Cells and elections raise `Unsupported` unless ``CONFIG GET`` shows
``appendonly yes``, ``appendfsync always`` and ``no-appendfsync-on-rewrite no`` on all servers.

- After you replace a server, open each cell before you replace the next server. A server that has lost its data, or
  that missed the quorum's first use, has no vote on a cell until the cell is opened or written.
- After an interrupted write or ``open()``, reads can fail until a holder opens the cell again.
- If most servers have lost a cell, it raises `Unavailable` until you ``drop()`` it. If all have lost it, it looks new.
- A dropped cell can reappear if a server misses the ``drop()`` and stays down for more than a day.
"""
