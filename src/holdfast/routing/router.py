"""The blocking `Router`, and what the one for asyncio shares with it."""

from __future__ import annotations

import contextvars
import errno
import math
import socket
import sys
import threading
import weakref
from collections.abc import Awaitable, Callable, Collection, Sequence
from concurrent import futures
from types import CoroutineType
from typing import Any, TypeVar, cast

from .._runtime.threads import drive
from .._util import clock, forks
from .._util.chance import chance
from .._util.interruptions import interruption_in
from .._util.pickling import StaysInProcess
from ..errors import Misuse, shown
from ..hooks.route_event import RouteEvents, RouteHook
from ..placement.hashing import Key, is_whole
from ..placement.view import PlacementView
from .breakers import FAILURES, RETRIES
from .routes import INTERRUPTED, Routes, Try

T = TypeVar("T")

_NO_ROUTE = (errno.EHOSTUNREACH, errno.EHOSTDOWN, errno.ENETUNREACH, errno.ENETDOWN)

_CUT_SHORT = (
    "ChunkedEncodingError",
    "ClientPayloadError",
    "ConnectionError",
    "IncompleteRead",
    "IncompleteReadError",
    "RemoteProtocolError",
    "ServerDisconnectedError",
)
"""What clients raise when a server dies during a call. The socket just ends, so no `OSError` is the cause."""

_all_routes: weakref.WeakSet[Routes] = weakref.WeakSet()
forks.in_child(lambda: list(map(Routes.forget_tries, _all_routes)))


class RouterBase(StaysInProcess):
    """The options and decisions of both routers."""

    _now, _random = staticmethod(clock.monotonic), staticmethod(chance.random)

    def __init__(
        self,
        placement: PlacementView,
        *,
        retry_on: type[Exception] | tuple[type[Exception], ...] | None = None,
        tries: int = 3,
        retry_share: float = RETRIES,
        max_avoided: float = 0.5,
        hedge_s: float | None = None,
        max_load: float | None = None,
        name: str = "",
        hooks: Sequence[RouteHook] = (),
    ) -> None:
        _check(isinstance(cast(object, placement), PlacementView), "placement", "a ring, such as HashRing", placement)
        kinds: tuple[Any, ...] = (
            retry_on if isinstance(retry_on, tuple) else (Exception if retry_on is None else retry_on,)
        )
        are_errors = all(isinstance(kind, type) and issubclass(kind, Exception) for kind in kinds)
        _check(are_errors, "retry_on", "a class of Exception, or a tuple of them", retry_on)
        _check(is_whole(tries) and tries >= 1, "tries", "a whole number from 1", tries)
        _check(_is_in(retry_share, 0, tries), "retry_share", "from 0 to tries", retry_share)
        _check(_is_in(max_avoided, 0, 1), "max_avoided", "from 0 to 1", max_avoided)
        _check(hedge_s is None or _is_in(hedge_s, 0, 86_400), "hedge_s", "from 0 seconds to a day, or None", hedge_s)
        _check(max_load is None or _is_in(max_load, 1, math.inf), "max_load", "1 or more, or None", max_load)
        self._retry_on, self._tries, self._hedge_s = retry_on, tries, hedge_s
        events = RouteEvents(name, hooks)
        self._routes = Routes(placement, events, self._now, self._random, max_avoided, retry_share, max_load)
        _all_routes.add(self._routes)

    def avoided(self) -> dict[str, str]:
        """Return the nodes that get only trials now, each with its last error."""
        forks.check()
        return self._routes.avoided()

    def _has_failed(self, ended: Try, error: BaseException, outer: BaseException | None) -> bool:
        """End a try that raised ``error``, and return whether its node is to blame.

        ``outer`` is what the caller was handling before the call, and so says nothing about the node.
        """
        if not isinstance(error, Exception) or interruption_in(error):
            self._routes.end(ended, INTERRUPTED)
            return False
        chain: list[BaseException] = [error]
        for one in chain:
            parts = cast("ExceptionGroup[Exception]", one).exceptions if isinstance(one, ExceptionGroup) else ()
            causes = one.__cause__ or one.__context__, *parts
            chain += [cause for cause in causes if cause is not None and cause is not outer and cause not in chain]
        has_failed = any(map(self._is_failure, chain))
        self._routes.end(ended, error if has_failed else None)
        return has_failed

    def _is_failure(self, error: BaseException) -> bool:
        if self._retry_on is not None:
            return isinstance(error, self._retry_on)
        if isinstance(error, ConnectionError | TimeoutError | socket.gaierror) or type(error).__name__ in _CUT_SHORT:
            return True
        # asyncio keeps only the text of the errors of a host with several addresses.
        return isinstance(error, OSError) and (error.errno in _NO_ROUTE or str(error).startswith("Multiple exceptions"))

    def _next(self, key: Key, tries: list[Try], kind: str = "retried") -> Try | None:
        """Begin another try and add it to ``tries``. A trial was the router's idea, so it costs the call nothing."""
        had_trial = tries[0][4]
        if len(tries) - had_trial >= self._tries:
            return None
        found = self._routes.next(key, [one[0] for one in tries], kind, is_free=had_trial and len(tries) == 1)
        if found is not None:
            tries.append(found)
        return found

    def _retry(self, key: Key, tries: list[Try], error: BaseException) -> Try:
        if (found := self._next(key, tries)) is None:
            error.add_note(f"the router tried {', '.join(one[0] for one in tries)}")
            raise error
        return found

    async def _race(
        self, key: Key, start: Callable[[str], Any], wait: Callable[[Collection[Any], float | None], Awaitable[object]]
    ) -> Any:
        """Make a call with a hedge. ``start`` returns the future of a try, and ``wait`` waits until one is done."""
        outer, hedge_s = sys.exception(), self._hedge_s
        tries = [self._routes.first(key)]
        running: dict[Try, Any] = {tries[0]: None}
        won: Try | None = None
        try:
            while True:
                running = {one: future or start(one[0]) for one, future in running.items()}
                await wait(running.values(), hedge_s)
                done = next((one for one, future in running.items() if future.done()), None)
                if done is None:
                    hedge_s, found = None, self._next(key, tries, "hedged")
                else:
                    try:
                        result = running.pop(done).result()
                    except BaseException as error:
                        if not self._has_failed(done, error, outer):
                            raise
                        found = self._next(key, tries) if running else self._retry(key, tries, error)
                    else:
                        self._routes.end(won := done)
                        return result
                if found is not None:
                    running[found] = None
        finally:
            for one, future in running.items():
                if future is not None:
                    future.cancel()
                is_late = won is not None and tries.index(one) < tries.index(won)
                self._routes.end(one, TimeoutError("a hedge answered first") if is_late else INTERRUPTED, FAILURES)


