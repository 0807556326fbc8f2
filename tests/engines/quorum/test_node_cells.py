"""What the scripts for cells promise on one node, whatever the order in which requests arrive."""

from typing import Any, NamedTuple

import pytest

from holdfast._transport.redis.script import Script
from holdfast.contract import LAYOUT
from holdfast.engines.quorum import cell_scripts as scripts
from holdfast.model import Fence
from tests.support.redis_scripts import HOUR_S, ScriptServer

REFUSED, DONE, FOREIGN, BEHIND = range(4)

# The numbers around these differ in length, so that they must not be compared as text.
OURS = Fence("lock:x", 10, "ours", 10)
EARLIER = [
    Fence("lock:x", 9, "earlier", 11),
    OURS._replace(opening=9),
    OURS._replace(token=9),
    OURS._replace(token=9, opening=11),
]
LATER = [Fence("lock:x", 100, "later", 1), OURS._replace(opening=100), OURS._replace(token=100)]
RIVALS = [OURS._replace(claim="rival"), OURS._replace(claim="rival", opening=11)]
STRANGERS = [OURS._replace(turnstile="lock:y"), Fence("lock:y", 100, "stranger", 1)]
NOBODY = Fence("", 0, "", 0)


def named(value: object) -> str | None:
    return " ".join(map(str, value)) if isinstance(value, tuple) else None


class Copy(NamedTuple):
    fence: Fence
    stamp: tuple[int, int, int]
    """The token, the opening and the version of the write."""
    value: str | None = None
    entries: dict[str, str] = {}  # noqa: RUF012
    op: str = ""
    applied: str = ""
    writer: str = ""
    dropped: bool = False
    stands: bool = True


class Node(ScriptServer):
    """A node with a vote, and one cell."""

    def __init__(self) -> None:
        super().__init__()
        self.durability = 1
        self.command("HSET", "node", "v", str(LAYOUT), "run", "run", "floor", "0", "whole", "1")

    def lose_data(self) -> None:
        self.command("DEL", "cell", "entries")
        self.command("HSET", "node", "whole", "0")

    def ask(self, script: Script, *arguments: object) -> Any:
        return self.script(script, ["node", "numbers", "cell", "entries"], *arguments, self.durability, "run")

    def copy(self) -> Copy:
        reply = self.ask(scripts.DUMP)
        _, stands, at, within, version, dropped, op, writer, turnstile, token, claim, opening = reply[:12]
        value, applied, entries = reply[12:]
        fence, stamp = Fence(turnstile, int(token), claim, int(opening)), (int(at), int(within), int(version))
        pairs = dict(zip(entries[::2], entries[1::2], strict=True))
        return Copy(fence, stamp, value, pairs, op, applied, writer, dropped == 1, stands == 1)

    def raise_fence(self, fence: Fence) -> int:
        return int(self.ask(scripts.RAISE, *fence)[0])

    def open(self, fence: Fence) -> None:
        assert self.raise_fence(fence) == DONE
        seen = self.copy()
        assert self.ask(scripts.COMMIT, *fence, *seen.stamp, seen.op, seen.stamp[2] + 1) == 1

    def put(self, fence: Fence, version: int, op: str = "next", value: str | None = "new", *changes: str) -> Any:
        return self.ask(scripts.PUT, *fence, version, op, int(value is not None), value or "", *changes)

    def restore(self, fence: Fence, version: int) -> int:
        return int(self.ask(scripts.RESTORE, *fence, version, *CONTENT))

    def write_back(self, fence: Fence, version: int, op: str = "copied") -> int:
        stamp = fence.token, fence.opening, version
        return int(self.ask(scripts.WRITE_BACK, *fence, *stamp, *CONTENT[:2], op, *CONTENT[3:]))


CONTENT = ("copy", 1, "copied", "01", "m", "3", "n", "4")
WRITTEN = Copy(OURS, (10, 10, 10), "old", {"k": "1"}, "put", "1", "ours")


def copied(fence: Fence, version: int) -> Copy:
    stamp = fence.token, fence.opening, version
    return Copy(fence, stamp, "copy", {"m": "3", "n": "4"}, "copied", "01", fence.claim)


