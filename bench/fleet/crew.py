"""Member processes of the fleet benchmark: start them together, send commands, and kill them."""

import contextlib
import itertools
import select
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path
from typing import Any

from holdfast._util.clock import now
from holdfast.lab.history import Writer
from holdfast.lab.storm import crew

from .history import Holding, holdings
from .journal import Journals

PATIENCE_S = 60.0


class FleetMember(crew.MemberProcess):
    """A handle on one worker process in the benchmark of leader election and partition assignment.

    The process reads commands such as ``join`` from stdin, and prints ``done`` after each.
    """

    module = "bench.fleet.process"

    def wait_for(self, word: str) -> None:
        """Wait until the process has printed this word."""
        out, until = self.process.stdout, now() + PATIENCE_S
        assert out is not None
        while not self.has_reported(word):
            if not self.alive or not select.select([out], [], [], max(0.0, until - now()))[0]:
                raise TimeoutError(f"the member {self.name} did not print {word!r} within {PATIENCE_S:.0f} s")
        self._output = b""


class Crew:
    """The worker processes of one benchmark run, and the events that they record. All of them use the same library,
    such as holdfast or kazoo.
    """

    def __init__(self, folder: Path, options: Mapping[str, Any]) -> None:
        self.folder, self.options = folder, {**options, "folder": str(folder)}
        self.members: list[FleetMember] = []
        self.write = Writer(folder, "crew")
        self.journals = Journals(folder)
        self._numbers = itertools.count(1)

    def start(self, count: int = 1) -> list[FleetMember]:
        """Start processes, and return them when they are connected."""
        new = [FleetMember({**self.options, "who": f"m{next(self._numbers)}"}) for _ in range(count)]
        self.members += new
        for member in new:
            member.wait_for("ready")
        return new

    def tell(self, members: list[FleetMember], word: str) -> float:
        """Send a command to processes, and wait until all have obeyed. Return the time at which it was sent."""
        at = now()
        for member in members:
            member.send(word)
        for member in members:
            member.wait_for("done")
        return at

    def kill(self, member: FleetMember) -> float:
        """Kill the process ``member`` with SIGKILL. Return the time just before the signal was sent."""
        self.members.remove(member)
        at = now()
        member.process.kill()
        self.write("killed", at=at, who=member.name)
        member.end()
        return at

    def holdings(self) -> list[Holding]:
        """Return every period so far in which a worker process owned a partition or was the leader."""
        self.journals.news()
        return holdings(self.journals.entries)

    def holder(self, key: int | str) -> FleetMember | None:
        """Return the worker process that currently owns ``key``, or None. The key is a partition's number, or
        "leader" for the election.
        """
        last = [one for one in self.holdings() if one.key == key and one.end == float("inf")]
        return next((member for member in self.members if last and member.name == last[-1].who), None)

    def until(self, condition: Callable[[], Any], what: str, patience_s: float = PATIENCE_S) -> Any:
        """Poll ``condition()`` until its result is true, and return that result.

        After ``patience_s`` seconds, raise `TimeoutError` with the description ``what`` in its message. Polls are 50 ms
        apart, to leave the CPU to the processes being measured.
        """
        until = time.monotonic() + patience_s
        while not (found := condition()):
            if time.monotonic() > until:
                raise TimeoutError(f"waited {patience_s:.0f} s in vain until {what}\n{self.errors()}")
            time.sleep(0.05)
        return found

    def errors(self) -> str:
        """Return the last part of what the processes have written to stderr."""
        return (self.folder / "stderr").read_text()[-3000:]

    def end(self) -> None:
        """End all processes of the benchmark."""
        for member in self.members:
            member.end()
        self.write.close()


@contextlib.contextmanager
def running_crew(kind: str, url: str, **options: Any) -> Iterator[Crew]:
    """Yield an empty `Crew`, with which a benchmark starts worker processes. End all of them
    when the ``with`` block exits.

    ``kind`` selects the workers' implementation, such as "kazoo". They connect to the server at ``url``.
    """
    with tempfile.TemporaryDirectory() as folder:
        found = Crew(Path(folder), {"kind": kind, "url": url, **options})
        try:
            yield found
        finally:
            found.end()
