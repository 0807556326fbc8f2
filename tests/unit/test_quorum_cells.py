"""Results of writes and reads of cells on a quorum whose nodes differ."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from holdfast.engines.quorum import cell_reads, cells
from holdfast.engines.quorum.nodes import NOT_ASKED, QuorumNodes
from holdfast.engines.quorum.rounds import Operation, QuorumRound, at_once
from holdfast.engines.redis.protocol import bulk
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.model import CellReply, CellSnapshot, Fence

KEYS = 4 * bulk("key")
FENCE = Fence("lock:x", 7, "claim", 1)
AWAY = Unavailable("refused the connection")
PUT = cells.PutArguments(FENCE, 1, "op", b"value", ())
DONE: list[Any] = [1, b"7", b"2", b""]
REFUSED: list[Any] = [0, b"8", b"2", b""]
RAISED: list[Any] = [1, b"7", b"0", b"0", b"0", b"", 1, None]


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
        ([DONE, REFUSED, AWAY], OutcomeUnknown),
        ([AWAY, AWAY, AWAY], Unavailable),
        ([REFUSED, AWAY, AWAY], Unavailable),
        ([AWAY, None, AWAY], OutcomeUnknown),
    ],
)
def test_a_put_that_some_node_has_is_never_said_to_have_done_nothing(
    replies: Sequence[Any], expected: type[HoldfastError]
) -> None:
    """The node that has it may be the one that the next opening reads from."""
    assert outcome(cells.put(3, KEYS, PUT), replies) is expected


@pytest.mark.parametrize(
    ("third", "unsure"),
    [(REFUSED, False), (AWAY, False), (b"Q", False), (None, True), (OutcomeUnknown("it closed the connection"), True)],
)
def test_a_refusal_says_whether_a_node_that_was_not_heard_may_have_the_put(third: Any, unsure: bool) -> None:
    """The next opening may come to that node after the put, and take it over."""
    assert outcome(cells.put(3, KEYS, PUT), [REFUSED, REFUSED, third]) == CellReply(False, 2, 8, unsure=unsure)


def test_a_put_that_some_node_has_and_that_others_cannot_be_given_is_not_said_to_have_done_nothing() -> None:
    """The node that has it is gone before it gives a copy to the one that is behind."""
    behind = [3, b"7", b"1", b""]
    assert outcome(cells.put(3, KEYS, PUT), [DONE, behind, AWAY], [AWAY, NOT_ASKED, NOT_ASKED]) is OutcomeUnknown


@pytest.mark.parametrize(
    ("replies", "expected"), [([1, AWAY, AWAY], OutcomeUnknown), ([AWAY, AWAY, AWAY], Unavailable)]
)
def test_an_opening_that_some_node_has_is_never_said_to_have_done_nothing(
    replies: Sequence[Any], expected: type[HoldfastError]
) -> None:
    assert outcome(cells.open_cell(3, KEYS, FENCE, cells.ChosenCopy()), [RAISED, RAISED, AWAY], replies) is expected


# -- what a read takes


@pytest.mark.parametrize("newer", [[1, b"7", b"1", b"3", b"put 2", 0, b"7", b"claim", b"not acknowledged", []], None])
def test_a_read_is_one_round_trip_where_a_majority_agrees(newer: Any) -> None:
    """Whatever newer another has, which is not acknowledged, or may yet say."""
    stands = [1, b"7", b"1", b"2", b"put 1", 0, b"7", b"claim", b"acknowledged", []]
    assert outcome(cell_reads.read(3, KEYS, None), [newer, stands, stands]) == CellSnapshot(
        b"acknowledged", 2, 7, "claim"
    )


# -- nodes that turn out to sit out


@pytest.mark.parametrize(("first", "unsure"), [(Unavailable, False), (OutcomeUnknown, True)])
def test_a_refusal_of_what_is_asked_again_does_not_hide_that_it_may_have_been_done(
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
