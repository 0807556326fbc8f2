"""Hedged calls: a slow call is also sent to the next node, and the first answer wins. Both routers use this."""

# pyright: reportPrivateUsage=false

import contextlib
import math
import sys
from collections.abc import Awaitable, Callable, Collection
from typing import Any

from .health import Try
from .outcomes import UNKNOWN, RouteOutcome
from .router_base import RouterBase

type Discard = Callable[[Any, list[object]], object]
"""Frees the future of a try that has lost. The list will hold the caller's result, which must not be closed."""

LATE = RouteOutcome("failing", "if_repeatable")


async def race(
    router: RouterBase,
    first: Try,
    start: Callable[[Try], Any],
    wait: Callable[[Collection[Any], float | None], Awaitable[object]],
    discard: Discard,
) -> Any:
    """Make a call with a hedge.

    ``start`` returns the future of a try, and ``wait`` waits until one of some futures is done.
    """
    until = first.call.until
    hedge_at = first.began + (router._hedge_s or 0.0)
    call = HedgedCall(router, first, sys.exception(), discard)
    try:
        while True:
            call.start_new_tries(start)
            wake_at = min(hedge_at, until)
            await wait(call.running.values(), None if wake_at == math.inf else max(0.0, wake_at - router._now()))
            if done := call.done_try():
                if winner := call.judge(done):
                    return winner.result()
            elif wake_at == until:
                raise call.time_out()
            else:
                hedge_at = math.inf
                call.hedge()
    finally:
        call.end_losers()


class HedgedCall:
    """The tries of one call that may run side by side. Their futures are those of threads or of asyncio."""

    def __init__(self, router: RouterBase, first: Try, outer: BaseException | None, discard: Discard) -> None:
        self._router = router
        self._first = first
        self._outer = outer
        self._discard = discard
        self.running: dict[Try, Any] = {first: None}  # the future of each try; None until it is started
        self._overtaken: list[str] = []  # the nodes that got the call before the one that has answered
        self._won: list[object] = []  # what the caller gets, once that is known

    def start_new_tries(self, start: Callable[[Try], Any]) -> None:
        for current, future in self.running.items():
            if future is None:
                self.running[current] = start(current)

    def done_try(self) -> Try | None:
        return next((current for current, future in self.running.items() if future.done()), None)

    def hedge(self) -> None:
        slow = next(iter(self.running))
        if (hedge := self._router._routes.next(slow, LATE.retry, "hedged")) is not None:
            self.running[hedge] = None

    def time_out(self) -> TimeoutError:
        """End all tries as failures, and return the error for the caller."""
        error = TimeoutError(f"no answer within timeout_s from {', '.join(self._first.call.nodes)}")
        for current in list(self.running):
            self._discard(self.running.pop(current), self._won)
            self._router._end(current, error, self._outer, is_result=False)
        return error

    def judge(self, done: Try) -> Any:
        """End a try that is done. Return its future if that decides the call, and None if the call goes on."""
        with contextlib.ExitStack() as unless_returned:  # the router's judge may raise
            future = self.running.pop(done)
            unless_returned.callback(self._discard, future, self._won)
            # Raising the error here would replace its context, which may be the only sign of a network failure.
            error = BaseException() if future.cancelled() else future.exception()
            is_result = error is None
            found = future.result() if is_result else error
            outcome = self._router._end(done, found, self._outer, is_result)
            is_final = outcome.retry == "no"
            # Only an error that the caller will get has the note on the nodes that were tried.
            following = None if is_final else self._router._retry(done, outcome.retry, None if self.running else found)
            # A hedge's error does not end a call that would have succeeded without the hedge.
            is_answer = is_final and outcome.node != "failing" and (is_result or done is self._first)
            is_last_try = following is None and not self.running
            if is_answer or is_last_try:
                if outcome.node == "healthy":
                    nodes = done.call.nodes
                    self._overtaken = nodes[: nodes.index(done.node)]
                self._won.append(found)
                unless_returned.pop_all()
                return future
        if following is not None:
            self.running[following] = None
        return None

    def end_losers(self) -> None:
        """End the tries that still run. A try that a later one has overtaken counts as a failure."""
        for current, future in self.running.items():
            if future is not None:
                self._discard(future, self._won)
            outcome = LATE if current.node in self._overtaken else UNKNOWN
            self._router._routes.end(current, outcome, "TimeoutError: a hedge answered first")


def result_to_close(future: Any, won: list[object]) -> object:
    """Return the result of a try that has lost, unless it has none or the caller has the same object."""
    if future.cancelled() or future.exception() is not None:
        return None
    result = future.result()
    return None if any(result is returned for returned in won) else result
