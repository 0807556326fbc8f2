"""Ordinary days of a `Router`, beside a bare ring with a loop of three tries.

``python -m simulator.days.router 1 1000`` runs these seeds.

A day has one trouble or two. Both ways get the same calls at the same times. The nodes serve any number of requests at
once, so a live node always has room, and neither way disturbs the other. A day is red if the router fails a call that
the loop has served. Nothing is excused, not even a call that the loop served by the luck of its order.

All times are counted in timeouts of one try. The router has its default options.
"""

import asyncio
import contextlib
import itertools
import math
import sys
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from random import Random
from typing import NamedTuple

from holdfast import HashRing, aio

from ..recovery.routers import VirtualLoop

TROUBLES = ("rolling restart", "hung node", "slow endpoint", "poison key", "blip")
MIXES = (*itertools.combinations(TROUBLES, 1), *itertools.combinations(TROUBLES, 2))

IDLE_NODE_UNUSED = "only avoided nodes were tried, beside an idle one"
RETRY_WITHHELD = "a retry was withheld"
OTHER_ORDER = "all tries were made, in another order"

TRIES = 3
TIMEOUT = 1.0
TROUBLE_AT = 5.0
CALLS = 60
"""A day with little traffic lasts until it has had about so many calls."""

SHORTEST_DAY = 40.0


class Outage(NamedTuple):
    """A time in which a node serves nothing."""

    node: str
    since: float
    until: float
    refuses: bool
    """Whether the node refuses connections and breaks those that it had. Otherwise new requests get no answer."""


class Request(NamedTuple):
    """One call, which is the same on every node."""

    at: float
    key: str
    takes: float
    breaks: bool = False
    """Whether the node then breaks the connection instead of answering."""


class Day(NamedTuple):
    """What a seed has drawn."""

    seed: int
    troubles: tuple[str, ...]
    nodes: tuple[str, ...]
    outages: tuple[Outage, ...]
    requests: tuple[Request, ...]

    def __repr__(self) -> str:
        return f"day {self.seed}: {' and '.join(self.troubles)}, {len(self.nodes)} nodes, {len(self.requests)} calls"

    def outage_at(self, node: str, now: float) -> Outage | None:
        """Return the outage that a new request meets."""
        return next((out for out in self.outages if out.node == node and out.since <= now < out.until), None)


type Send = Callable[[Request, str], Awaitable[None]]
"""Sends a request to a node. Raises an `OSError` unless the node answers in time."""


def draw(seed: int) -> Day:
    """Return a day. Any fifteen seeds in a row have each trouble alone, and each pair."""
    random = Random(f"{seed}:router day")
    troubles = MIXES[seed % len(MIXES)]
    nodes = tuple("abcdefgh"[: random.choice((2, 3, 3, 5, 8))])
    rate = random.choice((0.3, 1.0, 3.0, 10.0))
    lasts = max(SHORTEST_DAY, CALLS / rate)
    outages = _draw_outages(random, troubles, nodes, lasts)
    return Day(seed, troubles, nodes, outages, _draw_requests(random, troubles, rate, lasts))


def _draw_outages(
    random: Random, troubles: tuple[str, ...], nodes: tuple[str, ...], lasts: float
) -> tuple[Outage, ...]:
    outages = []
    if "blip" in troubles:  # of the caller's own network, so it comes before anything that a node does
        since = random.uniform(TROUBLE_AT, lasts / 2)
        until = since + random.uniform(0.2, random.choice((2.0, 2.0, 5.0)))
        outages += [Outage(node, since, until, refuses=False) for node in nodes]
    if "rolling restart" in troubles:
        since = random.uniform(TROUBLE_AT, 2 * TROUBLE_AT)
        turn = (lasts - 3 * TROUBLE_AT) / len(nodes)
        down = turn * random.uniform(0.1, 0.9)
        for node in random.sample(nodes, len(nodes)):
            outages.append(Outage(node, since, since + down, refuses=True))
            since += turn
    if "hung node" in troubles:
        since = random.uniform(TROUBLE_AT, lasts / 2)
        until = since + random.choice((random.uniform(2, 20), math.inf))
        outages.append(Outage(random.choice(nodes), since, until, refuses=False))
    return tuple(outages)


