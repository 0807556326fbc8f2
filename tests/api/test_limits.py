"""Input beyond a limit raises a typed error that names the limit, and docs/errors.md lists all limits."""

from __future__ import annotations

import json
import re
import subprocess
import sys
from pathlib import Path

import pytest

from holdfast import contract, engines, model
from holdfast._commands.console import app
from holdfast._commands.jobs import items, records
from holdfast._transport import urls
from holdfast._util import text_input
from holdfast.core.locks import options
from holdfast.core.partitions import membership
from holdfast.engines.etcd import engine as etcd
from holdfast.engines.postgres import engine as postgres
from holdfast.engines.quorum import engine as quorum
from holdfast.engines.redis import engine as redis
from holdfast.engines.zookeeper import engine as zookeeper
from holdfast.errors import Misuse
from holdfast.placement import anchor, maglev, multiprobe, nodes_file, ring
from holdfast.store.data import map as store_map
from holdfast.store.data import validation
from tests.support import ROOT

PAGE = ROOT / "docs" / "errors.md"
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


def most(capabilities: contract.Capabilities) -> int:
    return capabilities.max_value_bytes


LIMITS = {
    "name of a lock": [model.MAX_NAME_BYTES],
    "`payload`": [options.MAX_PAYLOAD],
    "permits": [model.UNBOUNDED - 1],
    "partitions that members": [membership.MAX_PARTITIONS],
    "file with the": [urls.MAX_URL_BYTES],
    "weight of such": [membership.MAX_WEIGHT],
    "memory": [most(engines.engine_for("memory://").capabilities)],
    "redis": [most(redis.CAPABILITIES)],
    "sqlite": [most(postgres.CAPABILITIES)],
    "quorum": [most(quorum.CAPABILITIES)],
    "etcd": [etcd.MAX_VALUE_BYTES, etcd.MAX_PUT_BYTES],
    "zookeeper": [zookeeper.MAX_VALUE_BYTES, zookeeper.MAX_PUT_BYTES],
    "key": [validation.MOST_KEY_BYTES],
    "value in a store": [validation.MOST_VALUE_BYTES],
    "partitions of a store": [store_map.MOST_PARTITIONS],
    "nodes file": [nodes_file.MAX_BYTES, nodes_file.MAX_NODES],
    "points of one": [ring.MAX_POINTS],
    "points of a whole": [ring.MAX_RING_POINTS],
    "`table_size`": [maglev.MAX_SIZE],
    "`capacity`": [anchor.MAX_CAPACITY],
    "`probes`": [multiprobe.MAX_PROBES],
    "partitions of a job": [records.MAX_PARTITIONS],
    "item of a job": [items.LINE_BYTES],
    "line of keys": [text_input.MAX_LINE_BYTES],
    "request to": [app.MOST_BYTES],
}
"""The beginning of a row of the page, and the limits in it."""


@pytest.mark.parametrize("row", LIMITS)
def test_the_page_says_the_limits_that_hold(row: str) -> None:
    (line,) = [line for line in PAGE.read_text().splitlines() if line.startswith(f"| {row}")]
    assert [f"{limit:,}" for limit in LIMITS[row] if f"{limit:,}" not in line] == []