@pytest.fixture
def node() -> Node:
    """A node whose copy is `WRITTEN`."""
    node = Node()
    node.raise_fence(OURS)
    node.ask(scripts.COMMIT, *OURS, 0, 0, 0, "", 9)
    assert node.put(OURS, 9, "put", "old", "set", "k", "1") == [DONE, "10", "1"]
    assert node.copy() == WRITTEN
    return node


def test_a_node_that_answers_before_it_writes_to_disk_keeps_no_cells(node: Node) -> None:
    node.durability = 0
    assert node.put(OURS, 10) == "U"
    node.durability = 2
    assert node.copy() == WRITTEN


@pytest.mark.parametrize("fence", [OURS, *LATER], ids=named)
def test_raising_the_fence_returns_the_content_and_keeps_it(node: Node, fence: Fence) -> None:
    for _ in range(2):
        reply = node.ask(scripts.RAISE, *fence)
        assert reply == [DONE, 1, "10", "10", "10", 0, "put", "ours", *map(str, fence), "old"]
    assert node.copy() == WRITTEN._replace(fence=fence)


def test_a_copy_names_its_writer_however_often_the_fence_was_raised(node: Node) -> None:
    node.raise_fence(LATER[0])
    node.raise_fence(Fence("lock:x", 200, "last", 1))
    assert node.copy().writer == "ours"


def test_a_copy_names_no_writer_that_it_does_not_know(node: Node) -> None:
    node.ask(scripts.WRITE_BACK, *LATER[0], 200, 1, 11, *CONTENT)
    assert node.copy().writer == ""


@pytest.mark.parametrize("fence", [*EARLIER, *RIVALS, *STRANGERS], ids=named)
def test_an_outdated_or_foreign_writer_changes_nothing(node: Node, fence: Fence) -> None:
    assert node.raise_fence(fence) == (FOREIGN if fence in STRANGERS else REFUSED)
    assert node.ask(scripts.COMMIT, *fence, *WRITTEN.stamp, "put", 11) == 0
    assert node.put(fence, 10)[0] == node.put(fence, 9, "put")[0] == REFUSED
    assert node.restore(fence, 11) == 0
    assert node.copy() == WRITTEN


@pytest.mark.parametrize("fence", LATER, ids=named)
def test_a_raised_fence_alone_refuses_the_former_writer(node: Node, fence: Fence) -> None:
    node.raise_fence(fence)
    assert node.put(OURS, 10)[0] == REFUSED
    assert node.restore(OURS, 11) == node.write_back(OURS, 11) == 0
    assert node.copy() == WRITTEN._replace(fence=fence)


@pytest.mark.parametrize("fence", LATER, ids=named)
def test_a_node_that_has_missed_a_part_of_the_opening_takes_no_put(node: Node, fence: Fence) -> None:
    assert node.ask(scripts.COMMIT, *fence, *WRITTEN.stamp, "put", 11) == 0
    assert node.put(fence, 10)[0] == BEHIND
    assert node.copy() == WRITTEN
    node.raise_fence(fence)
    assert node.put(fence, 10)[0] == node.put(fence, 9, "put")[0] == BEHIND
    assert node.copy() == WRITTEN._replace(fence=fence)


@pytest.mark.parametrize("fence", LATER, ids=named)
def test_an_opening_stamps_the_content_and_forgets_the_last_put(node: Node, fence: Fence) -> None:
    node.open(fence)
    assert node.copy() == Copy(fence, (fence.token, fence.opening, 11), "old", {"k": "1"}, writer=fence.claim)


@pytest.mark.parametrize(
    "seen", [(9, 10, 10, "put"), (10, 9, 10, "put"), (10, 10, 9, "put"), (10, 10, 10, "other")], ids=named
)
def test_an_opening_does_not_stamp_other_content_than_it_has_seen(node: Node, seen: tuple[object, ...]) -> None:
    node.raise_fence(LATER[0])
    assert node.ask(scripts.COMMIT, *LATER[0], *seen, 11) == 0
    assert node.copy() == WRITTEN._replace(fence=LATER[0])


