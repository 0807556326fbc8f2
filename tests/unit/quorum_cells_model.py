"""A cell on a few nodes, with clients that use it at the same time while messages are late, reordered or lost.

The requests are those of the real engine, and the nodes are those of the simulator, which answer as the scripts do. A
seed decides what goes wrong. The result is a history for a checker. There are no leases in this model: an earlier
holder never learns that it lost the lock, so only the fence protects the cell.
"""

from __future__ import annotations

from collections.abc import Generator
from random import Random
from typing import Any

from holdfast.engines.quorum import cell_reads, cells
from holdfast.engines.quorum.nodes import NOT_ASKED
from holdfast.engines.quorum.rounds import QuorumRound, Replies
from holdfast.engines.redis.protocol import bulk
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.model import CellReply, Fence
from simulator.backends.node import arguments
from simulator.backends.node_cells import CELL_SCRIPTS, Cell

KEY = "cell"
KEYS = 4 * bulk(KEY)
TRIES = 3

Client = Generator[QuorumRound, Replies, None]


class Asked:
    """A round of one client, and its replies so far."""

    def __init__(self, client: Client, round: QuorumRound, size: int) -> None:
        self.client = client
        self.round = round
        self.replies: list[Any] = [None if node in round.bodies else NOT_ASKED for node in range(size)]
        self.over = False


class Model:
    def __init__(self, seed: int, size: int, holders: int, readers: int) -> None:
        self.random = Random(seed)
        self.size = size
        self.nodes = [Cell() for _ in range(size)]
        self.events: list[dict[str, Any]] = []
        self.bad = self.random.choice((0.0, 0.1, 0.3))  # how much goes wrong
        self._way: list[tuple[Asked, int, Any]] = []  # requests
        self._back: list[tuple[Asked, int, Any]] = []  # replies
        self._asked: list[Asked] = []
        clients = [self._holder(token) for token in range(1, holders + 1)] + [self._reader() for _ in range(readers)]
        self._waiting = clients  # yet to begin

    def run(self) -> list[dict[str, Any]]:
        random = self.random
        while self._waiting or self._asked:
            chances = [(self._begin, 0.05), (self._deliver, 1.0), (self._answer, 1.0), (self._time_out, 0.02)]
            do = random.choices([chance[0] for chance in chances], [chance[1] for chance in chances])[0]
            do()
        return self.events

    # -- what happens

    def _begin(self) -> None:
        if self._waiting:
            client = self._waiting.pop(self.random.randrange(len(self._waiting)))
            self._go_on(client, None)

    def _deliver(self) -> None:
        if not self._way:
            return
        asked, number, body = self._way.pop(self.random.randrange(len(self._way)))
        how = self.random.random()
        if how < self.bad:
            lost = self.random.choice((None, Unavailable("refused"), OutcomeUnknown("closed")))
            if lost is not None:
                self._back.append((asked, number, lost))
            return
        reply = CELL_SCRIPTS[body.script](self.nodes[number], [*arguments(body)[1], b"1", b"run"], True, 0.0)
        self._back.append((asked, number, OutcomeUnknown("closed") if how < 1.5 * self.bad else reply))

    def _answer(self) -> None:
        if not self._back:
            return
        asked, number, reply = self._back.pop(self.random.randrange(len(self._back)))
        asked.replies[number] = reply
        if not asked.over and asked.round.enough(asked.replies):
            self._end(asked)

    def _time_out(self) -> None:
        if self._asked:
            self._end(self.random.choice(self._asked))

    def _end(self, asked: Asked) -> None:
        asked.over = True
        self._asked.remove(asked)
        self._go_on(asked.client, list(asked.replies))

    def _go_on(self, client: Client, replies: Replies | None) -> None:
        try:
            round = next(client) if replies is None else client.send(replies)
        except StopIteration:
            return
        asked = Asked(client, round, self.size)
        self._asked.append(asked)
        self._way += [(asked, number, body) for number, body in round.bodies.items()]
        if round.enough(asked.replies):
            self._end(asked)

    # -- who takes part

    def _note(self, what: str, **more: Any) -> str:
        id = more.pop("id", str(len(self.events)))
        self.events.append({"at": float(len(self.events)), "who": "w", "what": what, "id": id, "key": KEY, **more})
        return id

    def _holder(self, token: int) -> Client:
        """It writes under its openings, also of before, as long as it hears how that went."""
        for opening in range(1, self.random.choice((1, 2)) + 1):
            fence, choice = Fence("lock:x", token, f"claim {token}", opening), cells.ChosenCopy()
            id = self._note("call", op="open", token=token, claim=fence.claim, opening=opening)
            reply = yield from self._insist(lambda: cells.open_cell(self.size, KEYS, fence, choice))  # noqa: B023
            if reply is None or not reply.accepted:
                self._note("unknown", id=id)  # also where it is refused: one that began to open shuts out others
                continue
            self._note("done", id=id, value=_number(reply.value), version=reply.version)
            yield from self._write(fence, id, reply.version)

    def _write(self, fence: Fence, under: str, version: int) -> Client:
        for number in range(self.random.choice((1, 2, 3))):
            value = fence.token * 100 + fence.opening * 10 + number
            id = self._note("call", op="put", under=under, value=value)
            put = cells.PutArguments(fence, version, id, b"%d" % value, ())
            reply = yield from self._insist(lambda: cells.put(self.size, KEYS, put))  # noqa: B023
            if reply is None:
                self._note("unknown", id=id)
                return
            if reply.accepted:
                version = reply.version
                self._note("done", id=id, version=version)
            else:
                self._note("unknown" if reply.unsure else "failed", id=id)  # as above

    def _insist(self, make: Any) -> Generator[QuorumRound, Replies, CellReply | None]:
        """As `core.calls` does; None where it stays unknown."""
        unknown = False
        for _ in range(TRIES):
            try:
                reply: CellReply = yield from make()
            except OutcomeUnknown:
                unknown = True
            except Unavailable:
                pass
            else:
                return reply if reply.accepted else reply._replace(unsure=unknown or reply.unsure)
        return None

    def _reader(self) -> Client:
        for _ in range(3):
            id = self._note("call", op="read")
            try:
                snapshot = yield from cell_reads.read(self.size, KEYS, ())
            except HoldfastError:
                self._note("unknown", id=id)
            else:
                self._note("done", id=id, value=_number(snapshot.value))


def _number(value: bytes | None) -> int | None:
    return None if value is None else int(value)
