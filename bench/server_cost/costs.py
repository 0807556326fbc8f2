"""Measure what holdfast's operations cost a server, compared with minimal hand-written versions of them.

The two implementations are measured alternately, so other load on the machine does not skew the comparison.
"""

import itertools
from collections.abc import Callable
from typing import NamedTuple

from holdfast.contract import continuity_of
from holdfast.engines import resolve
from holdfast.model import Claim, Fence, State, Turnstile

from .by_hand import KEPT, TTL_S, ByHand
from .servers import KINDS, Measured

ROUNDS, OPERATIONS = 15, 200
LIMIT = 3.0
"""The performance target: an operation may cost the server at most this many times what a hand-written one costs.

It applies to both CPU time and bytes written.
"""
TIME, BYTES, IN_SCRIPTS = "µs", "bytes", "µs in scripts"
RENEWAL = "renew a lease"
VALUE = b"x" * 100


class Holdfast:
    """Sends holdfast's requests straight to a server, in order to measure what they cost the server.

    It simulates two clients, numbered 0 and 1, without running holdfast's full client. Both listen for notifications.
    """

    def __init__(self, url: str) -> None:
        self._engine = resolve(url, "", None)
        continuity = continuity_of(self._engine)
        self._id_mark = continuity.id_mark if continuity else ""
        self._links = [self._engine.blocking_link() for _ in range(2)]
        for link in self._links:
            link.listen(lambda signal: None, lambda: None, 30.0)
        self._numbers = itertools.count(1)
        self._claims: dict[tuple[str, int], Claim] = {}
        self._enter(KEPT, 0)
        token = self._enter("cell", 0)
        self._fence = Fence("lock:cell", token, self._claims["cell", 0].id, 1)
        self._version = self._links[0].call(self._engine.open("value", self._fence), 30.0).version

    def _enter(self, name: str, client: int) -> int:
        link = self._links[client]
        claim = Claim(f"{link.inbox}{self._id_mark}.{next(self._numbers):x}", 1, TTL_S, link.inbox, "bench")
        self._claims[name, client] = claim
        status = link.call(self._engine.enter(Turnstile("lock", name, 1), claim, False), 30.0)
        return status.token if status.state is State.ADMITTED else 0

    def take(self, name: str, client: int) -> bool:
        return self._enter(name, client) > 0

    def give_back(self, name: str, client: int) -> None:
        claim = self._claims.pop((name, client))
        assert self._links[client].call(self._engine.leave(Turnstile("lock", name, 1), claim.id, False), 30.0)

    def renew(self, name: str, client: int) -> None:
        for request in self._engine.renew([(Turnstile("lock", name, 1), self._claims[name, client])]):
            self._links[client].call(request, 30.0)

    def put(self, value: bytes) -> None:
        number = next(self._numbers)
        reply = self._links[0].call(self._engine.put("value", self._fence, self._version, f"{number}", value, ()), 30.0)
        assert reply.accepted
        self._version = reply.version

    def close(self) -> None:
        for link in self._links:
            link.close()


def pair(way: ByHand, count: int) -> None:
    for _ in range(count):
        assert way.take("free", 0)
        way.give_back("free", 0)


def renewal(way: ByHand, count: int) -> None:
    for _ in range(count):
        way.renew(KEPT, 0)


def hand_over(way: ByHand, count: int) -> None:
    assert way.take("wanted", 0)
    for number in range(count):
        holder, other = number % 2, 1 - number % 2
        assert not way.take("wanted", other)
        way.give_back("wanted", holder)
        if not isinstance(way, Holdfast):
            # Holdfast passes the lock to the waiting client automatically. With a hand-written lock,
            # that client must ask again.
            assert way.take("wanted", other)
    way.give_back("wanted", count % 2)


def put(way: ByHand, count: int) -> None:
    for _ in range(count):
        way.put(VALUE)


OPERATION: dict[str, Callable[[ByHand, int], None]] = {
    "acquire and release a free lock": pair,
    RENEWAL: renewal,
    "pass a lock on to a client that waits": hand_over,
    "write 100 bytes to a cell": put,
}


class BothWays(NamedTuple):
    """Measurements of one cost, such as CPU time, for a hand-written operation and for holdfast's version of it.

    Each list has one number per benchmark round: the mean cost of an operation in that round.
    """

    by_hand: list[float]
    ours: list[float]


Costs = dict[str, dict[str, BothWays]]
"""The measurements for one server, indexed as ``costs[operation][metric]``. A metric is, for example, "bytes"."""


def spent(server: Measured, run: Callable[[ByHand, int], None], way: ByHand, count: int) -> dict[str, float]:
    """Run an operation ``count`` times, and return its mean cost to the server for each metric, such as CPU time.

    ``run`` performs the operations. ``way`` is the implementation that it uses: holdfast's or a hand-written one.
    """
    written = server.written()
    in_scripts = server.in_scripts_us() if server.in_scripts_us else 0.0
    # Read the CPU time after the other counters, so that the cost of querying them is not measured.
    cpu = server.cpu_us()
    run(way, count)
    found = {TIME: server.cpu_us() - cpu, BYTES: server.written() - written}
    if server.in_scripts_us:
        found[IN_SCRIPTS] = server.in_scripts_us() - in_scripts
    return {kind: total / count for kind, total in found.items()}


def measure(name: str, rounds: int = ROUNDS, count: int = OPERATIONS) -> Costs:
    """Measure all operations on one kind of server."""
    found: Costs = {title: {} for title in OPERATION}
    with KINDS[name].serve() as server:
        ways: tuple[ByHand, ByHand] = KINDS[name].by_hand(server.url), Holdfast(server.url)
        assert ways[0].take(KEPT, 0)
        for title, run in OPERATION.items():
            for way in ways:  # Warm up each implementation with a run that is not measured.
                run(way, count)
            for _ in range(rounds):
                for side, way in enumerate(ways):
                    for kind, cost in spent(server, run, way, count).items():
                        found[title].setdefault(kind, BothWays([], []))[side].append(cost)
        for way in ways:
            way.close()
    return found
