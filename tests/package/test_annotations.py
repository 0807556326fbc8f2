"""`inspect.signature`, `create_autospec` and Pydantic evaluate annotations, so none of holdfast's may raise."""

import subprocess
import sys

from tests.support import ROOT


def test_every_annotation_and_type_alias_can_be_evaluated():
    command = [sys.executable, "-m", "tests.package.annotations"]
    *failures, count = subprocess.check_output(command, cwd=ROOT, text=True).splitlines()
    assert int(count) > 5000
    assert failures == [], "import the name at run time, or give the file `from __future__ import annotations`"
