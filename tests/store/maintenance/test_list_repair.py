"""A cache follows an edited list of servers: no call fails, values stay, and no outdated value returns."""

import pytest

from holdfast.store.data.record import GRACE_MS
from holdfast.store.data.requests import DropRecords, KeepBookmark, ScanRecords, SumRecords
from holdfast.store.maintenance.list_watch import HISTORY
from tests.support.cache_programs import KEYS, Program, run
from tests.support.store_access import Nodes


@pytest.fixture
def nodes() -> Nodes:
    return Nodes("abcdefg")


@pytest.mark.parametrize(
    ("before", "after", "dead"),
    [
        ("abc", "abcd", ""),
        ("abc", "abcd", "d"),
        ("abcd", "abc", ""),
        ("abcd", "abc", "d"),
        ("a", "ab", ""),
        ("ab", "b", ""),
    ],
)
def test_with_one_server_more_or_less_all_values_stay(nodes: Nodes, before: str, after: str, dead: str) -> None:
    Program(nodes, before).write(b"0")
    nodes.down.update(dead)
    for number, names in enumerate((after, before, after)):
        program = Program(nodes, names)
        assert program.read() == {b"%d" % number}
        run(program)
        assert program.replicas() == {b"%d" % number}
        program.write(b"%d" % (number + 1))
        assert not any(nodes.record(name, program.map, key).value for key, name in strays(program))


def strays(program: Program) -> list[tuple[str, str]]:
    map = program.map
    return [(key, name) for key in KEYS for name in map.spares(map.partition(key)) if name not in program.nodes.down]


@pytest.mark.parametrize("after", ["abcdefg", "abd", "ade", "a"])
@pytest.mark.parametrize("stays_s", [0, 30])
def test_after_any_edit_and_going_back_no_overwritten_value_returns(nodes: Nodes, after: str, stays_s: int) -> None:
    Program(nodes, "abc").write(b"old")
    new = Program(nodes, after)
    new.write(b"new")
    assert new.read() == {b"new"}
    new.append()
    run(new, for_s=stays_s)
    back = Program(nodes, "abc")
    run(back)
    assert back.replicas() <= {b"new+", None}


@pytest.mark.parametrize("away_s", [0, 700, 2 * GRACE_MS / 1000])
@pytest.mark.parametrize("updates", [False, True])
@pytest.mark.parametrize("smaller", ["abc", "ab"])
def test_a_server_that_returns_revives_nothing_though_the_tombstones_are_gone(
    nodes: Nodes, away_s: float, updates: bool, smaller: str
) -> None:
    Program(nodes, "abcd").write(b"old")
    without = Program(nodes, smaller)
    without.write(None)
    without.evict_all()
    nodes.now_s += away_s
    run(without)
    if updates:
        without.append()
    back = Program(nodes, "abcd")
    if smaller == "abc":
        assert back.read() == {b"+" if updates else None}
    run(back)
    assert back.replicas() <= {b"+", None}


def test_two_lists_share_their_values_and_the_repair_waits_for_the_last_old_program(nodes: Nodes) -> None:
    old = Program(nodes, "abc")
    old.write(b"")
    new = Program(nodes, "abcd")
    run(old, new)
    nodes.done.clear()
    for program in (old, new, old):
        program.append()
        run(old, new, for_s=60)
    assert old.read() == new.read() == {b"+++"}
    assert not [request for _, request in nodes.done if isinstance(request, ScanRecords | SumRecords | DropRecords)]
    run(new)
    assert new.replicas() == {b"+++"}
    Program(nodes, "abc").write(b"by a short-lived straggler")
    run(new)
    assert new.replicas() == {b"by a short-lived straggler"}
    assert not new.map.unproven


@pytest.mark.parametrize("absent", "ad")
def test_a_node_that_misses_the_repair_gets_its_own(nodes: Nodes, absent: str) -> None:
    old = Program(nodes, "abc")
    old.write(b"old")
    new = Program(nodes, "abcd")
    run(old, new)
    nodes.down.add(absent)
    old.write(None)
    run(new)
    assert new.replicas() == {None}
    nodes.down.clear()
    run(new)
    assert new.replicas() == {None}
    assert not new.map.unproven


def test_lists_without_a_common_server_can_be_joined(nodes: Nodes) -> None:
    Program(nodes, "abc").write(b"old")
    other = Program(nodes, "de")
    other.write(b"new")
    joined = Program(nodes, "abcde")
    joined.read()
    run(other, joined)
    other.write(b"newer")
    run(joined)
    assert joined.replicas() <= {b"newer", None}
    assert len(joined.maintainer.reachable) == 5


def test_programs_that_live_for_seconds_get_the_repair_done(nodes: Nodes) -> None:
    Program(nodes, "abcd").write(b"kept")
    for _ in range(5):
        run(Program(nodes, "abc"), for_s=4)
    assert Program(nodes, "abc").replicas() == {b"kept"}


def test_a_cache_whose_history_was_evicted_opens_and_revives_nothing(nodes: Nodes) -> None:
    Program(nodes, "abcde").write(b"old")
    without = Program(nodes, "abc")
    without.write(None)
    without.evict_all()
    for name in "abcde":
        nodes.do(name, KeepBookmark(HISTORY, b""))
    later = Program(nodes, "abcd")
    later.read()
    run(later)
    assert later.replicas() == {None}
    later.write(b"new")
    assert later.read() == {b"new"}
