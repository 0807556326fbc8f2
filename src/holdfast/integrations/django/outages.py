"""The cache's option ``IGNORE_EXCEPTIONS``, which turns an outage into a logged miss."""

import functools
import math
from collections.abc import Callable
from typing import Any, Protocol, cast

from ..._util.clock import monotonic
from ..._util.messages import get_logger
from ...errors import OutcomeUnknown, Unavailable

log = get_logger("holdfast.django")

LOG_EVERY_S = 1.0
"""The least time between two warnings. In an outage, Django tries 10,000 times to create one session."""


class OutageGuard:
    """A context manager that logs and suppresses the errors of an outage, if ``ignores`` is true."""

    def __init__(self, ignores: bool) -> None:
        self._ignores = ignores
        self._logged_at = -math.inf

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        return self.ignore(error)

    def ignore(self, error: BaseException | None) -> bool:
        """Log ``error`` and return True, unless the caller has to raise it."""
        if not (self._ignores and isinstance(error, Unavailable | OutcomeUnknown)):
            return False
        if monotonic() >= self._logged_at + LOG_EVERY_S:
            self._logged_at = monotonic()
            log.warning("a call to the cache failed, and IGNORE_EXCEPTIONS treats it as a miss: %s", error)
        return True


class _GuardedCache(Protocol):
    _outages: OutageGuard


def none_in_outage[F: Callable[..., Any]](method: F) -> F:
    """Make a method return None for an error that ``IGNORE_EXCEPTIONS`` covers, as in django-redis."""

    @functools.wraps(method)
    def guarded(self: _GuardedCache, *args: Any, **options: Any) -> Any:
        with self._outages:  # pyright: ignore[reportPrivateUsage]
            return method(self, *args, **options)
        return None

    return cast("F", guarded)
