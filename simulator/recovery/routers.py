"""Routers, or a bare ring, under a steady load on nodes that have a capacity and a queue. Time is virtual."""

import asyncio
import math
import selectors
from collections import deque
from dataclasses import dataclass
from functools import partial
from random import Random
from typing import Any

from holdfast import HashRing, RouteOutcome, aio

from ..checks.comes_back import SERVED, Call

COST_S = 0.05
"""For how long a request occupies its node."""

TRY_S = 1.0
HASTY_TRY_S = 0.2
TROUBLE_AT = 5.0
SPIKE_S = 3.0
HOT = "hot"
"""The hot key, and the client in whose name its calls are recorded."""

HASTY = "hasty"
"""The client in whose name the calls with a short timeout are recorded."""


@dataclass(frozen=True)
class Scene:
    """The nodes, their callers, and the trouble that begins at `TROUBLE_AT`."""

    seed: int
    nodes: int = 5
    routers: int = 1
    is_serial: bool = False  # whether a router makes one call at a time, as in a blocking worker
    has_limit: bool = True  # without one, a node serves any number of requests at once
    load: float = 0.7  # as a share of all nodes' capacity
    queue_s: float = 2.0  # a node drops what would wait longer
    sheds: bool = False  # whether it then answers 503
    latency_s: tuple[float, float] = (0.0, 0.0)  # the range of an answer's further time, which occupies no node
    deadline_s: float = 3.0
    hasty: float = 0.0  # the share of the calls whose tries wait only for `HASTY_TRY_S`
    hedge_s: float | None = None
    lasts_s: float = 40.0

    spike: float = 0.0  # the load for `SPIKE_S`
    hot: float = 0.0  # the calls for one key, as a share of one node's capacity
    broken: int = 0  # how many nodes hang
    refuses: bool = False  # whether they refuse connections instead
    breaks_at: float = TROUBLE_AT
    stagger_s: float = 0.0  # from one node's break to the next
    returns_at: float = math.inf  # when the first of them works again


def draw(seed: int, **given: Any) -> Scene:
    """Draw what is not given."""
    random = Random(f"routers:{seed}")
    drawn: dict[str, Any] = {
        "nodes": random.choice((2, 3, 5, 5)),
        "routers": random.choice((1, 2, 4)),
        "deadline_s": random.choice((1.0, 2.5, 4.0)),
        "hedge_s": random.choice((None, None, 0.5)),
    }
    return Scene(seed, **drawn | given)


class _Clock(selectors.SelectSelector):
    """A selector that moves the time forward instead of waiting."""

    now = 0.0

    def select(self, timeout: float | None = None) -> list[Any]:
        assert timeout is not None, "all tasks wait for ever"
        self.now += timeout
        return []


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop whose time begins at 0, and passes only while all tasks wait."""

    def __init__(self) -> None:
        self._virtual = _Clock()
        super().__init__(self._virtual)

    def time(self) -> float:
        return self._virtual.now


class _Run:
    """One scene's nodes and calls. The same calls arrive with routers and without."""

    def __init__(self, scene: Scene) -> None:
        self._scene = scene
        self._now = asyncio.get_running_loop().time
        self._random = Random(f"nodes:{scene.seed}")
        names = [f"n{number}" for number in range(scene.nodes)]
        self._ring = HashRing(names)
        self._free_at = dict.fromkeys(names, 0.0)
        self._breaks_at = {names[number]: scene.breaks_at + number * scene.stagger_s for number in range(scene.broken)}

    async def load(self, is_routed: bool) -> list[Call]:
        scene = self._scene
        random = Random(f"calls:{scene.seed}")
        routers = [self._new_router() if is_routed else None for _ in range(scene.routers)]
        idle = deque(routers)
        calls = []
        while (now := self._now()) < scene.lasts_s:
            is_spike = scene.spike and TROUBLE_AT <= now < TROUBLE_AT + SPIKE_S
            hot_rate = scene.hot / COST_S if now >= TROUBLE_AT else 0.0
            rate = (scene.spike if is_spike else scene.load) * scene.nodes / COST_S + hot_rate
            await asyncio.sleep(random.expovariate(rate))
            key = HOT if random.random() < hot_rate / rate else str(random.getrandbits(30))
            number = random.randrange(scene.routers)
            if key == HOT:
                client = HOT
            elif scene.hasty and random.random() < scene.hasty:
                client = HASTY
            else:
                client = "workers" if scene.is_serial else f"router {number}"
            call = self._call_idle(client, idle, key) if scene.is_serial else self._call(client, routers[number], key)
            calls.append(asyncio.create_task(call))
        return await asyncio.gather(*calls)

    def _new_router(self) -> aio.Router:
        class Router(aio.Router):
            _now = staticmethod(self._now)
            _random = staticmethod(self._random.random)

        return Router(
            self._ring, repeatable=True, timeout_s=self._scene.deadline_s, hedge_s=self._scene.hedge_s, judge=_judge
        )

    async def _call_idle(self, client: str, idle: deque[aio.Router | None], key: str) -> Call:
        """Give a call to the worker that has been idle longest."""
        if not idle:
            return Call(client, self._now(), self._now(), "no idle worker")
        router = idle.popleft()
        call = await self._call(client, router, key)
        idle.append(router)
        return call

    async def _call(self, client: str, router: aio.Router | None, key: str) -> Call:
        began_at = self._now()
        send = partial(self._send, try_s=HASTY_TRY_S if client == HASTY else TRY_S)
        try:
            outcome = await (router.call(key, send) if router else send(self._ring.get_node(key)))
        except OSError as error:
            outcome = type(error).__name__
        return Call(client, began_at, self._now(), outcome)

    async def _send(self, node: str, try_s: float) -> str:
        scene = self._scene
        now = self._now()
        has_returned = node == "n0" and now >= scene.returns_at
        is_broken = now >= self._breaks_at.get(node, math.inf) and not has_returned
        is_full = self._free_at[node] - now > scene.queue_s
        if is_broken and scene.refuses:
            raise ConnectionRefusedError(node)
        if is_full and scene.sheds:
            return "503"
        takes_s = math.inf
        if not is_broken and not is_full:
            # The node does the work even if the caller has left by then.
            begins_at = max(self._free_at[node], now) if scene.has_limit else now
            self._free_at[node] = begins_at + COST_S
            takes_s = self._free_at[node] - now + self._random.uniform(*scene.latency_s)
        await asyncio.sleep(min(takes_s, try_s))
        if takes_s > try_s:
            raise TimeoutError(node)
        return SERVED


def _judge(found: object) -> RouteOutcome | None:
    return RouteOutcome("failing", "if_repeatable") if found == "503" else None


def run(scene: Scene, *, is_routed: bool = True) -> list[Call]:
    """Return all calls of a scene."""

    async def main() -> list[Call]:
        return await _Run(scene).load(is_routed)

    with asyncio.Runner(loop_factory=VirtualLoop) as runner:
        return runner.run(main())


def served_share(calls: list[Call], since: float) -> float:
    """Return the share of the calls with ordinary keys and timeouts that were served."""
    outcomes = [call.outcome for call in calls if call.client not in (HOT, HASTY) and call.began_at >= since]
    return outcomes.count(SERVED) / len(outcomes)
