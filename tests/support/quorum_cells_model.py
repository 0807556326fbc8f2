"""A cell on a few nodes, with clients that use it at the same time while messages are late, reordered or lost.

The requests and the scripts are those of the real engine, and each node is a database of the simulator's Redis server.
A seed decides what goes wrong. The result is a history for a checker. There are no leases in this model: an earlier
holder never learns that it lost the lock, so only the fence protects the cell. That makes races frequent which are rare
in the simulator.
"""

from collections.abc import Callable, Generator
from random import Random
from typing import Any

from holdfast._transport.redis.nodes.connections import RequestPacker
from holdfast._transport.redis.protocol import CHANNELS, ErrorReply, ScriptCall, bulk, pack
from holdfast.contract import LAYOUT
from holdfast.engines.quorum import cell_openings, cell_reads, cells
from holdfast.engines.quorum.cell_copies import QuorumCell
from holdfast.engines.quorum.nodes import NODE_KEYS, NOT_ASKED
from holdfast.engines.quorum.rounds import Operation, QuorumRound, Replies
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.model import CellReply, Fence
from simulator.backends.real_redis import Database
from simulator.clocks import EPOCH_S

KEY = "cell"
KEYS = NODE_KEYS + bulk(KEY) + bulk("entries")
TRIES = 3

type Client = Generator[QuorumRound, Replies]


class Node:
    """A node that has a vote. It is ``whole`` if it has never lost data."""

    def __init__(self, number: int, whole: bool = True) -> None:
        self.run = 0
        self._database = Database(number, lambda: EPOCH_S, {}, request_s=0)
        self._admit(whole)

    def _admit(self, whole: bool) -> None:
        fields = ("v", str(LAYOUT), "run", str(self.run), "floor", "0", "whole", str(int(whole)))
        self._database.execute(pack("HSET", f"{CHANNELS}quorum:node", *fields), 1)

    def wipe(self) -> None:
        """Restart with an empty disk, and get the vote back."""
        self.run += 1
        self._database.forget()
        self._admit(whole=False)

    def do(self, body: ScriptCall, run: int | None = None) -> Any:
        """Execute a request that was sent to the process ``run``."""
        packer = RequestPacker([b"1", b"%d" % (self.run if run is None else run)])
        (reply,), _ = self._database.execute(packer.pack(body, with_text=True), 1)
        assert not isinstance(reply, ErrorReply), reply.text
        return reply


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
        replaced = self.random.choice((0, 0, 0, 0, 1, size))
        self.nodes = [Node(number, whole=number >= replaced) for number in range(size)]
        self.now = 0.0
        self.cell = QuorumCell(size, KEYS, lambda: self.now)
        self.wipes = self.random.choice((0.0, 0.0, 0.03))  # how often a node of one minority loses its data
        self.events: list[dict[str, Any]] = []
        self.bad = self.random.choice((0.0, 0.1, 0.3))  # how much goes wrong
        self._way: list[tuple[Asked, int, Any, int]] = []  # requests
        self._back: list[tuple[Asked, int, Any]] = []  # replies
        self._asked: list[Asked] = []
        clients = [self._holder(token) for token in range(1, holders + 1)] + [self._reader() for _ in range(readers)]
        self._waiting = clients  # yet to begin
        self._paces = {
            (client, node): self.random.choice((1.0, 1.0, 1.0, 0.05)) for client in clients for node in range(size)
        }

    def run(self) -> list[dict[str, Any]]:
        random = self.random
        while self._waiting or self._asked:
            chances = [(self._begin, 0.05), (self._deliver, 1.0), (self._answer, 1.0), (self._time_out, 0.02)]
            chances.append((self._wipe, self.wipes))
            do = random.choices([chance[0] for chance in chances], [chance[1] for chance in chances])[0]
            do()
        return self.events

    # -- what happens

    def _begin(self) -> None:
        if self._waiting:
            client = self._waiting.pop(self.random.randrange(len(self._waiting)))
            self._go_on(client, None)

    def _wipe(self) -> None:
        self.nodes[self.random.randrange((self.size - 1) // 2)].wipe()
        self.now += 1.0  # it has sat out

    def _deliver(self) -> None:
        if not self._way:
            return
        at = self.random.randrange(len(self._way))
        if self.random.random() > self._paces[self._way[at][0].client, self._way[at][1]]:
            return
        asked, number, body, run = self._way.pop(at)
        how = self.random.random()
        if how < self.bad:
            lost = self.random.choice((None, Unavailable("refused"), OutcomeUnknown("closed")))
            if lost is not None:
                self._back.append((asked, number, lost))
            return
        reply = self.nodes[number].do(body, run)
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
        self._way += [(asked, number, body, self.nodes[number].run) for number, body in round.bodies.items()]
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
            fence, choice = Fence("lock:x", token, f"claim {token}", opening), cell_openings.ChosenCopy()
            id = self._note("call", op="open", token=token, claim=fence.claim, opening=opening)
            reply = yield from self._insist(lambda: cell_openings.open_cell(self.cell, fence, choice))  # noqa: B023
            if reply is None or not reply.accepted:
                self._note("unknown" if reply is None else "refused", id=id)
                continue
            self._note("done", id=id, value=_number(reply.value), version=reply.version)
            yield from self._write(fence, id, reply.version)

    def _write(self, fence: Fence, under: str, version: int) -> Client:
        for number in range(self.random.choice((1, 2, 3))):
            value = fence.token * 100 + fence.opening * 10 + number
            id = self._note("call", op="put", under=under, value=value)
            put = cells.PutArguments(fence, version, id, b"%d" % value, ())
            reply = yield from self._insist(lambda: cells.put(self.cell, put))  # noqa: B023
            if reply is None:
                self._note("unknown", id=id)
                return
            if reply.accepted:
                version = reply.version
                self._note("done", id=id, version=version)
            else:
                self._note("unknown" if reply.unsure else "refused", id=id)

    def _insist(self, make: Callable[[], Operation[CellReply]]) -> Operation[CellReply | None]:
        """Retry as a session does. Return None if the client gives up, or dies, before it has a reply."""
        unknown = False
        for _ in range(self.random.choice((1, TRIES, TRIES))):
            try:
                reply = yield from make()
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
                snapshot = yield from cell_reads.read(self.cell, ())
            except HoldfastError:
                self._note("unknown", id=id)
            else:
                self._note("done", id=id, value=_number(snapshot.value), version=snapshot.version, token=snapshot.token)


def _number(value: bytes | None) -> int | None:
    return None if value is None else int(value)
