"""A program that makes a client's first calls with 0, 1, 2, ... spare file descriptors or threads.

Usage: ``shortages.py RESOURCE API URL``. Each step runs in a child of its own, which has opened nothing yet, and prints
a line of JSON. The lock `TAKEN` must be held by another process, so that a call waits for it.
"""

import asyncio
import contextlib
import gc
import inspect
import json
import logging
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Generator
from typing import Any

import holdfast
import holdfast.aio

TAKEN = "taken"
STEPS = {"descriptors": 12, "threads": 7}
SHORT_S = 0.5
PATIENCE_S = 10.0
ONE_NODE: dict[str, Any] = {"replicas": 1, "write": 1, "read": 1}


def open_descriptors() -> list[str]:
    targets = []
    for name in os.listdir("/proc/self/fd"):
        with contextlib.suppress(FileNotFoundError):  # that of the listing itself
            targets.append(os.readlink(f"/proc/self/fd/{name}"))
    return targets


@contextlib.contextmanager
def few_descriptors(spare: int) -> Generator[None]:
    import resource  # Windows has none

    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (128, limits[1]))
    taken = []
    with contextlib.suppress(OSError):
        while True:
            taken.append(os.open(os.devnull, os.O_RDONLY))
    for _ in range(spare):
        os.close(taken.pop())
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        for descriptor in taken:
            os.close(descriptor)


@contextlib.contextmanager
def few_threads(spare: int) -> Generator[None]:
    start = threading.Thread.start
    starts = iter(range(spare))

    def start_or_refuse(thread: threading.Thread) -> None:
        if next(starts, None) is None:
            raise RuntimeError("can't start new thread")
        start(thread)

    threading.Thread.start = start_or_refuse
    try:
        yield
    finally:
        threading.Thread.start = start


SHORTAGES = {"descriptors": few_descriptors, "threads": few_threads}


async def result_of(value: Any) -> Any:
    return await value if inspect.isawaitable(value) else value


async def outcome_of(call: Callable[..., Any], *args: Any) -> str:
    try:
        await call(*args)
    except holdfast.Unavailable as error:
        return f"Unavailable: {error}"
    except holdfast.AcquireTimeout:
        return "Timeout"
    except Exception:
        return traceback.format_exc(-7, chain=False)
    return "ok"


async def step(shortage: str, spare: int, api: Any, url: str) -> dict[str, Any]:
    """Make the calls during the shortage and after it, close the client, and return what happened."""
    before = open_descriptors()
    threads_before = set(threading.enumerate())
    is_store = url.startswith("store:")
    if is_store:
        client = api.ShardedStore(url.removeprefix("store:").split(), **ONE_NODE, within_s=PATIENCE_S)
    else:
        client = api.connect(url, patience_s=PATIENCE_S)

    async def lock(name: str, timeout_s: float) -> None:
        lease = await result_of(client.lock(name).acquire(timeout_s))
        await result_of(lease.release())

    async def use(name: str, timeout_s: float) -> list[str]:
        if is_store:
            return [await outcome_of(lambda: result_of(client.set(name, b"value")))]
        return [await outcome_of(lock, name, timeout_s), await outcome_of(lock, TAKEN, SHORT_S)]

    with SHORTAGES[shortage](spare):
        during = await use(f"first{spare}", SHORT_S)
    after = await use(f"first{spare}", PATIENCE_S)
    # On a busy machine, the short wait may end before the server has answered.
    until = time.monotonic() + PATIENCE_S
    while after[1:] not in ([], ["Timeout"]) and time.monotonic() < until:
        after[1] = await outcome_of(lock, TAKEN, 2 * SHORT_S)
    await result_of(client.aclose() if api is holdfast.aio else client.close())

    def leaked() -> list[str]:
        gc.collect()  # the traceback of an error may be in a cycle, and refer to an open file
        threads = [thread.name for thread in set(threading.enumerate()) - threads_before]
        return [*(target for target in open_descriptors() if target not in before), *threads]

    until = time.monotonic() + PATIENCE_S
    while leaked() and time.monotonic() < until:
        await result_of((asyncio.sleep if api is holdfast.aio else time.sleep)(0.05))
    return {"spare": spare, "during": during, "after": after, "leaked": leaked()}


def run_step(shortage: str, spare: int, api_name: str, url: str) -> None:
    crashes: list[str] = []
    sys.unraisablehook = lambda crash: crashes.append(f"in {crash.object}: {crash.exc_value!r}")
    threading.excepthook = lambda crash: crashes.append("".join(traceback.format_exception(crash.exc_value, limit=-4)))
    if api_name == "aio":
        report = asyncio.run(step(shortage, spare, holdfast.aio, url))
    else:
        try:
            step(shortage, spare, holdfast, url).send(None)
        except StopIteration as stop:
            report = stop.value
    os.write(1, json.dumps(report | {"crashes": crashes}).encode() + b"\n")


def main(shortage: str, api_name: str, url: str) -> None:
    logging.disable()
    if not url.startswith("store:"):
        holdfast.connect(url).close()  # loads the engine once for all steps
    gc.freeze()
    children = []
    for spare in range(STEPS[shortage]):
        if child := os.fork():
            children.append(child)
            continue
        try:
            run_step(shortage, spare, api_name, url)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)
    for child in children:
        os.waitpid(child, 0)


if __name__ == "__main__":
    main(*sys.argv[1:])
