"""The table of `faults.py` as tests. One rig runs all selected cases side by side, and each test reads its verdict."""

import json
import os
import subprocess
import sys
import time

import pytest

from tests.network import hosts
from tests.network.faults import CASES

pytestmark = [pytest.mark.slow, pytest.mark.timeout(600)]


@pytest.fixture(scope="module")
def rig(request, tmp_path_factory):
    """The rig's process, and its folder."""
    if obstacle := hosts.obstacle():
        pytest.skip(obstacle)
    folder = tmp_path_factory.mktemp("network")
    cases = [item.callspec.params["case"] for item in request.session.items if item.path == request.path]
    plan = {"folder": str(folder), "outside": hosts.namespaces(), "cases": cases}
    environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
    with (folder / "log").open("wb") as log:
        process = subprocess.Popen(
            [*hosts.UNSHARE, sys.executable, "-m", "tests.network.rig"],
            stdin=subprocess.PIPE,
            stdout=log,
            stderr=log,
            cwd=request.config.rootpath,
            env=environment,
            text=True,
            process_group=0,
        )
    with process:
        try:
            print(json.dumps(plan), file=process.stdin, flush=True)
            yield process, folder
            process.communicate(timeout=60)
        finally:
            process.kill()


@pytest.mark.parametrize(
    "case", [pytest.param(name, marks=[pytest.mark.share] if CASES[name].is_in_share else []) for name in CASES]
)
def test_promise(rig, case):
    process, folder = rig
    verdict = folder / case / "verdict"
    while not verdict.exists():
        assert process.poll() is None, (folder / "log").read_text()
        time.sleep(0.1)
    outcome, reason = json.loads(verdict.read_text())
    if outcome == "skipped":
        pytest.skip(reason)
    if outcome != "passed":
        files = sorted(file for file in verdict.parent.iterdir() if file.suffix in (".out", ".log"))
        pytest.fail("\n".join([reason, *(f"{file}:\n{file.read_text()[-2000:]}" for file in files)]), pytrace=False)
