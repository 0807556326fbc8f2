"""Internal: import its public names from `holdfast`.

A replicated key-value store, which keeps each value on several independent servers, called nodes.

The store stays available when some nodes fail, and moves data when nodes are added or removed.
ARCHITECTURE.md follows one write through the subpackages. Each subpackage imports only from those later in
this list:

- `client`: the API for threads and for asyncio, and `client.admin`, which creates stores and changes their nodes.
- `maintenance`: background work. It copies data to empty nodes, repairs replicas, delivers writes that a node missed,
  and moves data when the nodes change.
- `protocol`: reads and writes that a quorum of nodes confirms.
- `transport`: the connections to the nodes, and what a client knows about their health.
- `node`: how a node carries out requests, as Redis scripts and in Python.
- `data`: the types for the map, for records and for requests, and a cache of values that were read.

These files describe a part of the protocol at their top:

- stamps and fences: ``data/record.py``.
- ``cas``, tokens, and writes that a fence has refused: ``protocol/caspaxos.py``.
- updates, which take turns: ``protocol/update_queue.py``; in a cache, where they race: ``protocol/cache_updates.py``.
- how a cache differs from a strict store; its fast reads: ``protocol/cache_rules.py``; ``protocol/fast_reads.py``.
- hints; the size of requests and replies: ``data/hint.py``; ``data/batches.py``.
- slow and silent nodes: ``transport/node_health.py``.
- telling new servers from emptied ones, and restarts from snapshots: ``maintenance/founding.py``; ``data/beat.py``.
- edits of a cache's list: ``data/list_history.py``, ``maintenance/list_repair.py``.
- changes of nodes, and of their URLs: ``maintenance/mover.py``; ``client/node_urls.py``.

A read with a token writes the value again under that token, with its counter and writer, the value's *version*,
unchanged. Lifetimes and stamps follow the median of the nodes' clocks. Second requests and retries are at most a fifth
of all, so that they do not feed an overload.

The protocol comes from these papers:

- reads and writes: Attiya, Bar-Noy and Dolev, https://doi.org/10.1145/200836.200869
- fences: CASPaxos, https://arxiv.org/abs/1802.07000
- hints, which are no votes here, and the comparison of nodes: Dynamo, https://doi.org/10.1145/1294261.1294281
- suspicion: the phi accrual failure detector, https://doi.org/10.1109/RELDIS.2004.1353004
- changes of nodes: Raft's joint consensus, https://raft.github.io/raft.pdf
"""

from typing import TYPE_CHECKING

if not TYPE_CHECKING:
    from .._lazy_imports import load_on_demand

    load_on_demand(globals(), {})
