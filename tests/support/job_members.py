"""Members of a job, each with a client of its own, in threads on the memory engine."""

import threading
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

import pytest

from holdfast._commands.jobs.command import JobCommand
from holdfast._commands.jobs.job_input import JobInput
from holdfast._commands.jobs.member import JobMember
from holdfast._commands.jobs.printing import OutputPrinter
from holdfast._commands.jobs.records import JobRecords
from holdfast._commands.jobs.report import JobSettings, JobSummary
from holdfast._commands.jobs.results import completions, dead_letters
from holdfast.engines.memory import MemoryEngine
from holdfast.lab.servers import eventually
from holdfast.sync import Client

JOB = "job with spaces/é"


class Fleet:
    """On one engine, as processes would be."""

    def __init__(self, folder: Path) -> None:
        self.engine = MemoryEngine()
        self.log = folder / "log"
        self.folder = folder
        self.said: list[str] = []
        self._clients: list[Client] = []
        self._threads: list[threading.Thread] = []

    def client(self, name: str = "me", engine: MemoryEngine | None = None) -> Client:
        self._clients.append(Client(engine or self.engine, owner=name))
        return self._clients[-1]

    def store(self, name: str = "me", ttl_s: float = 15.0, engine: MemoryEngine | None = None) -> JobRecords:
        return JobRecords(self.client(name, engine), JOB, ttl_s)

    def member(
        self,
        lines: Sequence[bytes] = (),
        argv: Sequence[str] = (),
        *,
        name: str = "me",
        batch: int = 1,
        collect: bool = False,
        ttl_s: float = 15.0,
        workers: int = 2,
        partitions: int | None = 8,
        engine: MemoryEngine | None = None,
        timeout_s: float | None = None,
        given: JobInput | None = None,
        printer: OutputPrinter | None = None,
        accepts_changes: bool = True,  # tests make items wait or fail by giving members different commands
        **settings: Any,
    ) -> JobMember:
        command = JobCommand(tuple(argv) or self.logging(), batch, collect, timeout_s)
        chosen = JobSettings(workers, partitions, accepts_changes=accepts_changes, **settings)
        items = JobInput(lines) if given is None else given
        return JobMember(
            self.store(name, ttl_s, engine), command, chosen, items, tell=self.said.append, printer=printer
        )

    def logging(self, then: str = "") -> tuple[str, ...]:
        """A command that appends its items to a log, a line each."""
        return ("sh", "-c", f'printf "%s\\n" "$@" >> "$0"\n{then}', str(self.log), "{}")

    def gate(self, count: int = 1) -> Gate:
        """A closed gate: the item that is the ``count``-th to begin waits there, and so do all after it."""
        return Gate(self.folder / f"gate before {count}", count)

    def start(self, member: JobMember) -> Later:
        later = Later(member)
        self._threads.append(later.thread)
        later.thread.start()
        return later

    @property
    def ran(self) -> list[bytes]:
        return sorted(self.log.read_bytes().splitlines()) if self.log.exists() else []

    def records(self) -> list[dict[str, Any]]:
        return list(completions(self.store("reader")))

    def dead(self) -> list[dict[str, Any]]:
        return list(dead_letters(self.store("reader")))

    def close(self) -> None:
        for thread in self._threads:
            thread.join(30)
        for client in self._clients:
            client.close()
        assert not any(thread.is_alive() for thread in self._threads)


class Gate:
    """A place in a job where items wait until it is opened. ``line`` belongs into their command, after `logging`."""

    def __init__(self, path: Path, count: int) -> None:
        path.touch()
        self.open = path.unlink
        self.line = f'[ "$(wc -l < "$0")" -lt {count} ] || while [ -e "{path}" ]; do sleep 0.01; done'


class Later:
    """A member that runs in a thread."""

    def __init__(self, member: JobMember) -> None:
        self.member = member
        self.summary: JobSummary | None = None
        self.thread = threading.Thread(target=self._run, daemon=True)

    def _run(self) -> None:
        self.summary = self.member.run()

    def result(self) -> JobSummary:
        self.thread.join(50)
        assert self.summary is not None, "the member did not end in time"
        return self.summary


def lines(count: int, start: int = 0) -> list[bytes]:
    return [b"item %d" % number for number in range(start, start + count)]


def until(condition: Callable[[], bool]) -> None:
    eventually(condition)


def time_out_when(monkeypatch: pytest.MonkeyPatch, condition: Callable[[list[bytes]], bool]) -> None:
    """A run has taken too long once ``condition`` is true of its arguments, however slowly this machine runs it."""

    class Timer(threading.Timer):
        def run(self) -> None:
            while not self.finished.wait(0.01):
                if condition(self.function.__self__._child.process.args):  # type: ignore[attr-defined]
                    self.function()
                    return

    monkeypatch.setattr("holdfast._commands.jobs.running_command.threading.Timer", Timer)
