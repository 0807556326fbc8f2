"""A process's first lock finds nothing loaded, connected or started, unlike the locks of most other tests."""

import subprocess
import sys

import pytest

from tests.support.engines import DOCUMENT_STORES, ENGINES

PROGRAM = """
import sys
import holdfast

api, url = sys.argv[1:]

async def main():
    async with holdfast.aio.connect(url, patience_s=20) as hf, hf.lock("first") as lease:
        print(lease.state)

if api == "threads":
    with holdfast.connect(url, patience_s=20) as hf, hf.lock("first") as lease:
        print(lease.state)
elif api == "asyncio":
    import asyncio
    asyncio.run(main())
else:
    import trio
    trio.run(main)
"""


@pytest.mark.live
@pytest.mark.quick_on("zookeeper")
@pytest.mark.parametrize("api", ["threads", "asyncio", "trio"])
@pytest.mark.parametrize(
    "engine", [*ENGINES, *(pytest.param(store, marks=pytest.mark.slow) for store in DOCUMENT_STORES)]
)
def test_each_api_takes_a_first_lock_on_each_engine_in_a_fresh_process(
    request: pytest.FixtureRequest, engine: str, api: str
) -> None:
    url = "memory://" if engine == "memory" else request.getfixturevalue(f"{engine}_url")
    argv = [sys.executable, "-c", PROGRAM, api, url]
    ended = subprocess.run(argv, capture_output=True, text=True, timeout=100, check=False)
    assert "Traceback" not in ended.stderr
    assert (ended.returncode, ended.stdout) == (0, "HELD\n")
