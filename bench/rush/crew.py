"""Run a spike in processes of its own."""

import asyncio
import contextlib
import logging
import multiprocessing
import secrets
import time
from collections.abc import Iterator, Sequence
from multiprocessing.connection import Connection
from typing import Any

from . import tasks, threads
from .load import Load
from .outcome import Outcome, combine

PATIENCE_S = 60.0
LEAVING_S = 10.0
RECOVERY_S = 2.0

# A run starts hundreds of processes. Each would spend about a second on these imports.
_PRELOADED = [
    __name__,
    "bench.rush.plan",
    "pymongo",
    "pymysql",
    *(
        f"holdfast.engines.{name}"
        for name in ("redis", "quorum", "postgres", "zookeeper", "etcd", "sqlite", "document")
    ),
]


def measure(url: str, load: Load, *, has_bystander: bool = True) -> Outcome:
    """Run one load on new names."""
    with _crew(url, [load], has_bystander) as pipes:
        return _run(pipes, load, time.monotonic())


def measure_with_recovery(url: str, load: Load) -> tuple[Outcome, Outcome | None]:
    """Run a spike, and then a few callers on the same clients and names, measured `RECOVERY_S` after it has ended.

    The second outcome is None if the spike has not ended within `LEAVING_S`.
    """
    calm = load.calm()
    with _crew(url, [load, calm], has_bystander=True) as pipes:
        spike = _run(pipes, load, time.monotonic())
        try:
            answers(pipes, LEAVING_S)
        except TimeoutError:
            return spike, None
        return spike, _run(pipes, calm, time.monotonic() + RECOVERY_S - calm.warm_up_s)


@contextlib.contextmanager
def _crew(url: str, loads: Sequence[Load], has_bystander: bool) -> Iterator[list[Connection]]:
    """Yield the pipes of processes that are ready. Kill them afterwards: a jammed queue takes minutes to empty."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(_PRELOADED)
    prefix = f"rush-{secrets.token_hex(4)}"
    pipes = []
    with contextlib.ExitStack() as stack:
        for number in range(loads[0].processes):
            ours, theirs = context.Pipe()
            pipes.append(stack.enter_context(ours))
            arguments = (url, prefix, loads, theirs, has_bystander and number == 0)
            process = context.Process(target=_serve, args=arguments, daemon=True)
            with theirs:
                process.start()
            stack.callback(process.join)
            stack.callback(process.kill)
        answers(pipes, PATIENCE_S)
        yield pipes


def _serve(url: str, prefix: str, loads: Sequence[Load], pipe: Connection, has_bystander: bool) -> None:
    logging.disable(logging.WARNING)
    if loads[0].api == "threads":
        threads.serve(url, prefix, loads, pipe, has_bystander=has_bystander)
    else:
        asyncio.run(tasks.serve(url, prefix, loads, pipe, has_bystander=has_bystander))


def _run(pipes: Sequence[Connection], load: Load, start: float) -> Outcome:
    for pipe in pipes:
        pipe.send(start)
    return combine(load, start, answers(pipes, load.warm_up_s + load.measured_s + PATIENCE_S))


def answers(pipes: Sequence[Connection], timeout_s: float) -> list[Any]:
    """Return the next message of each process, or raise `TimeoutError`."""
    deadline = time.monotonic() + timeout_s
    if not all(pipe.poll(max(0.0, deadline - time.monotonic())) for pipe in pipes):
        raise TimeoutError(f"a process of the spike has not answered within {timeout_s:g} s")
    return [pipe.recv() for pipe in pipes]
