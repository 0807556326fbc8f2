"""The supervisor starts a command cleanly, and stops it while its lease still lasts."""

import os
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import holdfast
from holdfast._commands.processes.child import Child, Limits
from holdfast._commands.processes.signals import forking, handling
from holdfast._commands.processes.supervisor import Supervisor
from holdfast.lab.servers import eventually

pytestmark = pytest.mark.skipif(os.name == "nt", reason="it needs POSIX signals")


def lease_of(ttl_s: float) -> Any:
    """A lease whose time stands still."""
    claim_state = SimpleNamespace(claim=SimpleNamespace(ttl_s=ttl_s))
    return SimpleNamespace(remaining_s=ttl_s, state="HELD", _claim_state=claim_state)


@pytest.fixture(params=["with /proc", "as on macOS"])
def supervisor(request: pytest.FixtureRequest) -> Iterator[Supervisor]:
    supervisor = Supervisor()
    supervisor._has_table &= request.param == "with /proc"
    yield supervisor
    for child in list(supervisor._children):
        supervisor.stop(child, 0)
        supervisor.wait(child, 0)


def test_sigterm_comes_when_a_third_of_the_lease_is_left_and_sigkill_before_its_end(
    supervisor: Supervisor, tmp_path: Path
) -> None:
    lease = lease_of(900)
    deaf = f"cd {tmp_path}; trap ': > heard' TERM; : > ready; while :; do sleep 0.02; done"
    child = supervisor.start(["sh", "-c", deaf], os.environ, Limits(lease, 600), ())
    eventually((tmp_path / "ready").exists)
    lease.remaining_s = 299
    eventually((tmp_path / "heard").exists)
    assert (child.is_cut_off, child.has_ended()) == (True, False)
    lease.remaining_s = 0.4
    assert supervisor.wait(child, 600) == -signal.SIGKILL


@pytest.mark.parametrize(("grace_s", "left_s"), [(10, 6.5), (1, 2.5)])
def test_a_lease_that_has_missed_a_renewal_stops_nothing_yet(grace_s: float, left_s: float) -> None:
    lease = lease_of(15)
    lease.remaining_s = left_s
    assert Child("mark", Limits(lease, grace_s), shares_group=False).follow_lease() == pytest.approx(0.5)


def test_a_command_on_a_revoked_partition_that_ends_by_itself_is_not_stopped(supervisor: Supervisor) -> None:
    batch_has_ended = threading.Event()
    leases: list[Any] = []
    with holdfast.connect("memory://") as hf:
        partitions = hf.partitions("commands", 1, ttl_s=900)
        with partitions.join(b"", lambda _, lease: leases.append(lease), lambda _: batch_has_ended.wait(60)):
            eventually(lambda: leases)
            leases[0].decline()
            assert leases[0].wait_lost(60)
            child = supervisor.start(["true"], os.environ, Limits(leases[0], 1), ())
            code = supervisor.wait(child, 1)
            batch_has_ended.set()
    assert (code, child.gone) == (0, None)


def test_a_zombie_that_nobody_collects_holds_up_no_stop(supervisor: Supervisor) -> None:
    child = supervisor.start(["sleep", "600"], os.environ, None, ())
    with subprocess.Popen(["sleep", "600"], process_group=child.pid):
        supervisor.stop(child, 0)
        child.process.wait()
        eventually(lambda: child.gone is not None and child.gone.is_set())


CONTINUED_AT_THE_LAST_MOMENT = """
import holdfast, os, signal
from holdfast._commands.processes.supervisor import SUPERVISOR

def continued_first(signum, raise_signal=signal.raise_signal):
    os.kill(os.getpid(), signal.SIGCONT)
    raise_signal(signum)

signal.raise_signal = continued_first
signal.signal(signal.SIGTSTP, signal.SIG_DFL)
with SUPERVISOR.in_charge(holdfast.connect("memory://"), is_single=True):
    os.kill(os.getpid(), signal.SIGTSTP)
"""


def test_fg_is_not_missed_just_before_holdfast_suspends_itself() -> None:
    with subprocess.Popen([sys.executable, "-c", CONTINUED_AT_THE_LAST_MOMENT], process_group=0) as process:
        status = os.waitpid(process.pid, os.WUNTRACED)[1]
        process.kill()
    assert status == 0


def test_a_child_runs_no_handler_of_its_parent_before_its_command() -> None:
    with handling([signal.SIGUSR1], lambda signum, frame: None), forking() as drop_handlers:

        def signalled() -> None:
            os.kill(os.getpid(), signal.SIGUSR1)
            drop_handlers()

        assert subprocess.run(["true"], preexec_fn=signalled, check=False).returncode == -signal.SIGUSR1
