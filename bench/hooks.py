"""Measure how much event hooks slow down acquiring and releasing a lock on memory://.

Clients are timed without hooks, and with each hook that holdfast ships. The baseline is a copy of holdfast's code from
which the ``if`` statements for hooks were removed. The baseline is timed twice in each round. The difference between
those two timings shows the noise of the measurement.

``python -m bench.hooks``
"""

from __future__ import annotations

import ast
import asyncio
import inspect
import textwrap
from collections.abc import Callable, Sequence
from typing import Any

from opentelemetry.sdk.metrics import MeterProvider
from opentelemetry.sdk.metrics.export import InMemoryMetricReader
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from opentelemetry.sdk.trace.sampling import ALWAYS_OFF
from prometheus_client import CollectorRegistry

from holdfast import aio, hooks, sync
from holdfast.core.renewal.renewer import Renewer
from holdfast.core.session import Session
from holdfast.engines.memory import MemoryEngine
from holdfast.hooks import Hook

from .common import machine
from .placement_timing import Batch, interleaved, table

UNUSED = "unused"
PAIRS = 100
"""The number of pairs of acquire and release in a round."""


class _Strip(ast.NodeTransformer):
    """An AST transformer that deletes holdfast's ``if`` statements for event hooks. The benchmark uses it to measure
    what those statements cost.
    """

    def visit_If(self, node: ast.If) -> Any:
        asks = {one.attr for one in ast.walk(node.test) if isinstance(one, ast.Attribute)}
        return None if asks & {"life", "hooks"} else self.generic_visit(node)


def compiled(kind: type, *, strip: bool) -> type:
    """Return a subclass of the class ``kind``, in which the methods that check for event hooks
    are recompiled from source.

    With the keyword argument ``strip=True``, those checks are removed. With ``strip=False`` they stay, which gives a
    like-for-like class to compare with.
    """
    methods: dict[str, Any] = {}
    for name, function in inspect.getmembers(kind, inspect.isfunction):
        tree = ast.parse(textwrap.dedent(inspect.getsource(function)))
        stripped = ast.fix_missing_locations(_Strip().visit(ast.parse(ast.unparse(tree))))
        if ast.dump(stripped) != ast.dump(tree):
            space: dict[str, Any] = {}
            source = compile(stripped if strip else tree, inspect.getsourcefile(function) or "", "exec")
            exec(source, function.__globals__, space)
            methods[name] = space[name]
    return type(kind.__name__, (kind,), methods)


KINDS = {strip: (compiled(Session, strip=strip), compiled(Renewer, strip=strip)) for strip in (False, True)}


def made(client: Any, strip: bool = False) -> Any:
    """Switch ``client`` to recompiled copies of `Session` and `Renewer`, and return it. If ``strip`` is true, the
    copies lack the code that checks for event hooks.
    """
    session = client.session
    session.__class__, session.renewer.__class__ = KINDS[strip]
    return client


class Drops(SpanProcessor):
    """A span processor that does nothing, so that only the costs of holdfast and of the SDK are measured."""


def tracing(**options: Any) -> TracerProvider:
    """Return a tracer provider that discards its spans."""
    provider = TracerProvider(**options)
    provider.add_span_processor(Drops())
    return provider


def ready() -> dict[str, Sequence[Hook]]:
    """Return the event hooks whose overhead is benchmarked, such as logging and Prometheus. The keys are the row
    labels of the results table.
    """
    meters = MeterProvider([InMemoryMetricReader()])
    return {
        "a hook that does nothing": [lambda event: None],
        "log_events, below its level": [hooks.log_events],
        "prometheus": [hooks.prometheus(CollectorRegistry())],
        "opentelemetry, no SDK": [hooks.opentelemetry()],
        "opentelemetry, metrics only": [hooks.opentelemetry(tracing(sampler=ALWAYS_OFF), meters)],
        "opentelemetry, spans and metrics": [hooks.opentelemetry(tracing(), meters)],
    }


def pairs(client: Any) -> Batch:
    """Return a function that acquires and releases a lock `PAIRS` times in a loop, together with that count."""
    lock = client.lock("bench")

    def run() -> None:
        for _ in range(PAIRS):
            lock.acquire()
            lock.release()

    return run, PAIRS


def async_pairs(client: Any, loop: asyncio.AbstractEventLoop) -> Batch:
    """Return a function that acquires and releases a lock many times on an event loop."""
    lock = client.lock("bench")

    async def run() -> None:
        for _ in range(PAIRS):
            await lock.acquire()
            await lock.release()

    return lambda: loop.run_until_complete(run()), PAIRS


def clients(client: Callable[..., Any]) -> dict[str, Any]:
    """Create the clients to compare by calling the factory ``client``, and return them keyed
    by a label for the results.

    One client has no event hooks. Two more have even the checks for hooks removed. Each of the others has one
    of the hooks to be measured.
    """
    return {
        "without their lines": client((), strip=True),
        UNUSED: client(()),
        "without, again": client((), strip=True),
        **{name: client(of) for name, of in ready().items()},
    }


def measured(title: str, batches: dict[str, Batch]) -> str:
    """Time the acquire-and-release loops ``batches``, and return the results as a Markdown table
    under the heading ``title``.
    """
    times = interleaved(batches, rounds=61)
    rows = [[name, f"{times.least(name) / 1000:.1f}", times.ratio(name, UNUSED)] for name in batches]
    return f"### {title}\n\n{table(['', 'least µs of CPU', f'× {UNUSED} (middle half)'], rows)}"


def blocking() -> str:
    found = clients(lambda of, strip=False: made(sync.Client(MemoryEngine(), hooks=of), strip))
    try:
        return measured("A pair, threads", {name: pairs(one) for name, one in found.items()})
    finally:
        for one in found.values():
            one.close()


def tasks() -> str:
    loop = asyncio.new_event_loop()

    async def client(of: Sequence[Hook], strip: bool) -> Any:
        return made(aio.Client(MemoryEngine(), hooks=of), strip)

    found = clients(lambda of, strip=False: loop.run_until_complete(client(of, strip)))
    try:
        return measured("A pair, asyncio", {name: async_pairs(one, loop) for name, one in found.items()})
    finally:
        for one in found.values():
            loop.run_until_complete(one.aclose())
        loop.close()


def main() -> str:
    return f"## Hooks\n\n{blocking()}\n{tasks()}"


if __name__ == "__main__":
    print(machine() + "\n\n" + main())
