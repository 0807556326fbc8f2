"""A pytest plugin that runs the listed tests in their order, and notes when each begins and passes."""

import json
import os
import socket
import sys
from collections.abc import Generator
from pathlib import Path
from typing import Any

import pytest

from .workspace import CHANNEL

_LIST = Path(os.environ["HOLDFAST_TRIAL"])
_LOOPBACK = (None, "localhost", "127.0.0.1", b"127.0.0.1", "::1")
_DEFAULT_PORTS = (2181, 2379, 3306, 5432, 6379, 8500, 26379, 27017)


def _stay_on_loopback(event: str, arguments: tuple[Any, ...]) -> None:
    """Refuse other servers. A mutant may ignore a test's endpoint, and use a cloud service or a default port."""
    if event == "socket.getaddrinfo" and arguments[0] not in _LOOPBACK:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    if event == "socket.connect" and isinstance(arguments[1], tuple):
        host, port, *_ = arguments[1]
        if host not in _LOOPBACK or port in _DEFAULT_PORTS:
            raise ConnectionRefusedError(f"a mutant may not connect to {host}:{port}")


sys.addaudithook(_stay_on_loopback)


def _note(what: str, test: str) -> None:
    with _LIST.with_suffix(".notes").open("a") as file:
        file.write(json.dumps([what, test]) + "\n")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    if CHANNEL not in os.environ:  # otherwise each fork selects its own
        select(items)


def select(items: list[pytest.Item]) -> None:
    """Keep the listed tests, and give each its timeout."""
    timeouts_s: dict[str, float] = json.loads(_LIST.read_text())
    found = {item.nodeid: item for item in items}
    items[:] = [found[test] for test in timeouts_s if test in found]
    for item in items:
        item.add_marker(pytest.mark.timeout(timeouts_s[item.nodeid], func_only=True), append=False)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call: pytest.CallInfo[None]) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """A test that cannot plant its own bug, because the mutant has changed that line, has noticed no fault."""
    report = yield
    if call.excinfo and Path(call.excinfo.traceback[-1].path).name == "planting.py":
        report.outcome = "passed"
    return report


def pytest_runtest_logstart(nodeid: str) -> None:
    _note("began", nodeid)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.failed:
        _note("failed", report.nodeid)
    elif report.when == "teardown":
        _note("ended", report.nodeid)
