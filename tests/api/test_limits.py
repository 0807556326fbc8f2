"""Input beyond a limit raises a typed error that names the limit, and docs/reference/limits.md has the limits."""

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast import engines
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.errors import Misuse
from holdfast.placement import ring
from tests.support import ROOT

PAGE = ROOT / "docs" / "reference" / "limits.md"
MEMORY = 768 << 20

HUGE = "10**100_000"
CALLS = {
    "holdfast.connect('memory://', owner='x' * 10**7)": "512 bytes",
    "holdfast.aio.connect('memory://', owner='x' * 10**7)": "512 bytes",
    "holdfast.connect('memory://', namespace='x' * 10**7)": "512 bytes",
    "hf.lock('x' * 10**7)": "512 bytes",
    r"hf.lock('\ud800' * 10**6)": "surrogate",
    "hf.lock('x', payload=b'x' * 4097)": "4096 bytes",
    f"hf.lock('x', ttl_s={HUGE})": "at most a year",
    f"hf.lock('x', timeout_s={HUGE})": "0 seconds or more",
    f"hf.semaphore('x', {HUGE})": "from 1 to 1073741823",
    f"hf.semaphore('x', 3, weight={HUGE})": "from 1 to permits=3",
    f"hf.partitions('x', {HUGE})": "from 1 to 65536",
    f"hf.partitions('x', 5).join(weight={HUGE})": "from 1 to 1000000",
    f"holdfast.fence.token_of({HUGE})": r"from 1 to 2\*\*53 - 1",
    f"placement.HashRing(['a'], points={HUGE})": "from 1 to 1048576",
    f"placement.HashRing({{'a': {HUGE}}})": "finite",
    "placement.HashRing(map(str, range(300)), points=1 << 20)": "a ring has 16,777,216 at most",
    f"placement.HashRing(['a']).get_nodes('k', {HUGE})": "from 1 to 1, not .*: ask for at least one node",
    f"placement.MultiProbe(['a'], probes={HUGE})": "from 1 to 1000",
    f"placement.Maglev(['a'], table_size={HUGE})": "from 2 to 67108864",
    f"placement.BoundedLoads(placement.HashRing(['a']), {HUGE})": "a number from 0",
    f"placement.from_dict({{'algorithm': 'ring', 'version': {HUGE}}})": "reads up to 1",
    "placement.from_dict({'algorithm': 'x' * 10**7})": "no algorithm",
    "load('a.toml', 'nodes = ' + '[' * 100_000)": "nested too deeply",
    "load('a.json', '[' * 100_000)": "nested too deeply",
    "load('a.toml', 'points = ' + '9' * 100_000)": "more than 4,300 digits",
    "load('a.json', '{\"a\": ' + '9' * 100_000)": "more than 4,300 digits",
    "load('a.toml', 'nodes = [1]\\npoints = 0x' + 'f' * 100_000)": "text, not 1",
    "load('a.txt', 'a weight=' + '9' * 100_000)": "finite",
    "load('a.txt', ' ' * (1 << 24) + 'a')": "16,777,216 bytes at most",
    "load('a.toml', 'points = 1000000\\nnodes = ' + str([*map(str, range(300))]))": "a ring has 16,777,216 at most",
    "holdfast.connect('redis+sentinel://h:' + '9' * 5000 + '/s')": "hosts in this URL are not valid",
    "holdfast.connect('redis+cluster://h/' + '9' * 5000)": "the database must be a number",
    "holdfast.connect('etcd://h:' + '9' * 5000)": "is not a host",
    "holdfast.connect('zookeeper://h:²')": "is not a host",
    "holdfast.connect('postgresql://h:70000/x')": "port in this postgresql:// URL is not valid",
    "holdfast.connect('file:/dev/zero')": "at most 65,536 bytes",
    "eviction.find_claims(hf, 'lock', 'x' * 10**7)": "512 bytes",
    "state_file.probe(str(load_text('deep', '[' * 100_000)), 'alive')": "was not written by",
}
"""Calls, each with what its error says."""
LONG_CALLS = {"load('a.txt', ''.join(f'{i}\\n' for i in range(300_000)))": "262,144 nodes at most"}

