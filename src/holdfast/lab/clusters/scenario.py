"""Runs scenarios, and writes their results."""

import contextlib
import dataclasses
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import tempfile
import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from ..._util.clock import now
from ...errors import HoldfastError, Unsupported
from ...sync.client import connect
from .. import history
from . import aims, clients, visitors
from .asking import DEFAULT_TTL_S, PACE_S, Setup
from .catalog import CLUSTERS
from .clients import CELLS, CLIENTS, SIDES
from .deployment import CLIENT_TIMEOUT_S, SETTLE_S, Ground, StormCluster, Stuck, Write
from .events import EVENTS, ClusterEvent, Stage
from .findings import ClusterFindings, longest_pause_s
from .network import Switchboard

RESULT = "result.json"


class _Probe:
    """Repeats writes, each in a thread of its own, and keeps the times at which one was confirmed."""

    def __init__(self, stack: contextlib.ExitStack) -> None:
        self.successes: list[float] = []
        self._is_over = threading.Event()
        self._threads: list[threading.Thread] = []
        stack.callback(self._stop)

    def add(self, write: Write, counts: Callable[[], bool] = lambda: True) -> None:
        def run() -> None:
            while not self._is_over.wait(PACE_S):
                with contextlib.suppress(Exception):
                    write()
                    if counts():
                        self.successes.append(now())

        self._threads.append(threading.Thread(target=run, name="probe", daemon=True))
        self._threads[-1].start()

    def _stop(self) -> None:
        self._is_over.set()
        for thread in self._threads:
            thread.join(4 * CLIENT_TIMEOUT_S)


class _Clients:
    """The processes of `clients`, the near one first, and those of `visitors`."""

    def __init__(self, stack: contextlib.ExitStack, ground: Ground, setup: Setup) -> None:
        self._ground = ground
        self._raw = Path(setup.folder)
        self.processes: list[subprocess.Popen[bytes]] = []
        modules = dict.fromkeys(SIDES, clients.__name__) | dict.fromkeys(visitors.KINDS, visitors.__name__)
        for name, module in modules.items():
            command = [sys.executable, "-m", module, name]
            errors = stack.enter_context((self._raw / f"{name}.log").open("wb"))
            pipe = subprocess.PIPE
            process = subprocess.Popen(command, bufsize=0, stdin=pipe, stdout=pipe, stderr=errors, process_group=0)
            self.processes.append(stack.enter_context(process))
            stack.callback(os.killpg, process.pid, signal.SIGKILL)  # with its forked children
        self._tell(json.dumps(setup))

    def _tell(self, line: str) -> None:
        for process in self.processes:
            assert process.stdin is not None
            with contextlib.suppress(BrokenPipeError):
                process.stdin.write(f"{line}\n".encode())

    def step(self, name: str) -> None:
        """Have all processes take their next step, which is called ``name``, and wait for them."""
        self._tell(name)
        until = now() + SETTLE_S + 3 * self._ground.ttl_s
        for process in self.processes:
            assert process.stdout is not None
            while not (is_ready := select.select([process.stdout], [], [], 0.1)[0]) and now() < until:
                self._ground.check()
            if not is_ready or process.stdout.readline().decode().strip() != name:
                raise Stuck(f"the clients never reported '{name}': see {self._raw}")


def run_scenario(
    cluster: str, event: str, folder: Path, ttl_s: float = DEFAULT_TTL_S, check: Callable[[], None] = lambda: None
) -> ClusterFindings:
    """Put a new deployment through an event. The new ``folder`` gets the result, the history and all logs.

    ``check`` is called often, and may raise an exception to end the scenario. Raises `Unsupported` if a program or a
    library is missing, or if this is not Linux.
    """
    if sys.platform != "linux":
        raise Unsupported("a storm on a cluster needs Linux, since it asks the kernel which process owns a connection")
    found = ClusterFindings(cluster, event, ttl_s)
    kind = EVENTS[event]
    raw = folder / "raw"
    raw.mkdir(parents=True)
    with contextlib.ExitStack() as stack:
        data = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-storm-")))
        stack.callback(_keep_logs, data, raw)
        network = stack.enter_context(contextlib.closing(Switchboard(kind.cuts)))
        try:
            ground = Ground(
                data, network, stack, ttl_s=ttl_s, has_login=kind.has_login, check=check, needs_sync=kind.needs_sync
            )
            servers = CLUSTERS[cluster].build(ground)
        except ImportError as missing:
            raise Unsupported(f"a storm on {CLUSTERS[cluster].title} needs the package {missing.name}") from missing
        try:
            servers.start()
            found.version = servers.version()
            _play(servers, kind, found, folder)
        except Stuck as stuck:
            found.problems.append(str(stuck))
    (folder / RESULT).write_text(json.dumps(dataclasses.asdict(found), indent=1) + "\n")
    return found


def _keep_logs(data: Path, raw: Path) -> None:
    for log in data.glob("*/log"):
        shutil.copy(log, raw / f"server-{log.parent.name}.log")


