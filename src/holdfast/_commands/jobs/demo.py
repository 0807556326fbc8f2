"""A demonstration of a fault-tolerant batch job. Four workers hash the files of Python's standard library, while one
worker is killed and another is paused.

Afterwards, the stored results are compared with digests that the demo computes itself.

Each step waits for progress, such as a certain number of finished files, and never for a fixed time. So the demo
behaves the same on fast and slow machines.
"""

import contextlib
import hashlib
import json
import os
import secrets
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from ..._util.clock import monotonic
from ...errors import AcquireTimeout, HoldfastError, Unavailable, Unsupported
from ...sync import Client, connect
from .records import JobRecords
from .results import completions

PROGRAM = (sys.executable, "-m", "holdfast")
WORKERS = (1, 2, 3, 4)
KILLED = 2
PAUSED = 3

KILL_AT = 0.20
PAUSE_AT = 0.40
"""The fractions of the files that are done at the kill and at the pause."""

TTL_S = 2.0
BATCH = 16
FREE_BATCHES = 3
PATIENCE_S = 60.0
"""How long one step may take before the demo fails."""

# The workers' command. $0 is a folder, and $1 the worker's number N. The file slow.N there slows the worker down.
# gate.N blocks it after its first runs, so that it is killed or paused mid-work.
COMMAND = """
home=$0 me=$1 n=0; shift
echo >> "$home/runs.$me"
while [ -e "$home/slow.$me" ] && [ $n -lt 20 ]; do n=$((n + 1)); sleep 0.05; done
if [ $(wc -l < "$home/runs.$me") -gt %d ]; then
  while [ -e "$home/gate.$me" ]; do : > "$home/waiting.$me"; sleep 0.05; done
fi
exec "$@"
"""


class DemoFailed(HoldfastError):
    """Raised when a step of the demo fails or takes too long."""


@dataclass
class DemoReport:
    """The result of ``holdfast demo``."""

    events: list[tuple[float, int, str]] = field(default_factory=list[tuple[float, int, str]])
    """(seconds since the start, files hashed so far, what happened)"""
    files: int = 0
    recorded: int = 0
    workers: dict[int, dict[str, Any]] = field(default_factory=dict[int, dict[str, Any]])
    """The summary of each worker, by its number."""
    checks: list[tuple[str, str, bool]] = field(default_factory=list[tuple[str, str, bool]])
    """(what was expected, what was found, whether the check passed)"""
    seconds: float = 0.0

    @property
    def wrong(self) -> list[str]:
        """The checks that failed."""
        return [f"{what}: {found}" for what, found, is_true in self.checks if not is_true]


def run(engine: str | None, tell: Callable[[float, int, str], None], spoil: bool = False) -> DemoReport:
    """Run the demo on the URL ``engine``, or on a temporary SQLite file.

    ``tell(seconds, files_done, message)`` gets the progress. ``spoil`` corrupts one result, to show that the checks
    notice. Raises `DemoFailed`, `Unsupported` or `Unavailable`.
    """
    if not hasattr(signal, "SIGSTOP") or shutil.which("sh") is None:
        raise Unsupported("the demo needs a system with SIGSTOP, to pause a process, and with a shell called sh")
    with contextlib.ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-demo-")))
        url = engine or f"sqlite:///{folder}/demo.db"
        demo = _Demo(folder, url, tell)
        stack.callback(demo.clean_up)
        return demo.run(spoil)


def library_files() -> list[bytes]:
    """Return the paths of all files of Python's standard library, except compiled files."""
    found: list[bytes] = []
    for folder, folders, names in os.walk(os.fsencode(sysconfig.get_path("stdlib"))):
        folders[:] = [name for name in folders if name not in (b"site-packages", b"dist-packages", b"__pycache__")]
        found += [os.path.join(folder, name) for name in names]
    return sorted(path for path in found if os.path.isfile(path) and os.access(path, os.R_OK) and b"\n" not in path)


def digests(files: Sequence[bytes]) -> dict[str, str]:
    """Return the SHA-256 digest of each file by its path, computed in this process."""
    return {os.fsdecode(file): hashlib.sha256(Path(os.fsdecode(file)).read_bytes()).hexdigest() for file in files}


