"""Names that are used once, such as ``order:4711``, keep little memory in a process."""

import json
import subprocess
import sys
import tracemalloc

import pytest

from holdfast.engines.document.stores.kubernetes.lease import KEY, document_in

MOST_BYTES = 1_500_000

# A process of its own has empty caches. It adds up its objects, since tracemalloc would make it ten times slower.
PROGRAM = """
import gc, sys
import holdfast

url, kind = sys.argv[1:]

def bytes_after(numbers):
    for number in numbers:
        with hf.lock(f"order:{number}") if kind == "lock" else hf.semaphore(f"order:{number}", 3):
            pass
    gc.collect()
    unseen = gc.get_objects()
    sizes = {}
    while unseen:
        found = unseen.pop()
        if id(found) not in sizes:
            sizes[id(found)] = sys.getsizeof(found)
            unseen += gc.get_referents(found)
            if type(found) is dict:  # the collector leaves out keys that are text
                unseen += found
    return sum(sizes.values())

with holdfast.connect(url, patience_s=60) as hf:
    before = bytes_after(range(20))
    print(bytes_after(range(20, 4090)) - before)  # just before a cache of 1,024 or 4,096 names is cleared
"""

CASES = [(engine, "lock") for engine in ("redis", "quorum", "sqlite", "postgres", "etcd", "zookeeper", "mysql")]


@pytest.mark.slow
@pytest.mark.timeout(600)  # MySQL takes 25,000 round trips
@pytest.mark.parametrize(("engine", "kind"), [*CASES, ("redis", "semaphore")])
def test_thousands_of_names_keep_about_a_megabyte_at_most(request, engine, kind):
    url = request.getfixturevalue(f"{engine}_url")
    assert int(subprocess.check_output([sys.executable, "-c", PROGRAM, url, kind])) < MOST_BYTES


def test_the_version_of_a_kubernetes_lease_takes_less_than_a_kilobyte():
    # A client keeps the versions of up to 4,096 empty Leases, until it may delete them.
    date = "2026-01-01T00:00:00.000000Z"
    metadata = {"name": "n" * 80, "namespace": "shop", "uid": "u" * 36, "resourceVersion": "123456"}
    metadata |= {"creationTimestamp": date, "labels": {KEY: "k" * 40}}
    spec = {"acquireTime": date, "renewTime": date, "leaseDurationSeconds": 15, "leaseTransitions": 0}
    reply = json.dumps({"metadata": metadata, "spec": spec})
    tracemalloc.start()
    try:
        versions = [document_in(json.loads(reply)).version for _ in range(1000)]
        kept_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert kept_bytes / len(versions) < 1000
