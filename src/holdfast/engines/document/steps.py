"""The steps that an operation yields to its link: call the backend, pause, or wait for another operation."""

from collections.abc import Callable, Generator
from typing import Any, NamedTuple

LEAST_CALL_S = 0.001


class Call(NamedTuple):
    """One call to a backend: the name of the method, its arguments and its timeout.

    The reply is the method's result, or the exception that it raised.
    """

    method: str
    args: tuple[Any, ...]
    timeout_s: float
    leaving: tuple[str, ...] = ()
    """The ids of the claims that a write releases. The link may wake their successors in the same request."""


class Sleep(NamedTuple):
    pause_s: float


class Alarm:
    """Ends one `Wait`. Any thread may ring it, also before the wait has begun."""

    def __init__(self) -> None:
        self._has_rung = False
        self._wake: Callable[[], object] | None = None

    def ring(self) -> None:
        self._has_rung = True
        if self._wake is not None:
            self._wake()

    def on_ring(self, wake: Callable[[], object]) -> None:
        """Have ``wake`` called when the alarm rings, or now if it has rung. It may be called more than once."""
        self._wake = wake
        if self._has_rung:
            wake()


class Wait(NamedTuple):
    """A request to sleep until ``alarm`` rings, but at most for ``timeout_s`` seconds, which may be infinite.

    The reply is False if the caller must not wait: a signal handler would wait for the operation that it interrupted.
    """

    alarm: Alarm
    timeout_s: float


type Step = Call | Sleep | Wait

type Steps[T] = Generator[Step, Any, T]

type Ask = Callable[..., Steps[Any]]
"""Calls a method of the `DocumentStore`, as in ``yield from ask("read", key)``."""
