"""The contract of cells that several clients use at the same time.

A round is right if its operations, one after the other in some order, give the same replies and the same cell.
"""

import contextlib
import itertools
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass

import pytest

from ...engines.common import cell_change
from ...engines.common.cell_change import CellHead
from ...errors import OutcomeUnknown
from ...model import CellReply, CellSnapshot, Change, Fence
from .cells import fence
from .racing import Race, Racer, RaceRound
from .seats import Seat

_ENTRIES = 20
"""How many entries a put writes. They keep a server busy between its check of the fence and its write."""


@pytest.fixture
def race(seats: Callable[..., Seat]) -> Race:
    return Race(seats)


@dataclass
class _CellCall:
    """An open, or with ``op_id`` a put. Calling it sends it."""

    racer: Racer
    cell: str
    fence: Fence
    version: int = 0
    op_id: str = ""
    reply: CellReply | None = None
    """None if the client could not learn whether the call took effect."""

    @property
    def changes(self) -> list[Change]:
        # The last key is not among those of the rivals. It shows a refused put that has left something behind.
        keys = [*(f"k{number}" for number in range(_ENTRIES)), f"of {self.op_id[-1]}"]
        return [Change(key, self.op_id.encode()) for key in keys]

    def __call__(self) -> None:
        with contextlib.suppress(OutcomeUnknown):
            if self.op_id:
                reply = self.racer.put(
                    self.cell, self.fence, self.version, self.op_id, self.op_id.encode(), self.changes
                )
            else:
                reply = self.racer.open(self.cell, self.fence)
            if reply.accepted or not (reply.unsure or self.racer.was_unsure):
                self.reply = reply

    def apply(self, head: CellHead | None, entries: dict[str, bytes]) -> tuple[CellReply, CellHead | None]:
        if not self.op_id:
            return cell_change.open_cell(head, self.fence)
        write = cell_change.PutArguments(self.fence, self.version, self.op_id, self.op_id.encode(), self.changes)
        done = cell_change.put(head, entries, write)
        entries.update({key: entry for key, entry in done.entries.items() if entry is not None})
        return done.reply, done.head or head


def _orders(calls: Sequence[_CellCall]) -> Iterator[Sequence[_CellCall]]:
    """Yield each order of the calls, with and without those that may not have taken effect."""
    sure = [call for call in calls if call.reply is not None]
    unsure = [call for call in calls if call.reply is None]
    for count in range(len(unsure) + 1):
        for some in itertools.combinations(unsure, count):
            yield from itertools.permutations([*sure, *some])


def _explains(
    order: Sequence[_CellCall], head: CellHead | None, before: Mapping[str, bytes], after: CellSnapshot
) -> bool:
    """Return whether the calls in this ``order`` give their replies and the cell ``after``. Refusals may differ."""
    entries = dict(before)
    for call in order:
        reply, head = call.apply(head, entries)
        if call.reply is None:
            continue
        are_both_refused = not call.reply.accepted and not reply.accepted
        if call.reply != reply and not are_both_refused:
            return False
    return after == (CellSnapshot() if head is None else cell_change.read(head, entries, None, True))


class _RacedCell:
    """A cell, and what it held after the last round."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._head: CellHead | None = None
        self._entries: Mapping[str, bytes] = {}

    def open(self, racer: Racer, writer: Fence) -> int:
        """Open the cell while nobody else uses it, and return its version."""
        reply = racer.open(self.name, writer)
        expected, self._head = cell_change.open_cell(self._head, writer)
        assert reply == expected
        return reply.version

    def race(self, round: RaceRound, *calls: _CellCall) -> None:
        round.run(*calls)
        after = calls[0].racer.read(self.name)
        orders = [order for order in _orders(calls) if _explains(order, self._head, self._entries, after)]
        assert orders, "no order of the calls explains their replies and what the cell holds now"
        self._head = CellHead(fence(after.token), after.version, after.value)
        self._entries = after.entries


def test_a_put_that_races_an_open_lands_before_it_or_never(race: Race) -> None:
    old, new = race.racers(2)
    cell = _RacedCell("c")

    def play(round: RaceRound) -> None:
        token = 2 * round.number
        version = cell.open(old, fence(token))
        old_put = _CellCall(old, "c", fence(token), version, f"op {token}")
        new_open = _CellCall(new, "c", fence(token + 1))
        cell.race(round, old_put, new_open)

    race.repeat(play)


def test_only_one_of_the_puts_that_race_for_a_version_lands(race: Race) -> None:
    racers = race.racers(3)
    cell = _RacedCell("c")

    def play(round: RaceRound) -> None:
        writer = fence(round.number)
        # A client that has just seen the cell may write without a read, so that the writes reach the server together.
        (version,) = {cell.open(racer, writer) for racer in racers}
        puts = [_CellCall(racer, "c", writer, version, f"op {round.number}.{at}") for at, racer in enumerate(racers)]
        cell.race(round, *puts)

    race.repeat(play, rounds_at_once=8, interrupted=1)


def test_a_put_that_races_its_own_repetition_lands_once(race: Race) -> None:
    racers = race.racers(2)
    cell = _RacedCell("c")

    def play(round: RaceRound) -> None:
        writer = fence(round.number)
        version = cell.open(racers[0], writer)
        cell.race(round, *(_CellCall(racer, "c", writer, version, f"op {round.number}") for racer in racers))

    race.repeat(play, interrupted=1)


@pytest.mark.parametrize("is_new", [False, True], ids=["used", "new"])
def test_opens_that_race_leave_the_highest_fence(race: Race, is_new: bool) -> None:
    racers = race.racers(2)
    used = _RacedCell("c")

    def play(round: RaceRound) -> None:
        cell = _RacedCell(f"c{round.number}") if is_new else used
        token = 3 * round.number
        if not is_new:
            cell.open(racers[0], fence(token))
        cell.race(round, *(_CellCall(racer, cell.name, fence(token + 1 + at)) for at, racer in enumerate(racers)))

    race.repeat(play)
