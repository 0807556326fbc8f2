"""python -m bench.kubernetes [--kills N]: how long a Kubernetes cluster has no leader, beside client-go's election.

Both have leases of 15 s, and two candidates that stand by. `make bench` measures this, too.
"""

from __future__ import annotations

import argparse
import queue
import shutil
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import holdfast
from holdfast.lab.servers.kubernetes import KubernetesServer

from .common import serving
from .placement_timing import table
from .report import spread

GO = Path(__file__).with_name("go")
ROOT = Path(__file__).parents[1]
BUILT = ROOT / "build" / "bench-go" / "election"
CANDIDATES, TTL_S = 3, 15
LEAVES, KILLED = "leaves", "is killed"

Elections = dict[tuple[str, str], list[float]]
"""The seconds without a leader, by the library and by how the last leader ended."""


class Candidate:
    """A process that prints a line when it leads, and goes on until it is ended."""

    def __init__(self, command: list[str], led: queue.SimpleQueue[tuple[float, Candidate]]) -> None:
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, cwd=ROOT)
        threading.Thread(target=self._read, args=(led,), daemon=True).start()

    def _read(self, led: queue.SimpleQueue[tuple[float, Candidate]]) -> None:
        assert self.process.stdout is not None
        for _ in self.process.stdout:
            led.put((time.monotonic(), self))


def elections(command: Callable[[int], list[str]], by: signal.Signals, times: int) -> list[float]:
    """End the leader by a signal, several times. Return how many seconds it took each time until another one led."""
    led: queue.SimpleQueue[tuple[float, Candidate]] = queue.SimpleQueue()
    all_ = [Candidate(command(number), led) for number in range(CANDIDATES)]
    found = []
    try:
        _, leader = led.get(timeout=120)
        for number in range(times):
            time.sleep(4 + 5 * number / times)  # so that the leader dies at different times after a renewal
            ended = time.monotonic()
            leader.process.send_signal(by)
            at, leader = led.get(timeout=120)
            found.append(at - ended)
            all_.append(Candidate(command(CANDIDATES + number), led))
    finally:
        for one in all_:
            one.process.kill()
            one.process.wait()
    return found


def candidate(url: str) -> None:
    """Stand for election by holdfast in this process."""
    with holdfast.connect(url) as client:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        with client.lock("election", ttl_s=TTL_S):
            print("leads", flush=True)
            signal.pause()


def ours(server: KubernetesServer) -> Callable[[int], list[str]]:
    """Return the command line of holdfast's candidates in a new namespace."""
    command = [sys.executable, "-m", "bench.kubernetes", "--candidate", server.new_url()]
    return lambda _: command


def client_go(server: KubernetesServer) -> Callable[[int], list[str]]:
    """Build the candidate of client-go, and return its command line for a new namespace."""
    subprocess.run(["go", "build", "-o", BUILT, "."], cwd=GO, check=True)
    namespace = server.new_namespace()
    file = server.kubeconfig(namespace)
    return lambda number: [str(BUILT), str(file), namespace, f"c{number}"]


def measure(kills: int) -> Elections:
    """End the leaders of both libraries ``kills`` times in each way. client-go is left out if there is no Go."""
    libraries = {"holdfast": ours, **({"client-go": client_go} if shutil.which("go") else {})}
    found: Elections = {}
    with serving(KubernetesServer) as server, ThreadPoolExecutor() as threads:
        for how, by in ((LEAVES, signal.SIGTERM), (KILLED, signal.SIGKILL)):
            commands = {name: command(server) for name, command in libraries.items()}
            # The libraries run at the same time, since nearly all that they do is wait.
            running = {name: threads.submit(elections, command, by, kills) for name, command in commands.items()}
            found |= {(name, how): one.result() for name, one in running.items()}
    return found


def section(found: Elections) -> str:
    """Return the part of the results page about elections."""
    ways = (LEAVES, KILLED)
    rows = [
        [name, *(spread([1e3 * one for one in found[name, how]]) for how in ways)]
        for name in dict.fromkeys(name for name, _ in found)
    ]
    note = f"The time until the next of {CANDIDATES} candidates leads, with leases of {TTL_S} s.\n"
    return "\n".join(
        ["## Elections on Kubernetes\n", note, table(["", *(f"ms after a leader {how}" for how in ways)], rows)]
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kills", type=int, default=5)
    parser.add_argument("--candidate", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.candidate:
        candidate(options.candidate)
    else:
        print(section(measure(options.kills)))


if __name__ == "__main__":
    main()
