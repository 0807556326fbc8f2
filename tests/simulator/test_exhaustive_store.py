"""No order of messages in a small store loses a write or brings a key back. With a planted bug, some order does."""

import pytest

from holdfast.store.data.floor import NodeFloor
from holdfast.store.maintenance import filling, purging
from holdfast.store.node.node import StoreNode
from holdfast.store.protocol import caspaxos
from holdfast.store.protocol.operation_run import OperationRun
from simulator.exhaustive_store.scenes import QUICK, SCENES
from simulator.exhaustive_store.search import search
from tests.support.planting import rewrite


@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", [pytest.param(one, marks=() if one in QUICK else pytest.mark.slow) for one in SCENES])
def test_every_read_returns_what_the_key_may_hold(name: str) -> None:
    result = search(SCENES[name])
    assert not result.steps, "\n".join(result.steps)
    if "purge" in name:
        assert "----" in result.seen, "no order ends with the key purged"


BUGS = {
    "nodes ignore their floor": (
        "a slow write, read and deleted", StoreNode, "_write_records",
        "request.generation < self._floor().least", "False",
    ),
    "a record is dropped in one step": (
        "a slow read, and a write", StoreNode, "_purge_records", "if stamp == NONE:", "if True:",
    ),
    "the replicas need not agree": (
        "a write with a timeout", purging.Purge, "_agreed_stamps", "agree and all(", "any(",
    ),
    "nothing is checked after the barrier": (
        "a slow conditional write, and a write", purging.Purge, "_purge_unchanged",
        "_stamps(after[key]) == before[key]", "True",
    ),
    "a write below the floor is made again": (
        "a slow write, read and deleted", caspaxos.ConditionalWrite, "may_replace", "floor > self._generation", "False",
    ),
    "a node that was left out keeps its vote": (
        "two nodes are left out", NodeFloor, "excludes", "own.least < self.without.get(name, 0)", "False",
    ),
    "a fill has no barrier": (
        "a write beside a loss", filling.NodeFill, "_begin", "if self._map.strict:", "if False:",
    ),
    "a fill keeps the incarnation of another": (
        "a node is left out during its fill", filling.NodeFill, "_begin",
        "await self._change(EMPTY, self._new_incarnation(STALE))", "pass",
    ),
    "late deletions of a fill are obeyed": (
        "a late deletion of a fill", filling.NodeFill, "_sift_page", "dropped, self._incarnation)", "dropped)",
    ),
    "a fill keeps a record that no source has": (
        "an old snapshot after a purge", filling.NodeFill, "_sift_page", "if dropped:", "if False:",
    ),
    "a fill goes on with the progress of another incarnation": (
        "an earlier release empties a node", filling.NodeFill, "_resumable",
        "saved = self._saved", "saved = fill_progress.unpack(self._reply.fill)",
    ),
    "a fill saves a step that it has not done": (
        "a fill goes on beside a write", filling.NodeFill, "_sift", "step=SIFTING + 1", "step=SIFTING + 2",
    ),
    "a fill trusts the progress of its map": (
        "a fill beside a move", filling, "to_fill", "if is_latest else", "if True else",
    ),
    "a write follows a move whatever the floor": (
        "a slow write, a purge and a move", OperationRun, "_begin", "other.floor.least > tally.rests_on", "False",
    ),
}  # fmt: skip


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found(name: str, monkeypatch: pytest.MonkeyPatch) -> None:
    scene, *bug = BUGS[name]
    rewrite(monkeypatch, *bug)
    assert search(SCENES[scene]).steps
