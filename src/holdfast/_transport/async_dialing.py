"""What `names.addresses` and `dialing.connect` do, for asyncio. Nothing here uses the event loop's executor."""

import asyncio
import contextlib
import socket
from collections import deque

from . import names
from .dialing import head_start_s, socket_address


async def addresses(host: str, timeout_s: float) -> list[str]:
    """Return the numeric addresses of ``host`` in the order in which to try them. Raises `OSError`."""
    if names.is_numeric(host):
        return [host]
    loop = asyncio.get_running_loop()
    look_up = names.begin(host)
    done: asyncio.Future[None] = loop.create_future()

    def wake() -> None:
        with contextlib.suppress(RuntimeError):  # the loop is closed
            loop.call_soon_threadsafe(done.set_result, None)

    try:
        look_up.on_done.add(wake)
        if wait_s := look_up.wait_s(timeout_s):
            await asyncio.wait([done], timeout=wait_s)
    finally:
        look_up.on_done.discard(wake)
    return look_up.result()


async def connect(host: str, port: int, timeout_s: float) -> socket.socket:
    """Return a non-blocking socket that is connected to ``host``.

    Raises `TimeoutError` or another `OSError`. TLS is the caller's part, and has to check ``host``.
    """
    now = asyncio.get_running_loop().time
    until = now() + timeout_s
    untried = deque(await addresses(host, timeout_s))
    first = untried[0]
    pause_s = head_start_s(until - now(), len(untried))
    racers: dict[asyncio.Task[socket.socket], str] = {}
    failure = OSError()
    try:
        while untried or racers:
            left_s = until - now()
            if left_s <= 0:
                raise TimeoutError("timed out")
            if untried:
                address = untried.popleft()
                racers[asyncio.create_task(_connect_to(address, port), name="holdfast-connect")] = address
            wait_s = min(left_s, pause_s) if untried else left_s
            done, _ = await asyncio.wait(racers, timeout=wait_s, return_when=asyncio.FIRST_COMPLETED)
            for racer in done:
                address = racers.pop(racer)
                # An application that shuts down may cancel all other tasks, and then release its locks.
                error = ConnectionAbortedError("cancelled") if racer.cancelled() else racer.exception()
                if not isinstance(error, OSError):
                    if address != first:
                        names.prefer(host, address)
                    return racer.result()
                failure = error
        raise failure
    finally:
        for racer in racers:
            racer.cancel()
            racer.add_done_callback(_close_loser)


async def _connect_to(address: str, port: int) -> socket.socket:
    racer = socket.socket(names.family_of(address), socket.SOCK_STREAM, socket.IPPROTO_TCP)
    try:
        racer.setblocking(False)
        await asyncio.get_running_loop().sock_connect(racer, socket_address(address, port))
        names.follow(address, racer.fileno())
    except BaseException:
        racer.close()
        raise
    return racer


def _close_loser(racer: asyncio.Task[socket.socket]) -> None:
    if not racer.cancelled() and racer.exception() is None:
        racer.result().close()
