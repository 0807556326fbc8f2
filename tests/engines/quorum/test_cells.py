"""Results of writes and reads of cells on a quorum whose nodes differ."""

from collections.abc import Collection, Sequence
from typing import Any

import pytest

from holdfast.engines.quorum import cell_openings, cell_reads, cell_scripts, cells
from holdfast.engines.quorum.cell_copies import QuorumCell
from holdfast.engines.quorum.nodes import NOT_ASKED, QuorumNodes
from holdfast.engines.quorum.rounds import Operation, QuorumRound, at_once
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.model import CellReply, CellSnapshot, Fence
from tests.support.quorum_cells_model import KEYS, Node

CELL = QuorumCell(3, KEYS, float)
FENCE, NEXT = Fence("lock:x", 7, "claim", 1), Fence("lock:x", 8, "next", 1)
AWAY = Unavailable("refused the connection")
PUT = cells.PutArguments(FENCE, 1, "op", b"value", ())


def described(outcome: int, at: int, version: int, token: int, *data: Any, op: bytes = b"") -> list[Any]:
    """A node's reply about a copy that was written under the token ``at``, and is behind the fence ``token``."""
    stamp = [b"%d" % at, b"1" if at else b"0", b"%d" % version, 0, op]
    return [outcome, 1, *stamp, b"claim", b"lock:x", b"%d" % token, b"claim", b"1", *data]


DONE: list[Any] = [1, b"2", b""]
REFUSED = described(0, 8, 2, 8)
RAISED = described(1, 0, 0, 7, None)


def outcome(talk: Operation[Any], *rounds: Sequence[Any]) -> type[HoldfastError] | Any:
    next(talk)
    try:
        for replies in rounds:
            talk.send(replies)
    except StopIteration as done:
        return done.value
    except HoldfastError as error:
        return type(error)
    raise AssertionError("it asks for more")


@pytest.mark.parametrize(
    ("replies", "expected"),
    [
        ([DONE, AWAY, AWAY], OutcomeUnknown),
        ([DONE, b"Q", AWAY], OutcomeUnknown),
        ([AWAY, AWAY, AWAY], Unavailable),
        ([REFUSED, AWAY, AWAY], Unavailable),
        ([AWAY, None, AWAY], OutcomeUnknown),
    ],
)
def test_a_put_that_some_node_has_is_never_reported_as_not_applied(
    replies: Sequence[Any], expected: type[HoldfastError]
) -> None:
    """The node that has it may be the one that the next opening reads from."""
    assert outcome(cells.put(CELL, PUT), replies) is expected


@pytest.mark.parametrize(
    ("third", "unsure"),
    [(REFUSED, False), (AWAY, False), (b"Q", False), (None, True), (OutcomeUnknown("it closed the connection"), True)],
)
def test_a_refusal_says_whether_a_node_that_was_not_heard_may_have_the_put(third: Any, unsure: bool) -> None:
    """The next opening may come to that node after the put, and take it over."""
    reply = outcome(cells.put(CELL, PUT), [REFUSED, REFUSED, third])
    assert reply == CellReply(False, 2, 8, turnstile="lock:x", unsure=unsure)


def test_a_put_has_an_unknown_outcome_if_its_only_node_fails_before_it_is_copied() -> None:
    """The node that has it is gone before it gives a copy to the one that is behind."""
    behind = described(3, 0, 0, 7)
    assert outcome(cells.put(CELL, PUT), [DONE, behind, AWAY], [AWAY, NOT_ASKED, NOT_ASKED]) is OutcomeUnknown


def test_a_put_that_some_node_has_stays_unknown_if_the_next_opening_cannot_be_finished() -> None:
    assert outcome(cells.put(CELL, PUT), [DONE, REFUSED, AWAY], [AWAY, AWAY, AWAY]) is OutcomeUnknown


@pytest.mark.parametrize(
    "rounds",
    [[[RAISED, AWAY, AWAY]], [[RAISED, RAISED, AWAY], [1, AWAY, AWAY]], [[RAISED, RAISED, AWAY], [AWAY, AWAY, AWAY]]],
)
def test_an_opening_that_some_node_has_is_never_reported_as_not_applied(rounds: list[Sequence[Any]]) -> None:
    """Another client may finish it."""
    assert outcome(cell_openings.open_cell(CELL, FENCE, cell_openings.ChosenCopy()), *rounds) is OutcomeUnknown


@pytest.mark.parametrize("newer", [described(1, 7, 3, 7, b"not acknowledged", [], op=b"put 2"), None])
def test_a_read_is_one_round_trip_where_a_majority_agrees(newer: Any) -> None:
    """Whatever newer another has, which is not acknowledged, or may yet say."""
    stands = described(1, 7, 2, 7, b"acknowledged", [], op=b"put 1")
    snapshot = outcome(cell_reads.read(CELL, None), [newer, stands, stands])
    assert snapshot == CellSnapshot(b"acknowledged", 2, 7, "claim")