SCRIPT = """
import json, pathlib, resource, sys
import holdfast, holdfast.aio, holdfast.fence
from holdfast import placement
from holdfast._commands.leadership import state_file
from holdfast.sync import eviction
from holdfast.placement import nodes_file

def load_text(name, text):
    path = pathlib.Path(sys.argv[1], name)
    path.write_text(text)
    return path

def load(name, text):
    return nodes_file.load(load_text(name, text))

hf = holdfast.connect("memory://")
resource.setrlimit(resource.RLIMIT_AS, (int(sys.argv[2]), int(sys.argv[2])))
said = {}
for call in json.loads(sys.stdin.read()):
    try:
        said[call] = ["nothing", repr(eval(call))[:100]]
    except BaseException as error:
        said[call] = [type(error).__name__, str(error)]
print(json.dumps(said))
"""


@pytest.mark.skipif(sys.platform != "linux", reason="needs a limit on memory")
@pytest.mark.parametrize("calls", [CALLS, LONG_CALLS], ids=["short", "long"])
def test_what_exceeds_a_limit_is_refused_within_little_memory(calls: dict[str, str], tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT, tmp_path, str(MEMORY)],
        input=json.dumps(list(calls)), capture_output=True, text=True, check=True,
    )  # fmt: skip
    said = json.loads(done.stdout)
    wrong = {call: said[call] for call, limit in calls.items() if not re.search(limit, said[call][1])}
    assert wrong == {}
    assert {call: kind for call, (kind, _) in said.items() if kind != "Misuse"} == {}
    assert max(len(text) for _, text in said.values()) < 1000


def test_a_ring_stays_within_its_limit_when_nodes_change(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ring, "MAX_RING_POINTS", 500)
    placed = ring.HashRing(["a", "b", "c"])
    for change in (lambda: placed.add_node("d"), lambda: placed.set_weight("a", 2)):
        with pytest.raises(Misuse, match=r"make 640 points \(virtual nodes\), but a ring has 500 at most"):
            change()
    placed.remove_node("a")
    placed.add_node("d")


URLS = {
    "memory": "memory://",
    "Redis": "redis://127.0.0.1:1",
    "Redis quorum": "redis+quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3",
    "PostgreSQL": "postgresql://127.0.0.1:1/x",
    "SQLite": "sqlite://{folder}/locks.db",
    "etcd": "etcd://127.0.0.1:1",
    "ZooKeeper": "zookeeper://127.0.0.1:1",
}
"""A URL for each row of the table of cells. Making an engine opens no connection."""

BACKENDS = {
    "MySQL": "mysql.MySqlStore",
    "MongoDB": "mongodb.MongoStore",
    "S3": "s3.S3Store",
    "DynamoDB": "dynamodb.DynamoStore",
    "Consul": "consul.ConsulStore",
    "Kubernetes": "kubernetes.KubernetesStore",
}


def row_of(start: str) -> str:
    (row,) = [line for line in PAGE.read_text("utf-8").splitlines() if line.startswith(f"| {start} |")]
    return row


def test_the_page_shows_the_values_of_constants() -> None:
    assert row_of("points of a whole ring").startswith(f"| points of a whole ring | {ring.MAX_RING_POINTS:,}")


@pytest.mark.parametrize("engine", URLS)
def test_the_page_has_the_largest_value_of_each_engine(engine: str, tmp_path: Path) -> None:
    capabilities = engines.engine_for(URLS[engine].format(folder=tmp_path)).capabilities
    assert row_of(engine).startswith(f"| {engine} | {capabilities.max_value_bytes:,} |")


@pytest.mark.parametrize("backend", BACKENDS)
def test_the_page_has_the_largest_value_and_cell_of_each_document_store(backend: str) -> None:
    module, _, name = BACKENDS[backend].partition(".")
    store = MemoryStore()
    store.most_bytes = getattr(pytest.importorskip(f"holdfast.engines.document.stores.{module}"), name).most_bytes
    value_bytes = DocumentEngine(store, "").capabilities.max_value_bytes
    assert row_of(backend).startswith(f"| {backend} | {value_bytes:,} | {store.most_bytes:,} ")
