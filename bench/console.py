"""Measure the load that the console causes on an engine, and the time until its page is shown.

``python -m bench.console [SECONDS]`` fills a Redis server with 10,000 locks, some of them with waiters, and 1,000
partitions, and opens the page in Chromium. Nothing else uses the server, and the leases are long, so all its work is
for the console.
"""

from __future__ import annotations

import contextlib
import os
import re
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path

import holdfast
from holdfast._runtime.threads import drive
from holdfast.core.partitions.membership import partition_turnstile
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Claim, Turnstile
from tools.browser import Browser

LOCKS, PARTITIONS, MEMBERS = 10_000, 1_000, 10
LEASE_S = 7200.0
LOADS = 9
ROWS = "document.querySelectorAll('#list tbody tr:not([aria-hidden])').length > 10"


def fill(url: str) -> None:
    """Fill the server at ``url`` with test data for the web console to show.

    The data are held locks, some with a waiter, and a group of workers that own partitions.
    """
    with holdfast.connect(url, patience_s=60) as client:
        session = client.session
        entered = []
        for number in range(LOCKS):
            turnstile = Turnstile("lock", f"invoice:{number:05}", 1)
            for place in range(2 if number % 20 == 0 else 1):
                claim = Claim(f"{number}-{place}", 1, LEASE_S, "", f"web-{(number + place) % MEMBERS}")
                entered.append(session.engine.enter(turnstile, claim, False))
        members = Turnstile("partitions", "orders", PARTITIONS, announces=True)
        for member in range(MEMBERS):
            claim = Claim(f"m{member}", 0, LEASE_S, "", f"web-{member}")
            entered.append(session.engine.enter(members, claim, False))
        for number in range(PARTITIONS):
            claim = Claim(f"p{number}", 1, LEASE_S, "", f"web-{number % MEMBERS}", b"m%d" % (number % MEMBERS))
            entered.append(session.engine.enter(partition_turnstile("orders", number), claim, False))
        drive(session.call_many(entered))


def worked_s(server: RedisServer) -> float:
    """Return the CPU time that a server has used, in seconds."""
    info = server.command("INFO", "cpu").decode()
    return sum(float(one) for one in re.findall(r"used_cpu_(?:sys|user):([\d.]+)", info))


def cpu_s(*roots: int) -> float:
    """Return the total CPU seconds used by the processes with the ids ``roots`` and by all their descendants."""
    children: dict[int, list[int]] = {}
    used: dict[int, float] = {}
    for stat in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):
            fields = stat.read_text().rpartition(")")[2].split()
            children.setdefault(int(fields[1]), []).append(int(stat.parent.name))
            used[int(stat.parent.name)] = sum(map(int, fields[11:15])) / os.sysconf("SC_CLK_TCK")
    total, left = 0.0, list(roots)
    while left:
        one = left.pop()
        total += used.get(one, 0.0)
        left += children.get(one, [])
    return total


def main(arguments: Sequence[str]) -> int:
    seconds = float(arguments[0]) if arguments else 120.0
    with tempfile.TemporaryDirectory() as folder, RedisServer(Path(folder)) as server:
        fill(server.url)
        idle = worked_s(server)
        time.sleep(10)
        idle = (worked_s(server) - idle) / 10
        command = [sys.executable, "-m", "holdfast", "console", "--engine", server.url, "--listen", ":0"]
        console = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        assert console.stdout is not None
        url = console.stdout.readline().strip()
        try:
            with Browser() as browser:
                before, began = worked_s(server), time.monotonic()
                browser.go(url)
                browser.until(ROWS)
                print(f"the first page, with nothing looked at before: rows after {time.monotonic() - began:.2f} s")
                browser.until("!document.querySelector('#figures').textContent.includes('not looked at yet')", 300)
                print(f"all looked at after {time.monotonic() - began:.0f} s: {worked_s(server) - before:.2f} s of CPU")
                paints, rows, used = list[float](), list[float](), list[float]()
                for _ in range(LOADS):
                    browser.go("about:blank")
                    before = cpu_s(browser.process.pid, console.pid)
                    browser.go(url)
                    rows.append(browser.until(f"{ROWS} && performance.now()"))
                    paints.append(browser.run("performance.getEntriesByName('first-contentful-paint')[0].startTime"))
                    used.append(cpu_s(browser.process.pid, console.pid) - before)
                paint, listed, cpu = map(statistics.median, (paints, rows, used))
                print(f"later pages, median of {LOADS}: first paint {paint:.0f} ms, rows {listed:.0f} ms; ", end="")
                print(f"browser and console use {cpu:.2f} s of CPU")
                before, began = worked_s(server), time.monotonic()
                time.sleep(seconds)
                share = (worked_s(server) - before) / (time.monotonic() - began)
                print(f"then for {seconds:.0f} s: {share:.2%} of one core; without a console {idle:.2%}")
        finally:
            console.terminate()
            console.wait()
        print("load", *os.getloadavg())
    return 0


if __name__ == "__main__":
    raise SystemExit(main(sys.argv[1:]))
