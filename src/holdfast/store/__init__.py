"""A replicated key-value store, which keeps each value on several independent servers, called nodes.

The store stays available when some nodes fail, and moves data when nodes are added or removed.
docs/project/architecture.md follows one write through the subpackages. Each subpackage imports only from those later in
this list:

- `client`: the API for threads and for asyncio, and `client.admin`, which creates stores and changes their nodes.
- `maintenance`: background work. It copies data to empty nodes, repairs replicas, delivers writes that a node missed,
  and moves data when the nodes change.
- `protocol`: reads and writes that a quorum of nodes confirms.
- `transport`: the connections to the nodes, and what a client knows about their health.
- `node`: how a node carries out requests, as Redis scripts and in Python.
- `data`: the types for the map, for records and for requests, and a cache of values that were read.
"""

from typing import TYPE_CHECKING

if not TYPE_CHECKING:
    from .. import _load_on_demand

    _load_on_demand(globals(), {})
