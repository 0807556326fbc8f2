"""Prints each failure of a parallel run at once. pytest waits for the end, which a run may never reach."""

import pytest


class EarlyFailures:
    def __init__(self, terminal):
        self._terminal = terminal

    @pytest.hookimpl(trylast=True)
    def pytest_runtest_logreport(self, report):
        if report.failed:
            crash = getattr(report.longrepr, "reprcrash", None)
            self._terminal.write(f"\n{report.nodeid} FAILED\n{crash or report.longrepr}\n", flush=True)


def pytest_sessionstart(session):
    plugins = session.config.pluginmanager
    terminal = plugins.get_plugin("terminalreporter")
    if terminal is not None and plugins.has_plugin("dsession"):
        plugins.register(EarlyFailures(terminal))
