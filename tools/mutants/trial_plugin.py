"""A pytest plugin that runs the listed tests in their order, and notes when each begins and passes."""

from __future__ import annotations

import json
import os
import socket
import sys
from pathlib import Path
from typing import Any

import pytest

_LIST = Path(os.environ["HOLDFAST_TRIAL"])
_TIMEOUTS_S: dict[str, float] = json.loads(_LIST.read_text())
_LOOPBACK = (None, "localhost", "127.0.0.1", b"127.0.0.1", "::1")


def _stay_on_loopback(event: str, arguments: tuple[Any, ...]) -> None:
    """Refuse other hosts. A mutant may ignore a test's endpoint, and fall back to that of a cloud service."""
    if event == "socket.getaddrinfo" and arguments[0] not in _LOOPBACK:
        raise socket.gaierror(socket.EAI_NONAME, "Name or service not known")
    if event == "socket.connect" and isinstance(arguments[1], tuple) and arguments[1][0] not in _LOOPBACK:
        raise ConnectionRefusedError(f"a mutant may not connect to {arguments[1][0]}")


sys.addaudithook(_stay_on_loopback)


def _note(what: str, test: str) -> None:
    with _LIST.with_suffix(".notes").open("a") as file:
        file.write(json.dumps([what, test]) + "\n")


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items: list[pytest.Item]) -> None:
    found = {item.nodeid: item for item in items}
    items[:] = [found[test] for test in _TIMEOUTS_S if test in found]
    for item in items:
        item.add_marker(pytest.mark.timeout(_TIMEOUTS_S[item.nodeid], func_only=True), append=False)


def pytest_runtest_logstart(nodeid: str) -> None:
    _note("began", nodeid)


def pytest_runtest_logreport(report: pytest.TestReport) -> None:
    if report.failed:
        _note("failed", report.nodeid)
    elif report.when == "teardown":
        _note("ended", report.nodeid)