# -- on the real scripts


class Running[T]:
    """An operation whose messages the test delivers."""

    def __init__(self, nodes: Sequence[Node], operation: Operation[T]) -> None:
        self._nodes, self._operation = nodes, operation
        self._results: list[T] = []
        self._go_on(None)

    def _go_on(self, replies: Any) -> None:
        try:
            self._round = self._operation.send(replies)
        except StopIteration as end:
            self._results.append(end.value)
        self._replies: list[Any] = [None if node in self._round.bodies else NOT_ASKED for node in range(3)]

    def deliver(self, node: int) -> None:
        self._replies[node] = self._nodes[node].do(self._round.bodies[node])

    def step(self, away: Collection[int] = (), silent: Collection[int] = ()) -> None:
        """End the round. All nodes have answered but those ``away``, which refuse connections, and those ``silent``."""
        for node in self._round.bodies:
            if node in away and self._replies[node] is None:
                self._replies[node] = AWAY
            elif node not in silent and self._replies[node] is None:
                self.deliver(node)
        assert self._round.enough(self._replies), "it waits for a silent node"
        self._go_on(self._replies)

    def finish(self, **how: Collection[int]) -> T:
        while not self._results:
            self.step(**how)
        return self._results[0]


class Three:
    """A cell on three nodes."""

    def __init__(self, whole: bool = True) -> None:
        self.nodes = [Node(number, whole) for number in range(3)]
        self.now = 0.0
        self.cell = QuorumCell(3, KEYS, lambda: self.now)

    def opening(self, fence: Fence, choice: cell_openings.ChosenCopy | None = None) -> Running[CellReply]:
        return Running(self.nodes, cell_openings.open_cell(self.cell, fence, choice or cell_openings.ChosenCopy()))

    def open(self, fence: Fence, **how: Collection[int]) -> CellReply:
        return self.opening(fence).finish(**how)

    def put(self, fence: Fence, version: int, value: bytes, **how: Collection[int]) -> CellReply:
        put = cells.PutArguments(fence, version, value.decode(), value, ())
        return Running(self.nodes, cells.put(self.cell, put)).finish(**how)

    def put_on(self, node: int, version: int, value: bytes) -> None:
        """Make a put under `FENCE` that reaches one node only."""
        with pytest.raises(OutcomeUnknown):
            self.put(FENCE, version, value, away={0, 1, 2} - {node})

    def read(self, **how: Collection[int]) -> CellSnapshot:
        return Running(self.nodes, cell_reads.read(self.cell, None)).finish(**how)

    def drop(self, **how: Collection[int]) -> bool:
        return Running(self.nodes, cells.drop(self.cell)).finish(**how)


@pytest.fixture
def written() -> Three:
    three = Three()
    three.open(FENCE)
    three.put(FENCE, 1, b"one")
    return three


@pytest.fixture
def interrupted(written: Three) -> Three:
    """The next holder has died between the two steps of its opening."""
    written.opening(NEXT).step()
    return written


def test_a_read_does_not_show_an_opening_that_has_not_finished(interrupted: Three) -> None:
    assert interrupted.read() == CellSnapshot(b"one", 2, 7, "claim")


def test_a_refused_writer_finishes_the_opening_that_shuts_it_out(interrupted: Three) -> None:
    assert interrupted.put(FENCE, 2, b"two") == CellReply(False, 3, 8, turnstile="lock:x")
    assert interrupted.read() == CellSnapshot(b"one", 3, 8, "next")
    assert interrupted.open(NEXT) == CellReply(True, 3, 8, b"one", turnstile="lock:x")


def test_a_writer_is_not_refused_while_the_opener_may_have_chosen_a_copy_that_is_away(interrupted: Three) -> None:
    with pytest.raises(Unavailable, match="being opened with the token 8"):
        interrupted.put(FENCE, 2, b"two", away=[2])
    assert interrupted.read(away=[2]) == CellSnapshot(b"one", 2, 7, "claim")


def test_a_writer_does_not_finish_an_opening_that_may_have_chosen_either_copy(written: Three) -> None:
    written.put_on(2, 2, b"two")
    opening = written.opening(NEXT)
    opening.step(away=[2])
    with pytest.raises(OutcomeUnknown):
        written.put(FENCE, 2, b"two")
    assert opening.finish().value == written.read().value == b"one"


