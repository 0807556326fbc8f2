"""Under each monitoring tool, SIGTERM ends a holder as it would without holdfast, and frees no lock."""

import contextlib
import subprocess
from collections.abc import Callable, Iterator

import pytest

from tests.support.observer import Observer
from tests.traced.agent import Agent
from tests.traced.monitors import MONITORS, environment, python_under

IDLES = """
import sys, time

def idle():
    print("ready", flush=True)
    # Python handles a signal that arrives just before a sleep only after that sleep.
    for _ in range(600):
        time.sleep(1)
"""

HOLDS = """
import asyncio, holdfast
from holdfast import aio

async def main():
    async with aio.connect(sys.argv[1]).lock("aio", ttl_s=600):
        print("ready", flush=True)
        await asyncio.sleep(600)

with holdfast.connect(sys.argv[1]).lock("sync", ttl_s=600):
    asyncio.run(main())
"""

HAS_FINISHED_A_SPAN = """
from ddtrace.trace import tracer
tracer.trace("finished").finish()
"""


@contextlib.contextmanager
def running(monitor: str, agent: Agent, program: str, url: str) -> Iterator[subprocess.Popen[str]]:
    """Start a program, and wait until it is ready for the signal."""
    command = [*python_under(monitor), "-c", IDLES + program, url]
    # ddtrace then reports only when the process ends.
    variables = environment(monitor, agent) | {"DD_TRACE_WRITER_INTERVAL_SECONDS": "600"}
    with subprocess.Popen(command, env=variables, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "ready\n"
            yield process
        finally:
            process.kill()


def terminate(process: subprocess.Popen[str]) -> int:
    process.terminate()
    return process.wait(60)


@pytest.mark.parametrize("monitor", MONITORS)
def test_sigterm_ends_the_process_as_without_holdfast(
    monitor: str, redis_url: str, observer: Callable[[str], Observer]
) -> None:
    view = observer(redis_url)
    with Agent() as agent:
        with running(monitor, agent, "idle()", redis_url) as process:
            usual_code = terminate(process)
        with running(monitor, agent, HOLDS, redis_url) as process:
            assert (len(view.holders("sync")), len(view.holders("aio"))) == (1, 1)
            assert terminate(process) == usual_code
    assert (len(view.holders("sync")), len(view.holders("aio"))) == (1, 1)


def test_ddtrace_still_sends_its_last_spans_at_sigterm(redis_url: str) -> None:
    with Agent() as agent, running("ddtrace", agent, HAS_FINISHED_A_SPAN + HOLDS, redis_url) as process:
        assert "finished" not in [span.name for span in agent.spans()]
        terminate(process)
    assert "finished" in [span.name for span in agent.spans()]
