"""Carries out one plan in this process, which cannot be used for anything else afterwards."""

import asyncio
import contextlib
import gc
import socket
import sys
import threading
from collections.abc import Callable
from typing import Any, NoReturn

import holdfast
from holdfast import aio

from ..backends.real_redis import Database
from . import interruptions, overload, primitives
from .actors import Actor, Stage, close, describe, drive, new_lock, result_of
from .event_loop import EventLoop
from .ledger import Ledger
from .plan import CELLS, TTL_S, Check, LockUse, Outcome, Plan
from .scheduler import Scheduler
from .wire import Network, Socket

FREE_WITHIN_S = 3 * TTL_S
"""How soon after the program's end each lock must be free. A claim that is merely left to expire is gone by then."""


def run(plan: Plan, database: Database, url: str, finish: Callable[[Outcome], NoReturn]) -> NoReturn:
    """Execute the program, check what it leaves behind, and call ``finish``."""
    if plan.prepare is not None:
        plan.prepare()
    scheduler = Scheduler(plan, finish)
    ledger = Ledger(scheduler, watches="on-lost" in plan.words)
    network = Socket.network = Network(scheduler, database, plan.latencies_s)
    socket.socket = Socket  # type: ignore[misc, assignment]
    primitives.activate(scheduler, plan.seed)
    interruptions.install()

    def on_error(error: BaseException | None) -> None:
        # An interruption that lands in a finalizer is swallowed by Python, through no fault of holdfast.
        if error is not None and not isinstance(error, interruptions.INTERRUPTIONS):
            scheduler.end(Check.ERRORS, f"nobody catches {describe(error)}")

    threading.excepthook = sys.unraisablehook = lambda args: on_error(args.exc_value)
    outsider = holdfast.connect(url, owner="outsider")
    if any(step.verb == "read" for step in plan.steps()):
        _fill_cells(outsider)
    connect: Any = aio.connect if plan.is_async else holdfast.connect
    stage = Stage(plan, scheduler, ledger, [connect(url, owner=f"hf{number}") for number in range(2)])
    if "overload" in plan.words:
        overload.lower_thresholds(plan.seed)
    scheduler.may_switch = True
    scheduler.trace()
    if plan.has_tasks:
        loop = EventLoop(scheduler, network, min(0.5, 20 * plan.switch_chance))
        loop.set_exception_handler(lambda _, context: on_error(context.get("exception")))
        asyncio.set_event_loop(loop)
        _run_tasks(stage, loop)
        loop.run_until_complete(_clean_up(stage))
        loop.run_until_complete(
            _check_rest(stage, network, aio.connect(url, owner="other") if plan.is_async else outsider)
        )
    else:
        _run_threads(stage)
        drive(_clean_up(stage))
        drive(_check_rest(stage, network, outsider))
    scheduler.end()


def _fill_cells(client: Any) -> None:
    """Give each cell its name as its value, so that a reader can tell whose reply it has got."""
    with client.lock("cells") as lease:
        for number in range(CELLS):
            client.cell(f"cell-{number}").open(lease).put(f"cell-{number}".encode())


def _run_threads(stage: Stage) -> None:
    for name, steps in zip(stage.plan.names[1:], stage.plan.actors[1:], strict=True):
        stage.start(name, steps)
    drive(Actor(stage, "main").run(stage.plan.actors[0]))
    stage.scheduler.wait(lambda: all(map(stage.has_ended, stage.running)))


def _run_tasks(stage: Stage, loop: EventLoop) -> None:
    for name, steps in zip(stage.plan.names, stage.plan.actors, strict=True):
        stage.start(name, steps)
    # No task waits for the others, since the program may cancel all tasks.
    while left := [task for task in stage.running.values() if isinstance(task, asyncio.Task) and not task.done()]:
        with contextlib.suppress(asyncio.CancelledError):
            loop.run_until_complete(left[0])


async def _clean_up(stage: Stage) -> None:
    """Release what the program has acquired outside a block. The end of a block has to do that by itself."""
    stage.ledger.check()
    stage.scheduler.may_switch = False
    stage.scheduler.note("the end", "releases the leases that no block has")
    relied_on = [hold for hold in stage.ledger.holds if not hold.releases]
    for hold in stage.ledger.holds:
        hold.releases += 1
    for hold in reversed(stage.ledger.holds):
        if hold.needs_clean_up:
            try:
                await result_of(hold.lease.release() if hold.generator is None else close(hold.generator))
            except holdfast.HoldfastError as error:
                if isinstance(error, holdfast.LeaseLost) and hold in relied_on:
                    stage.ledger.check_loss(hold, "was lost before its release")
    gc.collect()


async def _check_rest(stage: Stage, network: Network, outsider: Any) -> None:
    """Check that the program's clients and another one can get each lock, and that all fall silent afterwards."""
    ledger, uses = stage.ledger, stage.plan.locks
    # A sticky lock can be stuck within its client, and yet be free for others.
    probes = [(stage.clients[use.client], use) for use in uses if use.has("sticky") and use.client not in ledger.closed]
    for name, kind in {use.name: use.kind for use in uses}.items():
        probes += [(outsider, LockUse(name, kind=kind.replace("read", "write")))]
    for client, use in probes:
        lock = client.semaphore(use.name, 2, 2) if use.kind == "semaphore" else new_lock(client, use)
        try:
            await result_of((await result_of(lock.acquire(FREE_WITHIN_S))).release())
        except holdfast.HoldfastError as error:
            who = "another client" if client is outsider else f"hf{use.client}"
            why = f"nobody holds {use.name!r} any more, but {who} gets {type(error).__name__}"
            ledger.fail(Check.ENDS, why)
    await stage.sleep(TTL_S)
    before = network.requests
    await stage.sleep(TTL_S)
    if network.requests > before:
        ledger.fail(Check.ENDS, f"nobody has held anything for {TTL_S:g} s, but the clients still send requests")
    ledger.check_told()
