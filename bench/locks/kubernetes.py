"""Compare leader election on Kubernetes between holdfast and client-go: how long does it take to replace a leader?

Each library runs one leader and two standby processes, with leases of 15 s. Run
``python -m bench.locks.kubernetes [--kills N]``. `python -m bench locks` includes this benchmark too.
"""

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

from ..common import serving
from ..common.tables import table
from .report import spread

GO = Path(__file__).with_name("go")
ROOT = Path(__file__).parents[2]
BUILT = ROOT / "build" / "bench-go" / "election"
CANDIDATES, TTL_S = 3, 15
LEAVES, KILLED = "leaves", "is killed"

type Elections = dict[tuple[str, str], list[float]]
"""The measured seconds without a leader. Each key is a library's name and what happened to the old
leader: "leaves" or "is killed".
"""


class Candidate:
    """A subprocess that runs for leader in an election. It prints a line once it is elected, and stays the
    leader until it is stopped.
    """

    def __init__(self, command: list[str], led: queue.SimpleQueue[tuple[float, Candidate]]) -> None:
        self.process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, cwd=ROOT)
        threading.Thread(target=self._read, args=(led,), daemon=True).start()

    def _read(self, led: queue.SimpleQueue[tuple[float, Candidate]]) -> None:
        assert self.process.stdout is not None
        for _ in self.process.stdout:
            led.put((time.monotonic(), self))


def elections(command: Callable[[int], list[str]], by: signal.Signals, times: int) -> list[float]:
    """Stop the current leader ``times`` times by sending it the signal ``by``. Return how many seconds it
    took to elect each successor.

    ``command(number)`` returns the command line that starts a candidate process.
    """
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
    """Run this process as an election candidate that uses holdfast. Print "leads" once it is elected, and stay the
    leader until a signal arrives.
    """
    with holdfast.connect(url) as client:
        signal.signal(signal.SIGTERM, lambda *_: sys.exit())
        with client.lock("election", ttl_s=TTL_S):
            print("leads", flush=True)
            signal.pause()


def ours(server: KubernetesServer) -> Callable[[int], list[str]]:
    """Create a new Kubernetes namespace for an election that uses holdfast. Return a function that gives the command
    line for starting a candidate process there.
    """
    command = [sys.executable, "-m", "bench.locks.kubernetes", "--candidate", server.new_url()]
    return lambda _: command


def client_go(server: KubernetesServer) -> Callable[[int], list[str]]:
    """Compile the Go program that runs for leader with client-go, and create a new Kubernetes
    namespace for its election.

    Return a function that takes a candidate's number, and gives the command line for starting that candidate.
    """
    subprocess.run(["go", "build", "-o", BUILT, "."], cwd=GO, check=True)
    namespace = server.new_namespace()
    file = server.kubeconfig(namespace)
    return lambda number: [str(BUILT), str(file), namespace, f"c{number}"]


def measure(kills: int) -> Elections:
    """Measure how many seconds holdfast and client-go take to replace a leader.

    For each library, the leader is stopped ``kills`` times with SIGTERM and ``kills`` times with SIGKILL. client-go is
    skipped if Go is not installed.
    """
    libraries = {"holdfast": ours, **({"client-go": client_go} if shutil.which("go") else {})}
    found: Elections = {}
    with serving(KubernetesServer) as server, ThreadPoolExecutor() as threads:
        for how, by in ((LEAVES, signal.SIGTERM), (KILLED, signal.SIGKILL)):
            commands = {name: command(server) for name, command in libraries.items()}
            # Measure holdfast and client-go in parallel. Both mostly wait, so they hardly disturb each other.
            running = {name: threads.submit(elections, command, by, kills) for name, command in commands.items()}
            found |= {(name, how): one.result() for name, one in running.items()}
    return found


def takeovers(found: Elections) -> str:
    """Return the table of the times until the next candidate leads."""
    ways = (LEAVES, KILLED)
    rows = [
        [name, *(spread([1e3 * one for one in found[name, how]]) for how in ways)]
        for name in dict.fromkeys(name for name, _ in found)
    ]
    return table(["", *(f"ms after the leader {how}" for how in ways)], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--kills", type=int, default=5)
    parser.add_argument("--candidate", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.candidate:
        candidate(options.candidate)
    else:
        print(takeovers(measure(options.kills)))


if __name__ == "__main__":
    main()
