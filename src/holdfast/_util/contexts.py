"""Says whose context variables a piece of background work sees.

Tracers, loggers and error reporters keep the current request in context variables. A client's threads, tasks and timers
are started by whichever request needs them first, and then serve all requests. So they start in an empty context. Only
the work for one lease runs in the context of the code that has acquired it.
"""

import sys
import threading
from collections.abc import Callable, Sequence
from contextvars import Context, ContextVar, copy_context
from typing import Any, override

from .._insides.interruptions import raise_interruption
from .shortages import raise_if_shortage


def in_empty_context[**P, T](function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a function without any context variables. The tasks, timers and readers that it starts inherit none."""
    return Context().run(function, *args, **kwargs)


def in_context[**P, T](context: Context | None, function: Callable[P, T], /, *args: P.args, **kwargs: P.kwargs) -> T:
    """Call a function with the variables of ``context``, or with none if that is None."""
    # Python lets only one thread be inside a context at a time, so each call gets a copy.
    return (Context() if context is None else context.copy()).run(function, *args, **kwargs)


def on_top_of(base: Context) -> Context:
    """Return a new context with the variables of the running code, and those of ``base`` that it lacks."""
    merged = base.copy()
    for variable, value in copy_context().items():
        merged.run(variable.set, value)
    return merged


def shared_by(contexts: Sequence[Context | None]) -> Context | None:
    """Return the first context if the application's variables are the same in all, and otherwise None."""
    first = _application_values(contexts[0])
    return contexts[0] if all(_application_values(other) == first for other in contexts[1:]) else None


def _application_values(context: Context | None) -> dict[ContextVar[Any], int]:
    # Values are told apart by identity, since `==` would run the application's code.
    items = () if context is None else context.items()
    return {variable: id(value) for variable, value in items if not variable.name.startswith("holdfast")}


class BackgroundThread(threading.Thread):
    """A thread that inherits nothing from the code that starts it. `start` raises `NoThread` if none is free."""

    @override
    def start(self) -> None:
        try:
            # Tracers patch `start` to pass on the current trace. A free-threaded Python passes on the whole context.
            in_empty_context(super().start)
        except RuntimeError as error:
            raise_if_shortage(error)
            raise


type NewThread = Callable[[Callable[[], None], str], threading.Thread]


def daemon_thread(function: Callable[[], None], name: str) -> threading.Thread:
    """Return a background thread that has not been started."""
    return BackgroundThread(target=function, name=name, daemon=True)


def run_side_by_side(functions: Sequence[Callable[[], None]], name: str) -> None:
    """Call the functions at the same time, and wait for all. The caller runs the first, and any that get no thread."""
    threads: list[threading.Thread] = []

    def new_thread(function: Callable[[], None], name: str) -> threading.Thread:
        threads.append(daemon_thread(function, name))
        return threads[-1]

    unstarted = [function for function in functions[1:] if not try_start_thread(function, name, new_thread)]
    for function in (*functions[:1], *unstarted):
        function()
    for thread in threads:
        if thread.is_alive():
            thread.join()


def try_start_thread(function: Callable[[], None], name: str, new_thread: NewThread = daemon_thread) -> bool:
    """Run ``function`` in a new thread. Return False if none can be started, so that the caller does the work."""
    if sys.is_finalizing():
        return False
    try:
        new_thread(function, name).start()
    except RuntimeError as error:  # at the limit of threads, in a subinterpreter, or while Python exits
        raise_interruption(error)
        return False
    return True