def _play(servers: StormCluster[Any], kind: ClusterEvent, found: ClusterFindings, folder: Path) -> None:
    ground = servers.ground
    urls = [servers.url(offset) for offset in range(CLIENTS)]
    if kind.has_recovery:
        urls = [f"{url}{'&' if '?' in url else '?'}recovery_s={ground.ttl_s:g}" for url in urls]
    # `recovery_s` promises that no lease is longer.
    long_ttl_s = ground.ttl_s if kind.has_recovery else servers.long_ttl_s
    setup = Setup(urls, ground.ttl_s, long_ttl_s, str(folder / "raw"))
    write = history.Writer(folder / "raw", "storm")
    ground.stack.callback(write.close)
    write("start", version=history.VERSION, workload=f"{found.cluster}-{found.event}")
    with contextlib.ExitStack() as stack:
        direct = _Probe(stack)
        client = _Probe(stack)
        sides = _Clients(stack, ground, setup)
        sides.step("working")
        # The backup has claims that will have been released, and lacks those that will be held.
        restore = servers.back_up() if kind.needs_backup else None
        for member in servers.members:
            direct.add(servers.direct_write(member), lambda member=member: member not in servers.absent)  # type: ignore[misc]
        client.add(servers.client_write())
        sides.step("leading")
        sides.step("contending")
        servers.wait("the first writes", lambda: direct.successes and client.successes)
        servers.sleep(1.0)

        began = write("fault", kind=found.event)["at"]
        try:
            kind.act(Stage(servers, sides.processes[0].pid, restore))
        except Stuck as stuck:
            found.problems.append(str(stuck))
        healed = write("healed", kind=found.event)["at"]
        with contextlib.suppress(Stuck):
            servers.wait("a write", lambda: direct.successes[-1] > healed, ground.ttl_s)
        # Each lease from before the event has to be renewed or to run out, and each wait for lost leases to be over.
        servers.sleep(max(ground.ttl_s + 1, aims.longest_wait_s(found.event, ground.ttl_s)))
        ended = now()
        sides.step("recovered")
        with contextlib.suppress(Stuck):
            servers.wait("more writes", lambda: min(direct.successes[-1], client.successes[-1]) > ended, ground.ttl_s)
        over = now()
        sides.step("over")
    found.away_s = longest_pause_s(direct.successes, began, ended)
    found.client_pause_s = longest_pause_s(client.successes, began, ended)

    for member in servers.absent:
        member.kill()
    servers.retire_former_primaries()
    try:
        with connect(urls[0], namespace="", patience_s=30) as reader:
            for name in CELLS:
                write("final", key=name, of="set", value=list(reader.cell(name).read().entries))
    except HoldfastError as error:
        found.problems.append(f"the cells could not be read at the end: {error}")
    events = history.read(folder / "raw").events
    history.write(folder / "history.jsonl", events)
    found.measure(events, began, ended, was_cut=kind.cuts)
    found.measure_waits(events, direct.successes, (began, over))


def read_result(path: Path) -> ClusterFindings:
    """Read the file that `run_scenario` wrote."""
    return ClusterFindings(**json.loads(path.read_text()))


def seconds(pause_s: float | None) -> str:
    return "no end" if pause_s is None else f"{pause_s:.1f} s"


def run_scenarios(
    chosen: Sequence[tuple[str, str]],
    folder: Path,
    ttl_s: float | None,
    check: Callable[[], None],
    show: Callable[[str], None],
) -> bool:
    """Run scenarios one after the other, each into a subfolder, and show each result. Return whether all passed."""
    is_good = True
    for cluster, event in chosen:
        found = run_scenario(cluster, event, folder / f"{cluster}-{event}", ttl_s or DEFAULT_TTL_S, check)
        show(
            f"{CLUSTERS[cluster].title} {found.version}, {EVENTS[event].title}: {found.second_holders} second holders, "
            f"{found.lost_writes} of {found.writes} writes lost, {found.deposed} of {found.leaders} leaders deposed\n"
            f"  cluster away: {seconds(found.away_s)}; longest pause: holdfast {seconds(found.pause_s)}, "
            f"{CLUSTERS[cluster].client} {seconds(found.client_pause_s)}\n"
            f"  longest wait of a command, a forked child or a long lease: {seconds(found.longest_wait_s)}; "
            f"held back while the cluster was there: {seconds(found.held_back_s)}\n"
            f"  {len(found.late_refusals)} of {found.late_tries} late tries refused"
            + "".join(f"; {refusal}" for refusal in found.late_refusals)
        )
        if aims.needs_delay(found) is not None:
            show(f"  free locks were refused for {seconds(found.delay_s)}")
        if found.stall_s:
            show(f"  the machine is too busy for exact figures: it held clients up for {seconds(found.stall_s)}")
        for aim in aims.shortfalls(found):
            if excuse := aims.excuse_for(found, aim):
                show(f"  expected: {aim}. {excuse.reason}")
        for failure in aims.failures(found):
            show(f"  FAILED: {failure}")
            is_good = False
    show(f"written to {folder}")
    return is_good