def test_a_repeated_opening_does_not_undo_the_puts_since(node: Node) -> None:
    assert node.ask(scripts.COMMIT, *OURS, 0, 0, 0, "", 9) == 1
    assert node.copy() == WRITTEN


def test_a_put_is_applied_once_and_its_repetition_gets_the_same_reply(node: Node) -> None:
    changes = ("create", "k", "x"), ("create", "l", "2"), ("delete", "k", ""), ("delete", "k", ""), ("set", "l", "3")
    for _ in range(2):
        assert node.put(OURS, 10, "next", "new", *(word for one in changes for word in one)) == [DONE, "11", "01101"]
        assert node.copy() == Copy(OURS, (10, 10, 11), "new", {"l": "3"}, "next", "01101", "ours")


def test_a_put_without_a_value_keeps_the_value(node: Node) -> None:
    assert node.put(OURS, 10, "next", None) == [DONE, "11", ""]
    assert node.copy().value == "old"


@pytest.mark.parametrize("version", [9, 11])
def test_a_put_that_expects_another_version_changes_nothing(node: Node, version: int) -> None:
    assert node.put(OURS, version)[0] == BEHIND
    assert node.copy() == WRITTEN


def test_a_read_returns_what_it_asks_for(node: Node) -> None:
    node.put(OURS, 10, "next", None, "set", "l", "2", "set", "run", "3", "set", "1", "4")
    assert node.ask(scripts.READ, 0, "keys", "l", "missing", "k")[12:] == [None, ["l", "2", "k", "1"]]
    value, entries = node.ask(scripts.READ, 1, "all")[12:]
    assert (value, sorted(entries[::2])) == ("old", ["1", "k", "l", "run"])


@pytest.mark.parametrize("script", ["restore", "write_back"])
class TestCopying:
    @pytest.mark.parametrize(("fence", "version"), [(OURS, 11), *((one, 2) for one in LATER)], ids=named)
    def test_a_newer_copy_replaces_all_content(self, node: Node, script: str, fence: Fence, version: int) -> None:
        assert getattr(node, script)(fence, version) == 1
        assert node.copy() == copied(fence, version)
        assert node.put(fence, version - 1, "copied") == [DONE, str(version), "01"]

    @pytest.mark.parametrize("fence", LATER, ids=named)
    def test_a_node_accepts_a_copy_from_the_writer_whose_fence_it_has(
        self, node: Node, script: str, fence: Fence
    ) -> None:
        node.raise_fence(fence)
        assert getattr(node, script)(fence, 11) == 1
        assert node.copy() == copied(fence, 11)

    def test_a_delayed_copy_does_not_undo_a_later_put(self, node: Node, script: str) -> None:
        assert getattr(node, script)(OURS, 9) == 1
        assert node.copy() == WRITTEN

    @pytest.mark.parametrize("fence", [*EARLIER, *STRANGERS], ids=named)
    def test_an_earlier_or_foreign_copy_is_refused(self, node: Node, script: str, fence: Fence) -> None:
        assert getattr(node, script)(fence, 50) == 0
        assert node.copy() == WRITTEN

    def test_a_node_that_has_missed_the_whole_cell_takes_a_copy(self, script: str) -> None:
        node = Node()
        assert getattr(node, script)(OURS, 5) == 1
        assert node.copy() == copied(OURS, 5)

    def test_a_node_that_has_lost_its_fence_takes_no_delayed_copy(self, node: Node, script: str) -> None:
        node.lose_data()
        assert getattr(node, script)(OURS, 10) == 0
        assert node.copy() == Copy(NOBODY, (0, 0, 0), stands=False)


def test_a_copy_does_not_replace_another_put_of_the_same_version(node: Node) -> None:
    assert node.write_back(OURS, 10, "put") == 1
    assert node.write_back(OURS, 10, "other") == 0
    node.restore(OURS, 10)
    assert node.copy() == WRITTEN


def test_a_newer_copy_is_taken_although_its_put_has_the_same_id(node: Node) -> None:
    assert node.write_back(OURS, 11, "put") == 1
    assert node.copy() == copied(OURS, 11)._replace(op="put")


