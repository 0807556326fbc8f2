"""Prometheus fires the example's alerts in an incident, and none in a clean deploy."""

import shutil
import subprocess
from pathlib import Path

import pytest


@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed (make servers)")
def test_each_incident_fires_its_alerts_and_no_others() -> None:
    command = ["promtool", "test", "rules", "alert_cases.yaml"]
    result = subprocess.run(command, cwd=Path(__file__).parent, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
