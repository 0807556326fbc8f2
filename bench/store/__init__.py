"""Compare the store with redis-py's RedisCluster and pymemcache's HashClient while nodes fail: ``python -m
bench.store``.

`clients` are the libraries, each with servers of its own. `speed` measures single calls. `load` keeps a client busy and
checks what it reads, `deaths` kills or pauses a node meanwhile, and `growth` adds one. `bulk` imports and scans
many keys. `page` writes the results.
"""