def audit(
    expected: dict[str, str], records: Sequence[dict[str, Any]], workers: dict[int, dict[str, Any]]
) -> list[tuple[str, str, bool]]:
    """Check the stored ``records`` against the ``expected`` digests and the summaries of the ``workers``."""
    seen = Counter(str(record["item"]) for record in records)
    once = sum(1 for file in expected if seen[file] == 1)
    equal = sum(1 for record in records if str(record["out"]).lstrip("\\")[:64] == expected.get(record["item"]))
    by_process = Counter(str(record["member"]).rpartition(":")[2] for record in records)
    counts_agree = all(
        worker["done"] == by_process[str(worker["pid"])] for worker in workers.values() if "done" in worker
    )
    refused = workers[PAUSED].get("refused", 0)
    ended = [number for number, worker in workers.items() if worker.get("status") == "finished" and worker["code"] == 0]
    survivors = [number for number in workers if number != KILLED]
    return [
        ("every file is recorded exactly once", f"{once} of {len(expected)}", once == len(expected) == len(records)),
        ("every digest is right", f"{equal} of {len(expected)}", equal == len(expected)),
        ("each worker counted what it recorded", "yes" if counts_agree else "no", counts_agree),
        (f"late results of worker {PAUSED} were refused", f"{refused} results", refused > 0),
        ("all other workers finished by themselves", f"{len(ended)} of {len(survivors)}", ended == survivors),
    ]


