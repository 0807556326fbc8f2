"""Counts the bytecodes of a healthy cache's calls: ``python -m tests.support.cache_bytecodes URL URL``.

It prints JSON. It uses only public names, so with ``PYTHONPATH`` it also measures an earlier release.
"""

import gc
import json
import sys
import time
import uuid

import holdfast
from tests.support.bytecodes import TRIES, counting

CACHES = 4


def least(call):
    """Return the least count among the quicker half of the tries. A stalled call skips a check of its round."""
    tries = []
    for _ in range(TRIES):
        began = time.monotonic()
        with counting() as counts:
            call()
        tries.append((time.monotonic() - began, counts.total()))
    return min(total for _, total in sorted(tries)[: TRIES // 2])


def count(urls):
    with holdfast.ShardedStore.cache(urls, name=uuid.uuid4().hex, within_s=60, keep=False) as cache:
        if len(urls) == 1:
            cache.cas("founded", b"", version=None)  # a new server is not healthy before this returns
        return {"set": least(lambda: cache.set("k", b"v", ttl_s=60)), "get": least(lambda: cache.get("k"))}


def count_healthy(urls):
    """Return the least of several caches. On a busy machine, one may find its servers slow, and take a longer way."""
    counts = [count(urls) for _ in range(CACHES)]
    return {call: min(found[call] for found in counts) for call in ("set", "get")}


def main(urls):
    gc.disable()
    found = {"one server": count_healthy(urls[:1]), "two servers": count_healthy(urls)}
    print(json.dumps({f"{call}, {size}": total for size, counts in found.items() for call, total in counts.items()}))


if __name__ == "__main__":
    main(sys.argv[1:])
