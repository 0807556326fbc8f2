"""One item of `holdfast each` costs one request, one process, and about as many calls as `record.toml` says."""

import os
import subprocess
import sys
from collections import Counter

import pytest

from holdfast._commands.jobs.printing import OutputPrinter
from holdfast._commands.jobs.worker import ItemRunner
from holdfast._runtime.threads import ThreadRuntime
from tests.costs.test_counts import TRIES, Meter, assert_recorded
from tests.support.job_members import Fleet, lines


@pytest.mark.skipif(sys.platform != "linux", reason="the record is that of Linux")
def test_an_item_costs_what_is_recorded(tmp_path, monkeypatch, capfd):
    counts = Counter()

    def count_calls_of(owner, name, kind):
        original = getattr(owner, name)

        def counted(*args, **options):
            counts[kind] += 1
            return original(*args, **options)

        monkeypatch.setattr(owner, name, counted)

    count_calls_of(ThreadRuntime, "call", "requests")
    count_calls_of(subprocess, "Popen", "processes")
    count_calls_of(os, "open", "opened")  # a temporary file would count, as /dev/null does
    meter = Meter(calls=True, **{kind: lambda kind=kind: counts[kind] for kind in ("requests", "processes", "opened")})
    run = ItemRunner._run

    def metered_run(runner, task):
        with meter.one_try():
            run(runner, task)

    monkeypatch.setattr(ItemRunner, "_run", metered_run)
    fleet = Fleet(tmp_path)
    try:
        fleet.member(lines(TRIES), ("echo", "{}"), workers=1, partitions=1, printer=OutputPrinter()).run()
    finally:
        fleet.close()
    assert len(capfd.readouterr().out.splitlines()) == TRIES
    assert_recorded("each", "an item that prints a line", meter.least)