def test_an_opening_that_is_tried_again_stamps_the_copy_that_it_began_with(written: Three) -> None:
    written.put_on(2, 2, b"two")
    choice = cell_openings.ChosenCopy()
    first = written.opening(NEXT, choice)
    first.step(away=[0])
    first.step()  # it fetches the copy
    with pytest.raises(OutcomeUnknown):
        first.step(away=[0, 1])
    assert written.opening(NEXT, choice).finish(away=[2]).value == written.read(away=[0]).value == b"two"


def test_two_failed_puts_of_one_version_are_told_apart(written: Three) -> None:
    written.put_on(0, 2, b"this")
    written.put_on(1, 2, b"that")
    value = written.open(NEXT, away=[2]).value
    assert written.read(away=[0]).value == written.read(away=[1]).value == value


def test_an_opening_does_not_count_a_fence_that_a_node_has_lost_meanwhile(written: Three) -> None:
    opening = written.opening(NEXT)
    opening.deliver(0)
    written.nodes[0].wipe()
    written.now += 1.0
    written.put(FENCE, 2, b"two")
    opening.step(away=[2])
    assert written.put(FENCE, 3, b"three", away=[1]).accepted
    with pytest.raises(OutcomeUnknown):
        opening.finish(away=[2])
    assert written.open(NEXT).value == b"three"


def test_a_paused_opening_cannot_finish_on_a_node_that_has_lost_a_later_fence(written: Three) -> None:
    written.put(FENCE, 2, b"two", away=[0])
    paused = written.opening(FENCE._replace(opening=2))
    paused.step(away=[1])
    paused.step()  # it fetches the copy for node 0
    written.open(NEXT, away=[2])
    written.nodes[0].wipe()
    with pytest.raises(OutcomeUnknown):
        paused.finish()


def test_a_put_does_not_wait_for_a_silent_node_if_another_can_catch_up(written: Three) -> None:
    written.put(FENCE, 2, b"two", away=[0])
    assert written.put(FENCE, 3, b"three", silent=[2]).accepted


def test_a_read_waits_for_a_silent_node_only_if_too_few_others_know_the_cell(written: Three) -> None:
    assert written.read(silent=[2]).value == b"one"
    written.nodes[0].wipe()
    with pytest.raises(AssertionError, match="waits for a silent node"):
        written.read(silent=[2])


@pytest.mark.parametrize("later", ["put", "opening", "next holder", "drop"])
def test_a_delayed_copy_for_a_node_that_was_behind_undoes_nothing_later(written: Three, later: str) -> None:
    written.put(FENCE, 2, b"two", away=[0])
    slow = Running(written.nodes, cells.put(written.cell, cells.PutArguments(FENCE, 3, "slow", b"three", ())))
    slow.step()
    slow.step()  # it has fetched the copy for node 0
    if later == "drop":
        written.drop(away=[2])
    else:
        fence = {"put": FENCE, "opening": FENCE._replace(opening=2), "next holder": NEXT}[later]
        version = 4 if later == "put" else written.open(fence, away=[2]).version
        assert written.put(fence, version, b"four", away=[2]).accepted
    slow.finish()
    assert written.read(away=[1]).value == (None if later == "drop" else b"four")


def test_a_node_that_lost_its_data_gives_no_majority_to_an_earlier_holder(written: Three) -> None:
    written.open(NEXT, away=[2])
    written.nodes[0].wipe()
    with pytest.raises(OutcomeUnknown):
        written.put(FENCE, 2, b"stale", away=[1])
    assert written.read() == CellSnapshot(b"one", 3, 8, "next")


def test_a_put_fills_a_node_that_lost_its_data(written: Three) -> None:
    written.nodes[0].wipe()
    written.put(FENCE, 2, b"two")
    assert written.read(away=[1]).value == b"two"


def test_a_holder_is_not_called_stale_because_its_copies_are_away(written: Three) -> None:
    written.put(FENCE, 2, b"two", away=[2])
    written.nodes[0].wipe()
    with pytest.raises(Unavailable, match="1 of 3 have lost their data"):
        written.put(FENCE, 3, b"three", away=[1])


def test_a_cell_can_be_created_after_all_nodes_were_replaced() -> None:
    three = Three(whole=False)
    with pytest.raises(Unavailable, match="lost their data"):
        three.read(away=[2])
    assert three.read() == CellSnapshot()
    assert three.open(FENCE).version == 1
    assert three.put(FENCE, 1, b"one", away=[2]).accepted


@pytest.mark.parametrize("missed_opening", [False, True])
def test_a_dropped_cell_stays_gone_if_one_node_was_behind_and_another_away(missed_opening: bool) -> None:
    three = Three()
    three.open(FENCE, away=[1] if missed_opening else [])
    for version in (1, 2, 3):
        three.put(FENCE, version, b"%d" % version, away=[1])
    assert three.drop(away=[2])
    assert three.read(away=[0]) == CellSnapshot()
    assert three.open(NEXT, away=[0]).value is None