class Router(RouterBase):
    """Sends each call to its key's node in ``placement``, and to the key's next node if that fails.

    A node that has failed is avoided, until a single trial call succeeds. Threads may share a router.

    - ``retry_on``: the errors that mean a failed node, also as another error's cause. By default: refused or broken
      connections, timeouts, and unknown or unreachable hosts.
    - ``tries``: the most nodes that one call is sent to, besides a trial.
    - ``retry_share``: the retries and hedges that each call earns. A router starts with 100, and saves up to 1,000.
    - ``max_avoided``: the largest share of the nodes that is avoided. One node is always left.
    - ``hedge_s``: after so many seconds the next node gets the call as well, and the first answer counts.
    - ``max_load``: with 1.25, a node is skipped while it has 25 % more than its share of the calls under way.
    - ``hooks``: functions that get each `RouteEvent`, which carries ``name``.
    """

    def call(self, key: Key, send: Callable[[str], T]) -> T:
        """Return ``send(node)``, or raise its last error.

        ``send`` needs a timeout of its own, and must be safe to repeat. With ``hedge_s`` it runs in other threads.
        """
        forks.check()
        if self._hedge_s is not None:
            return cast(T, drive(self._race(key, lambda node: _in_thread(send, node), _wait)))
        outer, tries = sys.exception(), [self._routes.first(key)]
        while True:
            try:
                result = _blocking(send, tries[-1][0])
            except BaseException as error:
                if not self._has_failed(tries[-1], error, outer):
                    raise
                self._retry(key, tries, error)
            else:
                self._routes.end(tries[-1])
                return result


def _blocking(send: Callable[[str], T], node: str) -> T:
    result = send(node)
    if type(result) is CoroutineType:
        cast(Any, result).close()
        raise Misuse("send is async: use holdfast.aio.Router")
    return result


def _in_thread(send: Callable[[str], T], node: str) -> futures.Future[T]:
    future = futures.Future[T]()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(_blocking(send, node))
        except BaseException as error:
            future.set_exception(error)

    threading.Thread(target=contextvars.copy_context().run, args=(run,), name="holdfast-send", daemon=True).start()
    return future


async def _wait(running: Collection[Any], timeout_s: float | None) -> None:
    futures.wait(running, timeout_s, futures.FIRST_COMPLETED)


def _is_in(value: object, least: float, most: float) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and least <= value <= most


def _check(is_right: bool, option: str, right: str, value: object) -> None:
    if not is_right:
        raise Misuse(f"{option} must be {right}, not {shown(value)}")
