"""The main program of a worker process in a fault-injection test: ``python -m holdfast.lab.storm.process``.

It reads its options from stdin, as one line of JSON. It then starts its workloads, which use locks in a loop, and
prints ``ready``. After that it accepts these commands on stdin:

* ``step SECONDS`` sets the process's wall clock that many seconds ahead of the real time, or behind it if negative.
* ``report`` makes it record what it believes about its claims, from then on.
* ``finish`` stops each workload after its current iteration. The process then prints ``finished``.

The process exits when its stdin is closed or its parent dies.
"""

# ruff: noqa: E402
from .stepping import install

# Install the test's adjustable clock before importing any other module, because those modules bind the
# clock functions at import time.
step_clock = install()

import ctypes
import json
import logging
import os
import signal
import sys
import threading
import warnings
from collections.abc import Sequence
from typing import Any

from .member import StormMember
from .workloads import WORKLOADS, Workload

PR_SET_PDEATHSIG = 1


def run(member: StormMember, workloads: Sequence[Workload]) -> None:
    """Run a worker process of a fault-injection test. Start a thread for each of the ``workloads``, then execute the
    control commands that arrive on stdin.
    """
    threads = {
        workload: threading.Thread(target=_repeat, args=(member, workload), daemon=True) for workload in workloads
    }
    for thread in threads.values():
        thread.start()
    print("ready", flush=True)
    for line in sys.stdin:
        command, _, value = line.strip().partition(" ")
        if command == "step":
            step_clock(float(value))
        elif command == "report":
            member.reporter.reports = True
        else:
            member.finishing.set()
            for workload, thread in threads.items():
                if not workload.waits_long:
                    thread.join()
            member.disconnect()
            for thread in threads.values():
                thread.join()
            print("finished", flush=True)
    os._exit(0)


def _repeat(member: StormMember, workload: Workload) -> None:
    """Run iterations of ``workload`` in a loop until this test process is told to finish, and then clean it up."""
    while not member.finishing.is_set():
        with workload.noted():
            workload.turn()
        member.finishing.wait(0.001)
    workload.end()


def die_with_parent() -> None:
    """Let Linux kill this process when the parent process ends."""
    # On other systems, this process ends when its stdin is closed.
    if sys.platform == "linux":
        ctypes.CDLL(None).prctl(PR_SET_PDEATHSIG, signal.SIGKILL)


def set_up_worker(options: dict[str, Any]) -> tuple[StormMember, list[Workload]]:
    """Set up one worker process of a fault-injection test from its ``options``. Return an object that represents the
    worker, and the activities that it will repeat, such as incrementing a counter.
    """
    if options.get("rival"):
        from ..rivals.member import RivalCounter, RivalMember

        rival = RivalMember(options)
        return rival, [RivalCounter(rival)]
    member = StormMember(options)
    return member, [WORKLOADS[name](member) for name in options["workloads"]]


def main() -> None:
    """Run a test process that uses locks while faults are injected."""
    die_with_parent()
    # Ignore Ctrl-C. The parent process handles it, and then kills this process.
    signal.signal(signal.SIGINT, signal.SIG_IGN)
    logging.basicConfig(level=logging.CRITICAL)
    warnings.simplefilter("ignore")
    run(*set_up_worker(json.loads(sys.stdin.readline())))


if __name__ == "__main__":
    main()