def test_a_node_that_missed_the_opening_after_a_drop_takes_its_puts(written: Three) -> None:
    written.drop()
    version = written.open(NEXT, away=[0]).version
    assert written.put(NEXT, version, b"again", away=[1]).accepted


def test_an_opening_that_is_tried_again_leaves_copies_that_agree() -> None:
    three, choice = Three(), cell_openings.ChosenCopy()
    three.open(FENCE)
    three.put(FENCE, 1, b"one", away=[1])
    first = three.opening(NEXT, choice)
    first.step(away=[2])
    first.step(away=[2])  # it has fetched the copy that node 1 lacks
    with pytest.raises(OutcomeUnknown):
        first.step(away=[1, 2])
    assert three.opening(NEXT, choice).finish(away=[2]).accepted
    assert three.read(away=[2]) == CellSnapshot(b"one", 3, 8, "next")


@pytest.mark.parametrize("away", [[], [0]])
def test_a_stale_put_does_not_bring_a_dropped_cell_back(written: Three, away: list[int]) -> None:
    written.open(NEXT)
    written.drop(away=[2])
    assert not written.put(FENCE, 2, b"stale", away=away).accepted
    assert written.read() == CellSnapshot()


def test_a_tombstone_accepts_no_put_of_the_opening_that_it_ended(written: Three) -> None:
    """A stale writer raises that opening's fence again if the drop lands while it finishes the opening."""
    written.drop()
    for node in written.nodes:
        node.do(written.cell.call(cell_scripts.RAISE, FENCE))
    assert not written.put(FENCE, 3, b"lost").accepted


OLDER = Fence("lock:y", 3, "older", 1)


def test_a_tombstone_does_not_outrank_a_later_cell_with_a_lower_token(written: Three) -> None:
    written.drop()
    with pytest.raises(OutcomeUnknown, match="acquire the lock anew"):
        written.open(OLDER, away=[2])
    opening = written.opening(OLDER)
    for _ in range(3):  # the fence, the look at the tombstones, and their lowering
        opening.step()
    version = opening.finish(away=[2]).version
    assert written.put(OLDER, version, b"new", away=[2]).accepted
    assert written.read(away=[0]) == CellSnapshot(b"new", version + 1, 3, "older")


def test_a_lower_token_opens_no_dropped_cell_while_one_tombstone_may_still_outrank_it(written: Three) -> None:
    written.drop()
    opening = written.opening(OLDER)
    opening.step()
    opening.step()
    with pytest.raises(OutcomeUnknown):
        opening.step(away=[2])
    with pytest.raises(OutcomeUnknown):
        written.open(OLDER._replace(opening=2), away=[2])


def test_an_opening_with_a_lower_token_that_reached_one_node_blocks_no_other(written: Three) -> None:
    written.drop()
    opening = written.opening(OLDER)
    for _ in range(4):
        opening.step()
    with pytest.raises(OutcomeUnknown):
        opening.step(away=[0, 1])
    again = written.opening(OLDER._replace(opening=2))
    again.step(silent=[2])
    assert again.finish().accepted


@pytest.mark.parametrize("away", [[], [2]])
def test_a_lower_token_does_not_uncover_the_copy_of_a_node_that_missed_the_drop(
    written: Three, away: list[int]
) -> None:
    written.drop(away=[2])
    with pytest.raises(OutcomeUnknown, match="drop"):
        written.open(FENCE._replace(token=3), away=away)
    assert written.read(away=[0]) == CellSnapshot()
    written.drop()
    assert written.open(FENCE._replace(token=3)).accepted


# -- nodes that turn out to sit out


@pytest.mark.parametrize(("first", "unsure"), [(Unavailable, False), (OutcomeUnknown, True)])
def test_a_refused_retry_does_not_hide_that_the_first_try_may_have_been_applied(
    first: type[HoldfastError], unsure: bool
) -> None:
    """A node was heard to sit out, and is let in; meanwhile another opened the cell."""
    asked: list[str] = []

    def make(nodes: QuorumNodes) -> Operation[CellReply]:
        asked.append("put")
        yield QuorumRound({}, at_once)
        if len(asked) == 1:
            nodes.any_sits_out = True
            raise first("scripted")
        return CellReply(False, 2, 8)

    nodes = QuorumNodes([])

    def admit() -> Operation[None]:
        asked.append("admit")
        yield QuorumRound({}, at_once)

    nodes.readmit = admit  # type: ignore[method-assign]
    assert outcome(nodes.with_readmission(make, lambda: False), *[[]] * 3) == CellReply(False, 2, 8, unsure=unsure)
    assert asked == ["put", "admit", "put"]
