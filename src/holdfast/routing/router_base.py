"""What the blocking router shares with the one for asyncio: the options, and how a try is judged and retried."""

import contextvars
import math
import weakref
from collections.abc import Callable, Iterable, Sequence
from datetime import timedelta
from typing import Any, cast

from .._insides.interruptions import interruption_in, raise_interruption
from .._util import clock, forks
from .._util.chance import chance
from .._util.clock import in_seconds
from .._util.pickling import StaysInProcess
from ..errors import Misuse, shown
from ..hooks.route_event import RouteEvents, RouteHook
from ..placement.hashing import Key, is_whole
from ..placement.view import PlacementView
from .batch import Batch
from .failure_log import FailureLog
from .health import RouteRules, Try
from .key_groups import KeyGroup
from .outcomes import HEALTHY, UNKNOWN, Errors, Retry, RouteOutcome, describe_failure, outcome_of, symptom_of
from .routes import TRIES, Routes
from .send_threads import SendThreads

_all_routes: weakref.WeakSet[Routes] = weakref.WeakSet()
forks.in_child(lambda: list(map(Routes.forget_tries, _all_routes)))

sending: contextvars.ContextVar[tuple[RouterBase, Try]] = contextvars.ContextVar("holdfast.sending")
"""The router and the try whose ``send`` function is running."""


