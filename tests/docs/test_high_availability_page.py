"""The guide to high availability works on the servers that it names."""

import json
import os
import subprocess
import sys

import pytest

import holdfast
from tests.support import ROOT
from tests.support.pages import blocks

DOCS = ROOT / "docs"


@pytest.mark.slow
@pytest.mark.parametrize("server", ["redis", "zookeeper"])
def test_the_service_recovers_and_sells_each_seat_once(server: str, request: pytest.FixtureRequest) -> None:
    url = request.getfixturevalue(f"{server}_url")
    program = "\n".join(block.text for block in blocks(DOCS / "high-availability.md") if block.kind == "python")
    environment = {**os.environ, "HOLDFAST_URL": url}
    output = subprocess.check_output([sys.executable, "-c", program], env=environment, text=True, timeout=120)
    assert "{'cache-3': 'ConnectionRefusedError: down'}" in output
    assert "late write refused" in output
    with holdfast.connect(url) as hf:
        buyers = json.loads(hf.cell("demo:buyers").read().value or "[]")
    assert "bob" in buyers
    assert len(buyers) == len(set(buyers)) == 20
