"""Barriers, latches and worker ids on real engines, with both APIs."""

import subprocess
import sys
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

import holdfast
from holdfast import AcquireTimeout, Unsupported
from tests.support.engines import EXCLUSIVE, SAME_ENGINE_ELSEWHERE, SHARED

pytestmark = pytest.mark.live

WAIT_S = 100.0


@pytest.mark.parametrize("engine", [one for one in SHARED if one not in SAME_ENGINE_ELSEWHERE])
def test_workers_number_themselves_meet_twice_and_count_down(
    request: pytest.FixtureRequest, connect: Callable[..., Any], engine: str
) -> None:
    url = request.getfixturevalue(f"{engine}_url")
    hf, *workers = [connect(url, patience_s=WAIT_S) for _ in range(4)]
    if engine in EXCLUSIVE:
        with pytest.raises(Unsupported, match="no barriers"):
            hf.barrier("b", 3)
    else:
        with pytest.raises(AcquireTimeout):
            hf.barrier("b", 3).wait(0)
    numbers = [worker.worker_id("w", ttl_s=WAIT_S / 4).number for worker in workers]
    assert numbers == [0, 1, 2]

    def work(number: int) -> list[int]:
        worker = workers[number]
        rounds = [1, 2] if engine in EXCLUSIVE else [worker.barrier("b", 3).wait(WAIT_S) for _ in range(2)]
        worker.latch("l", 3).count_down(str(number))
        return rounds

    with ThreadPoolExecutor(3) as pool:
        rounds = pool.map(work, numbers)
        hf.latch("l", 3).wait(WAIT_S)
        assert list(rounds) == [[1, 2]] * 3
    assert engine in EXCLUSIVE or [hf.barrier("b", 3).drop() for _ in range(2)] == [True, False]
    with holdfast.connect(url, patience_s=WAIT_S) as watcher:
        changes = watcher.cell("latch:l").watch(WAIT_S)
        assert next(changes).value
        assert hf.latch("l", 3).drop()
        assert next(changes).value is None


def test_a_killed_worker_leaves_its_count_and_frees_its_number(url: str) -> None:
    code = """
import os, sys, holdfast
hf = holdfast.connect(sys.argv[1], patience_s=100)
hf.latch("l", 2).count_down("a")
hf.worker_id("w", 1, ttl_s=1)
os._exit(0)
"""
    subprocess.run([sys.executable, "-c", code, url], check=True)
    with holdfast.connect(url, patience_s=WAIT_S) as hf:
        assert hf.worker_id("w", 1, timeout_s=WAIT_S).number == 0
        assert hf.latch("l", 2).remaining() == 1