def test_the_copy_of_an_opening_has_no_value_and_no_put(node: Node) -> None:
    for _ in range(2):
        assert node.ask(scripts.WRITE_BACK, *LATER[0], 100, 1, 11, "", 0, "", "") == 1
    assert node.copy() == Copy(LATER[0], (100, 1, 11), writer="later")


@pytest.mark.parametrize("way", ["raise", "put"])
def test_a_node_that_has_lost_the_cell_counts_again_once_a_writer_that_saw_it_restores_it(node: Node, way: str) -> None:
    node.lose_data()
    assert node.raise_fence(OURS) == DONE if way == "raise" else node.put(OURS, 10)[0] == BEHIND
    assert node.ask(scripts.COMMIT, *OURS, 0, 0, 0, "", 1) == 0
    assert node.copy() == Copy(OURS, (0, 0, 0), stands=False)
    assert node.restore(OURS, 10) == 1
    assert node.copy() == copied(OURS, 10)


@pytest.mark.parametrize(
    ("newest", "stamp"),
    [
        ((10, 10, 10), (10, 10, 11)),
        ((10, 10, 9), (10, 10, 11)),
        ((10, 9, 50), (10, 10, 11)),
        ((9, 10, 50), (10, 10, 11)),
        ((9, 11, 50), (10, 10, 11)),
        ((10, 10, 100), (10, 10, 101)),
        ((10, 100, 2), (10, 100, 3)),
        ((100, 1, 2), (100, 1, 3)),
    ],
    ids=named,
)
def test_a_tombstone_outranks_the_nodes_copy_and_the_newest(
    node: Node, newest: tuple[int, int, int], stamp: tuple[int, int, int]
) -> None:
    assert node.ask(scripts.DROP, *newest) == 1
    assert node.copy() == Copy(NOBODY, stamp, dropped=True)


@pytest.mark.parametrize("fence", [OURS, *EARLIER], ids=named)
def test_delayed_writes_do_not_bring_a_dropped_cell_back(node: Node, fence: Fence) -> None:
    node.ask(scripts.DROP, *WRITTEN.stamp)
    node.now_s += 23 * HOUR_S
    assert node.put(fence, 10)[0] == REFUSED
    node.write_back(fence, 10)
    assert node.copy() == Copy(NOBODY, (10, 10, 11), dropped=True)
    node.raise_fence(OURS)
    assert node.put(OURS, 11)[0] == REFUSED
    assert node.copy().dropped


@pytest.mark.parametrize("fence", LATER, ids=named)
def test_a_tombstone_tells_a_later_writer_that_the_node_is_behind(node: Node, fence: Fence) -> None:
    node.ask(scripts.DROP, *WRITTEN.stamp)
    assert node.put(fence, 12)[0] == BEHIND


def test_a_tombstone_expires(node: Node) -> None:
    node.ask(scripts.DROP, *WRITTEN.stamp)
    assert node.lasting_keys() == ["node"]


@pytest.mark.parametrize("fence", [OURS, *LATER], ids=named)
def test_a_cell_that_is_opened_after_its_drop_is_empty_and_does_not_expire(node: Node, fence: Fence) -> None:
    node.ask(scripts.DROP, *WRITTEN.stamp)
    node.open(fence)
    node.now_s += 48 * HOUR_S
    assert node.copy() == Copy(fence, (fence.token, fence.opening, 12), writer=fence.claim)


def test_only_the_tombstone_that_the_caller_saw_is_lowered(node: Node) -> None:
    node.ask(scripts.LOWER, *WRITTEN.stamp)
    assert node.copy() == WRITTEN
    node.ask(scripts.DROP, *WRITTEN.stamp)
    for seen in ((9, 10, 11), (10, 9, 11), (10, 10, 10)):
        assert node.ask(scripts.LOWER, *seen) == 0
    assert node.copy().stamp == (10, 10, 11)
    assert node.ask(scripts.LOWER, 10, 10, 11) == 1
    assert node.copy() == Copy(NOBODY, (0, 1, 11), dropped=True)