def _draw_requests(random: Random, troubles: tuple[str, ...], rate: float, lasts: float) -> tuple[Request, ...]:
    keys = random.choice((1, 10, 1000))
    usual = random.choice((0.01, 0.1, 0.25))
    slow_share = random.choice((0.05, 0.2)) if "slow endpoint" in troubles else 0.0
    slowest = random.choice((0.95, 2.0))  # the endpoint is always in time, or often too late
    poison_share = random.choice((0.02, 0.1)) if "poison key" in troubles else 0.0
    poison_breaks = random.random() < 0.5  # or else it is never answered
    requests = []
    now = 0.0
    is_slow = False
    while (now := now + random.expovariate(rate)) < lasts:
        request = Request(now, f"tenant:{random.randrange(keys)}", usual * random.uniform(0.5, 1.5))
        is_slow = now >= TROUBLE_AT and random.random() < (0.5 if is_slow else slow_share)  # such calls come in runs
        if is_slow:
            request = request._replace(takes=random.uniform(0.5, slowest))
        if now >= TROUBLE_AT and random.random() < poison_share:
            takes = request.takes if poison_breaks else math.inf
            request = Request(now, "poison", takes, poison_breaks)
        requests.append(request)
    return tuple(requests)


async def _send(day: Day, request: Request, node: str) -> None:
    now = asyncio.get_running_loop().time()
    outage = day.outage_at(node, now)
    if outage is not None and outage.refuses:
        raise ConnectionRefusedError(node)
    takes = request.takes if outage is None else math.inf
    for stop in day.outages:
        if stop.refuses and stop.node == node and now < stop.since < now + min(takes, TIMEOUT):
            await asyncio.sleep(stop.since - now)
            raise ConnectionResetError(node)
    await asyncio.sleep(min(takes, TIMEOUT))
    if takes > TIMEOUT:
        raise TimeoutError(node)
    if request.breaks:
        raise ConnectionResetError(node)


class Ending(NamedTuple):
    """How one request has ended in both ways."""

    request: Request
    loop_served: bool
    router_served: bool
    tried: tuple[str, ...]
    """The nodes that the router has sent it to."""
    avoided: frozenset[str]
    """The nodes that the router avoided both when the call began and when it ended."""
    idle: frozenset[str]
    """The nodes that it did not avoid when the call ended, and where it had no try under way."""


async def compare(day: Day, send: Send, timeout_s: float) -> list[Ending]:
    """Make the day's calls in both ways, on the running loop's clock. One timeout lasts ``timeout_s``."""
    now = asyncio.get_running_loop().time
    ring = HashRing(day.nodes)

    class Router(aio.Router):
        _now = staticmethod(now)
        _random = staticmethod(Random(day.seed).random)

    router = Router(ring, repeatable=True)
    under_way = Counter[str]()

    async def by_loop(request: Request) -> bool:
        for node in ring.get_nodes(request.key, min(TRIES, len(day.nodes))):
            with contextlib.suppress(OSError):
                await send(request, node)
                return True
        return False

    async def by_both(request: Request) -> Ending:
        loop_call = asyncio.create_task(by_loop(request))
        avoided_before = router.avoided()
        tried = []

        async def send_noted(node: str) -> None:
            tried.append(node)
            under_way[node] += 1
            try:
                await send(request, node)
            finally:
                under_way[node] -= 1

        is_served = False
        with contextlib.suppress(OSError):
            await router.call(request.key, send_noted)
            is_served = True
        avoided = frozenset(router.avoided())
        idle = frozenset(node for node in day.nodes if node not in avoided and not under_way[node])
        return Ending(request, await loop_call, is_served, tuple(tried), avoided.intersection(avoided_before), idle)

    began_at = now()
    calls = []
    for request in day.requests:
        await asyncio.sleep(began_at + request.at * timeout_s - now())
        calls.append(asyncio.create_task(by_both(request)))
    return await asyncio.gather(*calls)


def run(day: Day) -> list[Ending]:
    """Carry out a day in virtual time."""
    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(compare(day, partial(_send, day), TIMEOUT))


def lost_calls(day: Day, endings: list[Ending]) -> list[str]:
    """Return a line for each call that only the loop has served. The line begins with the kind of the loss."""
    return [
        f"{_kind_of_loss(day, ending)}: the call of {ending.request.at:.2f} failed on {', '.join(ending.tried)}"
        for ending in endings
        if ending.loop_served and not ending.router_served
    ]


def _kind_of_loss(day: Day, ending: Ending) -> str:
    if ending.idle and ending.avoided.issuperset(ending.tried):
        return IDLE_NODE_UNUSED
    return RETRY_WITHHELD if len(ending.tried) < min(TRIES, len(day.nodes)) else OTHER_ORDER


def failures(day: Day) -> list[str]:
    """Carry out a day, and return a line for each call that makes it red."""
    return lost_calls(day, run(day))


def main(first: int, last: int) -> int:
    red = 0
    for day in map(draw, range(first, last + 1)):
        if lines := failures(day):
            red += 1
            print(day, *lines, sep="\n  ")
    print(f"{red} of {last + 1 - first} days were red")
    return int(red > 0)


if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
