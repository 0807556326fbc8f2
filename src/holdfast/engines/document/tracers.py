"""Keeps a backend's background requests from becoming traces of their own.

Tracers instrument drivers such as PyMongo and botocore. Outside a trace, ddtrace and OpenTelemetry start a new one for
each call, so every renewal and every poll would be a trace. Sentry starts none.
"""

import contextlib
from collections.abc import Callable
from contextvars import copy_context

from ..._insides.modules import imported

REJECTED = -1
"""The sampling priority with which Datadog discards a trace."""


def call_without_new_trace[T](function: Callable[[], T]) -> T:
    """Call a function. Its spans belong to the current trace, and are discarded if there is none.

    ddtrace forgets the rejection when the first span ends, so the function should send one request.
    """
    datadog = imported("ddtrace.trace")
    instrumentation = imported("opentelemetry.instrumentation.utils")
    if datadog is None and instrumentation is None:
        return function()

    def call() -> T:
        with contextlib.ExitStack() as stack:
            # With a version of a tracer that lacks these names, the call is traced, but it must not fail.
            with contextlib.suppress(AttributeError, TypeError):
                if datadog is not None and datadog.tracer.current_trace_context() is None:
                    datadog.tracer.context_provider.activate(datadog.Context(sampling_priority=REJECTED))
            with contextlib.suppress(AttributeError, TypeError):
                trace = imported("opentelemetry.trace")
                if instrumentation is not None and not trace.get_current_span().get_span_context().is_valid:
                    stack.enter_context(instrumentation.suppress_instrumentation())
            return function()

    # The tracers keep both settings in context variables. Set in a copy, they cannot outlast an interrupted call.
    return copy_context().run(call)


def in_this_trace[T](function: Callable[[], T]) -> Callable[[], T]:
    """Return a function for another thread, which does `call_without_new_trace` in the caller's context."""
    context = copy_context()
    return lambda: context.run(lambda: call_without_new_trace(function))
