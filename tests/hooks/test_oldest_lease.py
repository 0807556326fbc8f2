"""The metrics by which a stuck holder is found before it releases its lock."""

import os
import subprocess
import sys
from pathlib import Path
from types import SimpleNamespace

import pytest

from holdfast import sync
from holdfast.engines.memory import MemoryEngine
from holdfast.hooks import series, telemetry
from tests.support.lease_lives import Observed

GAUGE = "holdfast_oldest_lease_timestamp_seconds"


def test_the_metrics_follow_the_oldest_lease_that_is_still_held(monkeypatch: pytest.MonkeyPatch) -> None:
    observed, now = Observed(), 100.0
    for module in (series, telemetry):
        monkeypatch.setattr(module, "clock", SimpleNamespace(wall=lambda: now))
    with sync.Client(MemoryEngine(), hooks=observed.hooks) as hf:
        leases = []
        for name in "abc":
            leases.append(hf.lock(name, ttl_s=1000).acquire())
            now += 10
        seen = []
        for number in (1, 0, 2):
            leases[number].release()
            seen.append((observed.value(GAUGE), *(one.value for one in observed.points("holdfast.lease.oldest.age"))))
    assert seen == [(100, 30), (120, 10), (0, 0)]


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")
def test_the_multiprocess_mode_names_the_process_that_is_stuck(tmp_path: Path) -> None:
    code = f"""
import os, time, holdfast.hooks
from prometheus_client import CollectorRegistry, multiprocess
hook, began = holdfast.hooks.prometheus(), time.time()
holdfast.connect("memory://", hooks=[hook]).lock("stuck", ttl_s=1000).acquire()
if not (child := os.fork()):
    with holdfast.connect("memory://other", hooks=[hook]).lock("brief"):
        pass
    os._exit(0)
os.waitpid(child, 0)
multiprocess.MultiProcessCollector(page := CollectorRegistry())
for pid in (os.getpid(), child):
    since = page.get_sample_value("{GAUGE}", dict(engine="memory", kind="lock", pid=str(pid)))
    print(since and began <= since <= time.time())
"""
    env = {**os.environ, "PROMETHEUS_MULTIPROC_DIR": str(tmp_path)}
    run = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=False, env=env)
    assert run.stdout.split() == ["True", "0.0"], run.stderr
