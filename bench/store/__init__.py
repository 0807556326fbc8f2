"""Benchmark holdfast's key-value store against redis-py's RedisCluster and pymemcache's HashClient.

The benchmark includes node failures. Run it with ``python -m bench store``. The package has these modules:

- `clients` wraps each library, and starts separate servers for it.
- `speed` measures the latency of individual calls.
- `load` keeps a client busy, and checks the values that it reads.
- `deaths` kills or pauses a node under that load.
- `growth` adds a node.
- `fills` measures the fill of a node.
- `bulk` imports and scans many keys.
- `django_cache` compares `ShardedCache` with other backends for Django's cache.
- `page` formats the results.
"""