class _Demo:
    def __init__(self, folder: Path, url: str, tell: Callable[[float, int, str], None]) -> None:
        self.folder = folder
        self.url = url
        self.namespace = f"demo-{secrets.token_hex(4)}"
        self.client: Client = connect(url, namespace=self.namespace, scope="machine", patience_s=0.5)
        self.records = JobRecords(self.client, "demo", TTL_S)
        self.tell = tell
        self.report = DemoReport()
        self.workers: dict[int, subprocess.Popen[bytes]] = {}
        self.started = monotonic()

    def run(self, spoil: bool) -> DemoReport:
        self.client.ping()
        files = library_files()
        self.report.files = len(files)
        (self.folder / "files").write_bytes(b"".join(file + b"\n" for file in files))
        for number in WORKERS:
            (self.folder / f"{'gate' if number in (KILLED, PAUSED) else 'slow'}.{number}").touch()
            self.workers[number] = self._start(number)
        self._until("all four workers share the files", self._all_at_work)
        self.event(f"{len(WORKERS)} workers share {len(files)} files of {sysconfig.get_path('stdlib')}")
        for slow in self.folder.glob("slow.*"):
            slow.unlink()

        self._until(f"{KILL_AT:.0%} of the files are recorded", lambda: self._reached(KILL_AT))
        self.workers[KILLED].send_signal(signal.SIGKILL)
        self.workers[KILLED].wait()
        (self.folder / f"gate.{KILLED}").unlink()
        self.event(f"worker {KILLED} is killed (SIGKILL) in the middle of a batch of up to {BATCH} files")

        self._until(f"{PAUSE_AT:.0%} of the files are recorded", lambda: self._reached(PAUSE_AT))
        self._pause(self.workers[PAUSED])
        # The paused worker's command now finishes, which leaves results that the worker cannot record.
        (self.folder / f"gate.{PAUSED}").unlink()
        self.event(
            f"worker {PAUSED} is paused (SIGSTOP) with unsaved results, for longer than its lease of {TTL_S:g} s"
        )

        self._until("the other workers have recorded all files", lambda: self._count() == len(files))
        self.event(f"workers 1 and 4 have hashed all remaining files, including those of workers {KILLED} and {PAUSED}")
        self.workers[PAUSED].send_signal(signal.SIGCONT)
        self.event(f"worker {PAUSED} wakes and tries to record its results, although its lease has expired")
        self._until(
            "all workers have ended", lambda: all(worker.poll() is not None for worker in self.workers.values())
        )
        for number, worker in self.workers.items():
            self.report.workers[number] = self._summary(number, worker)
        self.event("all other workers have finished")
        if spoil:
            self._spoil()
            self.event("one stored digest is corrupted on purpose, to show that the checks notice")
        expected = digests(files)
        self.event("all files are hashed once more in one process, to verify the workers' results")
        records = list(completions(self.records))
        self.report.recorded = len(records)
        self.report.checks = audit(expected, records, self.report.workers)
        self.report.seconds = monotonic() - self.started
        return self.report

    def event(self, what: str) -> None:
        event = (monotonic() - self.started, self._count(), what)
        self.report.events.append(event)
        self.tell(*event)

    def _start(self, number: int) -> subprocess.Popen[bytes]:
        hasher = (
            ["sha256sum"] if shutil.which("sha256sum") else [sys.executable, "-m", "holdfast._commands.jobs.demo_hash"]
        )
        command = ["sh", "-c", COMMAND % FREE_BATCHES, str(self.folder), str(number), *hasher, "{}"]
        options = ["--namespace", self.namespace, "--input", str(self.folder / "files"), "--json", "--collect"]
        options += ["--workers", "1", "--batch", str(BATCH), "--ttl", str(TTL_S)]
        options.append("--continue")  # each worker's command has its own number
        # Other users could read a password in an argument, so the URL is passed in the environment.
        environment = {**os.environ, "HOLDFAST_URL": self.url}
        with open(self.folder / f"err.{number}", "wb") as errors, open(self.folder / f"out.{number}", "wb") as out:
            return subprocess.Popen(
                [*PROGRAM, "each", "demo", *options, "--", *command],
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=out,
                stderr=errors,
            )

    def _until(self, what: str, condition: Callable[[], bool]) -> None:
        until = monotonic() + PATIENCE_S
        while True:
            # A worker that the demo has paused may be keeping the SQLite file locked.
            with contextlib.suppress(Unavailable):
                if condition():
                    return
            failed = [
                number for number, worker in self.workers.items() if worker.poll() not in (None, 0, -signal.SIGKILL)
            ]
            if failed:
                output = (self.folder / f"err.{failed[0]}").read_text(errors="replace").strip()
                raise DemoFailed(f"worker {failed[0]} failed before {what}. Its output:\n{output}")
            if monotonic() > until:
                raise DemoFailed(
                    f"the demo gave up after waiting {PATIENCE_S:g} s, because this step was not reached: "
                    f"{what}; its workers have finished {self._count()} files so far"
                )
            time.sleep(0.05)

    def _count(self) -> int:
        state = self.records.state()
        return 0 if state is None else self.records.count(state).done

    def _all_at_work(self) -> bool:
        state = self.records.state()
        return (
            state is not None
            and all((self.folder / f"waiting.{number}").exists() for number in (KILLED, PAUSED))
            and len(self.records.members(state).members()) == len(WORKERS)
            and self.records.count(state).items == self.report.files
        )

    def _reached(self, share: float) -> bool:
        return self._count() >= share * self.report.files

    def _pause(self, worker: subprocess.Popen[bytes]) -> None:
        """Pause a worker at a moment when it does not keep the SQLite file locked for all others."""
        for _ in range(100):
            worker.send_signal(signal.SIGSTOP)
            try:
                self.client.lock("probe", timeout_s=1.0).acquire().release()
                return
            except Unavailable, AcquireTimeout:
                worker.send_signal(signal.SIGCONT)
                time.sleep(0.03)
        raise DemoFailed(
            "'holdfast demo' found no safe moment to pause a worker process for its fault test, because the "
            "database was always busy: run the demo again"
        )

    def _summary(self, number: int, worker: subprocess.Popen[bytes]) -> dict[str, Any]:
        process: dict[str, Any] = {"pid": worker.pid, "code": worker.returncode}
        printed = (self.folder / f"out.{number}").read_text()
        return process | (json.loads(printed) if printed else {})

    def _spoil(self) -> None:
        # Only an owner may write outcomes. The others have finished, so this member gets all partitions.
        state = self.records.existing_state()
        with self.records.members(state).join() as share:
            self._until("this process owns all partitions", lambda: len(share.owned) == state.partitions)
            for partition, lease in share.owned.items():
                opened = self.records.outcome_cell(state, partition).open(lease)
                for key, data in opened.entries().items():
                    opened.set(key, json.dumps({**json.loads(data), "out": "0" * 64}).encode())
                    return

    def clean_up(self) -> None:
        for worker in self.workers.values():
            if worker.poll() is None:
                worker.kill()
                worker.wait()
        with contextlib.suppress(HoldfastError):
            self.records.delete()
        self.client.close()
