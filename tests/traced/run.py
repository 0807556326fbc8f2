"""Run the contract and the tests of hosts under each monitoring tool, and the tests of this folder.

`make test-traced` starts this in the environment that has the tools.
"""

import argparse
import os
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

from tests.traced.agent import Agent
from tests.traced.monitors import MONITORS, environment, python_under

PYTEST = (
    *("-m", "pytest", "-q", "-rfEs", "-p", "no:cacheprovider", "-p", "tests.traced.plugin"),
    # That plugin reports test results to Datadog.
    *("-p", "no:ddtrace"),
    # The tools import some of pytest's plugins before pytest does.
    *("-W", "ignore::pytest.PytestAssertRewriteWarning"),
)

WHOLE = ("tests/contract", "tests/hosts", "-n", "3")

SHARE = (
    "tests/contract/test_turnstile_contract.py",
    "tests/contract/test_cell_contract.py",
    "tests/hosts/test_hosts.py::test_preforked_workers_take_turns",
    "tests/hosts/test_sigterm.py::test_a_server_that_exits_holds_nothing",
    *("-m", "not slow"),
    *("-k", "sqlite-blocking or redis-asyncio or postgres-blocking or (preforked and gunicorn) or uvicorn"),
)
"""What CI runs under each tool. Every process of a host takes seconds to load a tool, so there are few hosts."""

EVERY_HOST = "tests/hosts/test_hosts.py::test_jobs_take_turns_and_a_lock_lasts_as_long_as_its_process"
IMPOSSIBLE = {
    "ddtrace": (
        # These fork only while no other thread stirs, and ddtrace restarts its threads at every fork. The tests of
        # uWSGI have forks by C code too.
        "tests/hosts/test_forks_in_c.py",
        # With or without holdfast, ddtrace hangs at exit if the program has closed its descriptors.
        "tests/hosts/test_process_ends.py::test_descriptors_that_other_code_has_closed",
        # With or without holdfast, this server drops every request under ddtrace.
        "tests/hosts/test_sigterm.py::test_a_server_that_exits_holds_nothing[hypercorn]",
        # With or without holdfast, an import under ddtrace fails if the module calls gevent's `patch_all`.
        f"{EVERY_HOST}[gunicorn, gevent patched early]",
    ),
}
"""The tests whose situation cannot be brought about under a tool."""


def run_pytest(monitor: str | None, arguments: list[str], *, is_parallel: bool) -> bool:
    """Run pytest under a tool, or under none. Return whether it has passed."""
    with Agent(records=False) as agent:
        python = python_under(monitor) if monitor else [sys.executable]
        variables = environment(monitor or "", agent)
        output = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT} if is_parallel else {}
        title = f"== under {monitor}" if monitor else "== tests/traced"
        if not is_parallel:
            print(title, flush=True)
        ran = subprocess.run([*python, *PYTEST, *arguments], env=variables, text=True, check=False, **output)
    if is_parallel:
        print(f"{title}\n{ran.stdout}", flush=True)
    return ran.returncode == 0


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, epilog="Other arguments go to pytest.", allow_abbrev=False)
    parser.add_argument("--share", action="store_true", help="run only what CI runs")
    parser.add_argument("--under", choices=MONITORS, help="run only the contract and the hosts, under this tool")
    options, for_pytest = parser.parse_known_args()
    os.environ.setdefault("HOLDFAST_HIREDIS_FOLDER", sys.prefix.removesuffix("-traced") + "-hiredis")

    own = ["tests/traced", *(["-m", "not slow"] if options.share else [])]
    runs: dict[str | None, list[str]] = {monitor: list(SHARE if options.share else WHOLE) for monitor in MONITORS}
    runs = {options.under: runs[options.under]} if options.under else {**runs, None: own}

    def run(monitor: str | None) -> bool:
        left_out = [f"--deselect={test}" for test in IMPOSSIBLE.get(monitor or "", ())]
        return run_pytest(monitor, runs[monitor] + left_out + for_pytest, is_parallel=options.share)

    with ThreadPoolExecutor(len(runs)) as threads:
        passed = list((threads.map if options.share else map)(run, runs))
    return 0 if all(passed) else 1


if __name__ == "__main__":
    sys.exit(main())
