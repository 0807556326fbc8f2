"""Send steady reads through one contender while one fault comes and goes."""

import asyncio
import contextlib
import time
from collections.abc import AsyncGenerator, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from random import Random
from typing import NamedTuple

from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.server import NotInstalled

from ...common import serving
from ...common.parts import say
from ..tally import Downtime, downtime
from .contenders import CONTENDERS, KEYS, TRY_S, Contender, Read
from .nodes import HttpNode, Node, RedisNode, sleep_until

NODES = 5
WORK_S = 0.05
READS_PER_S = 70
CALM_S = 4.0
RECOVERY_S = 25.0
TOLERATED_LAG_S = 0.5
SEEDS = (1, 2, 3, 4, 5)


class Fault(NamedTuple):
    """A row of the table: extra reads, harm to one node, or one more node."""

    title: str
    duration_s: float
    extra_per_s: int = 0
    extra_keys: Sequence[str] = KEYS
    slowdown: float = 1.0
    kills: bool = False
    joins: bool = False


FAULTS = {
    "spike": Fault("a spike of 3 s", 3, extra_per_s=130),
    "hot": Fault("a hot key for 8 s", 8, extra_per_s=20, extra_keys=KEYS[:1]),
    "slow": Fault("a slow node for 8 s", 8, slowdown=10),
    "death": Fault("a node dies in a traffic spike of 8 s", 8, extra_per_s=25, kills=True),
    "join": Fault("a server joins", 0, joins=True),
}


class Deployment:
    """A contender's nodes, and its current clients."""

    def __init__(self, contender: Contender, nodes: list[Node]) -> None:
        self.nodes = nodes
        self.clients: list[Read] = []
        self._contender = contender
        self._connections = contextlib.AsyncExitStack()

    def listed(self, count: int) -> dict[str, Node]:
        return {f"n{number}": node for number, node in enumerate(self.nodes[:count])}

    async def deploy(self, count: int) -> None:
        """Replace the clients by new ones, which know the first ``count`` nodes."""
        has_old_clients = bool(self.clients)
        async with self._connections.pop_all():
            self.clients[:] = await self._contender.connect(self.listed(count), self._connections)
            if has_old_clients:
                await asyncio.sleep(TRY_S)  # they finish their reads

    async def aclose(self) -> None:
        await self._connections.aclose()


@contextlib.asynccontextmanager
async def running(contender: Contender, spares: int = 0) -> AsyncGenerator[Deployment]:
    """Yield clients and nodes, which have all keys but no limit on their capacity yet. ``spares`` are not listed."""
    async with contextlib.AsyncExitStack() as stack:
        nodes: list[Node]
        if contender.protocol == "HTTP":
            nodes = [HttpNode() for _ in range(NODES + spares)]
        else:
            nodes = [RedisNode(stack.enter_context(serving(RedisServer)).port) for _ in range(NODES + spares)]
        for node in nodes:
            await node.start()
            stack.callback(node.kill)
        deployment = await stack.enter_async_context(contextlib.aclosing(Deployment(contender, nodes)))
        if contender.load is not None:
            await contender.load(deployment.listed(NODES))
        await deployment.deploy(NODES)
        yield deployment


def _schedule(start: float, per_s: int, duration_s: float) -> dict[int, float]:
    return {number: start + number / per_s for number in range(round(duration_s * per_s))}


async def _send(clients: Sequence[Read], due_at: dict[int, float], keys: Sequence[str], seed: int) -> dict[int, float]:
    """Begin each read when it is due, whatever became of earlier ones. Return when the successful reads ended."""
    answered_at: dict[int, float] = {}
    random = Random(seed)
    lag_s = 0.0

    async def read(number: int, key: str) -> None:
        # A late read is not cancelled, since that would hide the load that a contender's retries add.
        with contextlib.suppress(Exception):  # each library has its own errors
            if await clients[number % len(clients)](key):
                answered_at[number] = time.monotonic()

    async with asyncio.TaskGroup() as tasks:
        for number, due in due_at.items():
            await sleep_until(due)
            tasks.create_task(read(number, random.choice(keys)))
            lag_s = max(lag_s, time.monotonic() - due)
    if lag_s > TOLERATED_LAG_S:
        say(f"a read began {lag_s:.1f} s late: the processor was too busy, so this row may be distorted")
    return answered_at


async def _disturb(deployment: Deployment, fault: Fault, began: float) -> None:
    await sleep_until(began)
    if fault.joins:
        await deployment.deploy(NODES + 1)
    node = deployment.nodes[0]
    node.work_s *= fault.slowdown
    if fault.kills:
        node.kill()
    await sleep_until(began + fault.duration_s)
    node.work_s /= fault.slowdown
    if fault.kills:
        await node.start()


async def measure(contender: Contender, fault: Fault, recovery_s: float, seed: int) -> Downtime:
    """Run one trial, which ends ``recovery_s`` after the fault."""
    async with running(contender, spares=int(fault.joins)) as deployment:
        clients = deployment.clients
        # The clients connect while the capacity has no limit.
        await _send(clients, _schedule(time.monotonic(), READS_PER_S, duration_s=1), KEYS, seed=0)
        for node in deployment.nodes:
            node.work_s = WORK_S / contender.nodes_per_read
        start = time.monotonic()
        began = start + CALM_S
        ended = began + fault.duration_s
        until = ended + recovery_s
        due_at = _schedule(start, READS_PER_S, until - start)
        answered_at, _, _ = await asyncio.gather(
            _send(clients, due_at, KEYS, seed=2 * seed - 1),
            _send(clients, _schedule(began, fault.extra_per_s, fault.duration_s), fault.extra_keys, seed=2 * seed),
            _disturb(deployment, fault, began),
        )
    return downtime(due_at, answered_at, began=began, ended=ended, until=until, per_s=READS_PER_S, within_s=TRY_S)


def _measure_if_installed(title: str, fault: Fault, recovery_s: float, seed: int) -> Downtime | None:
    try:
        return asyncio.run(measure(CONTENDERS[title], fault, recovery_s, seed))
    except NotInstalled as error:
        say(f"left out: {title} ({error})")
        return None


def side_by_side(fault: Fault, recovery_s: float, seeds: Sequence[int] = SEEDS) -> dict[str, list[Downtime]]:
    """Return each contender's trials. Each runs in its own process, so that none delays another's event loop."""
    titles = [title for title, contender in CONTENDERS.items() if contender.takes_longer_list or not fault.joins]
    downtimes: dict[str, list[Downtime]] = {}
    for seed in seeds:
        with ProcessPoolExecutor(len(titles)) as processes:
            results = processes.map(
                partial(_measure_if_installed, fault=fault, recovery_s=recovery_s, seed=seed), titles
            )
        for title, result in zip(titles, results, strict=True):
            if result is not None:
                downtimes.setdefault(title, []).append(result)
    return downtimes
