"""A pytest plugin that writes down, for each test that runs, its cost and the probes that it marked."""

import base64
import json
import mmap
import os
import time
import zlib
from collections.abc import Generator
from pathlib import Path

import pytest

FOLDER, COUNT = Path(os.environ["HOLDFAST_RECORDS"]), int(os.environ["HOLDFAST_PROBES"])

# Each worker has its own marks. They must exist before the first module with probes is imported.
_path = FOLDER / f"{os.getpid()}.marks"
_path.write_bytes(bytes(COUNT))
os.environ["HOLDFAST_MARKS"] = str(_path)
with _path.open("r+b") as _file:
    _marks = mmap.mmap(_file.fileno(), 0)
_reports: list[pytest.TestReport] = []


def _used_s() -> float:
    return time.process_time() + sum(os.times()[2:4])


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport() -> Generator[None, pytest.TestReport, pytest.TestReport]:
    _reports.append(report := (yield))
    return report


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None]:
    _marks[:] = bytes(COUNT)
    _reports.clear()
    began_s = _used_s()
    try:
        return (yield)
    finally:
        # A probe is a call, in which a signal handler can run. So a test may fail here, and pass in its trials.
        if len(_reports) == 3 and not any(report.skipped for report in _reports):
            marks = base64.b64encode(zlib.compress(_marks[:])).decode()
            record = {"id": item.nodeid, "processor_s": _used_s() - began_s, "wall_s": _reports[1].duration}
            with (FOLDER / f"{os.getpid()}.jsonl").open("a") as file:
                file.write(json.dumps(record | {"marks": marks}) + "\n")
