"""A pytest plugin that prints the processor time of each group or folder of tests, so that growth is seen.

A test is charged with its own process and with the processes that ended and were waited for while it ran. Orphans are
not counted. ``--junitxml`` has each test's figure as the property ``processor_s``.
"""

import os
import time
from collections import Counter
from collections.abc import Generator
from pathlib import PurePosixPath

import pytest

from tests.support import groups

STARTING = "(imports and collection)"
SHARED = "(servers that tests share)"


def pytest_addoption(parser: pytest.Parser) -> None:
    text = "print the processor time of each folder, and of the N costliest tests"
    parser.addoption("--processor-time", type=int, metavar="N", help=text)


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("processor_time") is not None:
        config.pluginmanager.register(Meter())


def _used_s() -> float:
    times = os.times()
    return time.process_time() + times.children_user + times.children_system


class Meter:
    """Measures in the process that runs the tests, and adds up in the one that reports. Reports carry the figures."""

    def __init__(self) -> None:
        self._charged_s = 0.0
        self._unreported: Counter[str] = Counter()
        self._spent: Counter[str] = Counter()

    def _charge(self, to: str) -> None:
        before_s, self._charged_s = self._charged_s, _used_s()
        self._unreported[to] += self._charged_s - before_s

    def pytest_collection_finish(self) -> None:
        self._charge(STARTING)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, fixturedef: pytest.FixtureDef[object]) -> Generator[None, object, object]:
        try:
            return (yield)
        finally:
            if fixturedef.argname == "stop_idle_servers":  # the time of a server becomes known when it ends
                self._charge(SHARED)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_teardown(self, item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
        if nextitem is None:  # the last teardown stops the shared servers
            self._charge(item.nodeid)
        try:
            return (yield)
        finally:
            self._charge(SHARED if nextitem is None else item.nodeid)

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
        report = yield
        if report.when == "teardown":
            report.user_properties.append(("processor_s", round(self._unreported[item.nodeid], 4)))
            vars(report)["spent"], self._unreported = dict(self._unreported), Counter()
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        self._spent.update(getattr(report, "spent", {}))

    def pytest_terminal_summary(self, terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
        terminalreporter.section(f"{self._spent.total():.0f} s of processor time")
        if groups.chosen(config) == "only":
            for group, spent_s in groups.shares(self._spent):
                is_over = spent_s > group.share_s
                advice = ": OUTGREW ITS SHARE; make it cheaper, or sample it in tests/support/groups.py" * is_over
                terminalreporter.line(f"{spent_s:7.1f} s of {group.share_s:2} s  {group.name}{advice}", yellow=is_over)
        else:
            for name, spent_s in self._by_folder().most_common():
                terminalreporter.line(f"{spent_s:7.1f} s  {name}")
        tests = Counter({name: spent_s for name, spent_s in self._spent.items() if "::" in name})
        for name, spent_s in tests.most_common(config.getoption("processor_time")):
            terminalreporter.line(f"{spent_s:7.1f} s  {name}")

    def _by_folder(self) -> Counter[str]:
        folders: Counter[str] = Counter()
        for name, spent_s in self._spent.items():
            path, is_test, _ = name.partition("::")
            folders[str(PurePosixPath(path).parent) if is_test else name] += spent_s
        return folders