class RouterBase(StaysInProcess):
    """The base class of both routers. It does no I/O."""

    _now = staticmethod(clock.monotonic)
    _random = staticmethod(chance.random)

    def __init__(
        self,
        placement: PlacementView,
        *,
        repeatable: bool | None = None,
        retry_on: Errors | None = None,
        unsent_on: Errors = (),
        judge: Callable[[Any], RouteOutcome | None] | None = None,
        timeout_s: float | timedelta | None = None,
        tries: int | None = None,
        retry_share: float = 0.2,
        hedge_s: float | timedelta | None = None,
        failures: int = 3,
        failure_rate: float = 0.2,
        min_calls: int = 20,
        max_avoided: float = 1.0,
        warm_s: float | timedelta = 1.0,
        max_load: float | None = None,
        zone: str | None = None,
        name: str = "",
        hooks: Sequence[RouteHook] = (),
    ) -> None:
        timeout_s = in_seconds(timeout_s)
        hedge_s = in_seconds(hedge_s)
        warm_s = in_seconds(warm_s)
        _check(isinstance(cast(object, placement), PlacementView), "placement", "a ring, such as HashRing", placement)
        _check_errors("retry_on", () if retry_on is None else retry_on)
        _check_errors("unsent_on", unsent_on)
        _check_count("tries", TRIES if tries is None else tries)
        _check_count("failures", failures)
        _check_count("min_calls", min_calls)
        _check(_is_in(max_avoided, 0, 1), "max_avoided", "from 0 to 1", max_avoided)
        _check(_is_in(failure_rate, 0, 1), "failure_rate", "from 0 to 1", failure_rate)
        _check(_is_in(retry_share, 0, tries or TRIES), "retry_share", "from 0 to tries", retry_share)
        _check(hedge_s is None or _is_in(hedge_s, 0, 86_400), "hedge_s", "from 0 seconds to a day, or None", hedge_s)
        _check(_is_in(warm_s, 0, 86_400), "warm_s", "from 0 seconds to a day", warm_s)
        _check(max_load is None or _is_in(max_load, 1, math.inf), "max_load", "1 or more, or None", max_load)
        _check(judge is None or callable(judge), "judge", "a function, or None", judge)
        _check(zone is None or (type(zone) is str and zone != ""), "zone", "the name of a zone, or None", zone)
        _check(repeatable is None or type(repeatable) is bool, "repeatable", "True or False", repeatable)
        _check(timeout_s is None or _is_in(timeout_s, math.ulp(0), math.inf), "timeout_s", "above 0", timeout_s)
        self._is_repeatable = repeatable
        self._timeout_s = timeout_s or math.inf
        self._hedge_s = hedge_s
        self._retry_on = retry_on
        self._unsent_on = unsent_on
        self._judge = judge
        rules = RouteRules(
            tries=tries,
            retry_share=retry_share,
            max_avoided=max_avoided,
            max_load=max_load,
            failures=failures,
            failure_rate=failure_rate,
            min_calls=min_calls,
            warm_s=warm_s,
            zone=zone,
        )
        events = RouteEvents(name, hooks)
        self._routes = Routes(placement, rules, events, FailureLog(name, events), self._now, self._random)
        _all_routes.add(self._routes)
        self._threads = SendThreads()  # only the hedged calls of a blocking router start any

    def avoided(self) -> dict[str, str]:
        """Return the nodes that the router currently avoids, each with its last error."""
        forks.check()
        return self._routes.avoided()

    def _begin[K, T](
        self,
        first: Callable[[K, bool, float], T],
        keys: K,
        repeatable: bool | None,
        timeout_s: float | timedelta | None,
    ) -> T:
        """Check the options of a call, and pass them to ``first`` along with its key or keys."""
        forks.check()
        if repeatable is not None:
            _check(type(repeatable) is bool, "repeatable", "True or False", repeatable)
        is_repeatable = self._is_repeatable if repeatable is None else repeatable
        if is_repeatable is None:
            raise Misuse(
                "say whether this request may be sent twice, on the Router or on the call: a request that times out "
                "may still have had its effect. With repeatable=True it is then sent to the next node, which suits "
                "reads and idempotent writes. With repeatable=False you get the error instead, which suits payments "
                "and counters"
            )
        if timeout_s is not None:
            timeout_s = in_seconds(timeout_s)
            _check(_is_in(timeout_s, -math.inf, math.inf), "timeout_s", "a number of seconds", timeout_s)
            if timeout_s <= 0:
                raise TimeoutError("the call had no time left, so nothing was sent")
        return first(keys, is_repeatable, timeout_s or self._timeout_s)

    def _begin_batch(self, keys: Iterable[Key], is_repeatable: bool, timeout_s: float) -> Batch:
        is_collection = isinstance(cast(object, keys), Iterable) and not isinstance(keys, str | bytes | bytearray)
        _check(is_collection, "keys", "a collection of keys, such as a list", keys)
        listed = list(keys)
        groups = self._routes.first_groups(listed, is_repeatable, timeout_s) if listed else []
        return Batch(groups, self._routes, self._end, self._now)

    def _outcome(self, ended: Try, found: object, outer: BaseException | None, is_result: bool = False) -> RouteOutcome:
        """Judge a result or an error. ``is_result`` says that ``send`` has returned ``found``, and not raised it."""
        error = found if isinstance(found, BaseException) and not is_result else None
        if error is not None and (not isinstance(error, Exception) or interruption_in(error)):
            return UNKNOWN
        outcome = None if self._judge is None else self._judge(found)
        if outcome is not None:
            _check(type(outcome) is RouteOutcome, "the result of judge", "a RouteOutcome or None", outcome)
            return outcome
        if error is None:
            return HEALTHY
        return outcome_of(error, outer, retry_on=self._retry_on, unsent_on=self._unsent_on, is_trial=ended.is_trial)

    def _end(self, ended: Try, found: object, outer: BaseException | None, is_result: bool) -> RouteOutcome:
        """End a try. ``outer`` is the error that the caller was handling before the call."""
        if is_result and self._judge is None:
            self._routes.end(ended, HEALTHY)
            return HEALTHY
        outcome = UNKNOWN
        try:
            outcome = self._outcome(ended, found, outer, is_result)
        finally:  # the judge may raise
            has_failed = outcome.node == "failing"
            if has_failed and not is_result:
                ended.symptom = symptom_of(cast(Exception, found), outer)
            self._routes.end(ended, outcome, describe_failure(found) if has_failed else "")
        return outcome

    def _after(self, ended: Try, found: object, outer: BaseException | None, is_result: bool) -> Try | None:
        """End a try, and return the next one. None means that the caller gets ``found``."""
        retry = self._end(ended, found, outer, is_result).retry
        return None if retry == "no" else self._retry(ended, retry, found)

    def _retry(self, ended: Try, retry: Retry, found: object) -> Try | None:
        if (following := self._routes.next(ended, retry, "retried")) is None and isinstance(found, Exception):
            found.add_note(f"the router tried {', '.join(ended.call.nodes)}")
        return following


def with_keys[T](send: Callable[[str, Any], T], group: KeyGroup) -> Callable[[str], T]:
    """Bind ``send`` to a group. It gets a copy of the keys, so that its changes do not affect a failover."""
    return lambda node: send(node, group.keys.copy())


def close(result: object) -> None:
    """Free a result that the caller will not get, such as a streamed reply that keeps a connection of a pool."""
    try:
        if method := getattr(result, "close", None) or getattr(result, "cancel", None):
            method()
    except Exception as error:  # a failed clean-up must not fail a call that has another answer
        raise_interruption(error)


def _is_in(value: object, least: float, most: float) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool) and least <= value <= most


def _check_errors(option: str, errors: Errors) -> None:
    kinds: tuple[Any, ...] = errors if isinstance(errors, tuple) else (errors,)
    are_errors = all(isinstance(kind, type) and issubclass(kind, Exception) for kind in kinds)
    _check(are_errors, option, "a class of Exception, or a tuple of them", errors)


def _check_count(option: str, count: int) -> None:
    _check(is_whole(count) and count >= 1, option, "a whole number from 1", count)


def _check(is_right: bool, option: str, right: str, value: object) -> None:
    if not is_right:
        raise Misuse(f"{option} must be {right}, not {shown(value)}")
