"""The clients on one side of a scenario: ``python -m holdfast.lab.clusters.clients SIDE TTL FOLDER``.

The process reads its URLs from its input, and then one line before each step. It prints a line after each.
It uses only the public API, and believes what ``is_held`` says.

Two processes have three idle and three busy clients each, whose URLs list the servers in different orders. They lead
and stand by in elections, keep locks and write their cells, try each other's locks, take turns at one, and race for a
new name every two seconds. About every second, each connects a *newcomer*, which tries the kept locks and joins the
race. Leases are looked at ten times a second, until one lease after the event.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import os
import sys
import threading
import time
import traceback
from collections.abc import Callable, Generator
from typing import Any

from ..._util.clock import now
from ...errors import HoldfastError
from ...sync.cell import OpenCell
from ...sync.client import Client, connect
from ...sync.lease import Lease
from ..history import Writer
from ..storm.recorder import Recorder

SIDES = ("near", "far")
"""A cut leaves the near clients with the old primary, and the far ones with the majority."""

CLIENTS = 3
"""How many busy clients each side has, and how many idle ones. Each of them names another server first."""

CELLS = ("shared", *(f"kept-{side}" for side in SIDES))
"""Each is written under the lock of the same name."""

NEWCOMER = "newcomer"
TURN = "turn"
"""The text of the note for each acquisition of the lock that nobody else wants."""

LOOK_S = 0.1
STALL_S = 1.0
PACE_S = 0.2
WAIT_S = 60.0
RACE_S = 2.0
"""How often all clients race for a lock with a new name. The winner keeps it until the next race."""


class Sightings:
    """Records each lease from the first to the last moment at which it was seen to be held, and so never for longer."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._mutex = threading.Lock()
        self._held: dict[str, tuple[Lease, str, float]] = {}
        self._is_over = False

    @contextlib.contextmanager
    def holding(self, who: str, lease: Lease) -> Generator[None]:
        """Watch ``lease`` during a block, and then release it."""
        id, key = self._recorder.new_id(), lease.name
        with self._mutex:
            at = now()
            if lease.is_held and not self._is_over:
                self._recorder.write("ask", at=at, who=who, key=key, id=id)
                self._recorder.write("own", at=at, who=who, key=key, id=id, token=lease.token)
                self._held[id] = lease, who, at
        try:
            yield
        finally:
            self.look(ending=id)
            lease.release()

    def look(self, ending: str = "", *, is_last: bool = False) -> None:
        """Look at all leases. Record the end of those that are lost, and of the one that is ``ending``."""
        with self._mutex:
            self._is_over |= is_last
            for id, (lease, who, seen_at) in list(self._held.items()):
                at = now()
                if (stands := lease.is_held) and not (is_last or id == ending):
                    self._held[id] = lease, who, at
                    continue
                del self._held[id]
                # In a tie, a history has the end of a lease before its beginning.
                at, why = (at, "released") if stands else (seen_at + 1e-6, "told")
                self._recorder.write("lost", at=at, who=who, key=lease.name, id=id, why=why)


class Side:
    """The threads of one side. Each repeats one kind of work, whatever errors holdfast raises."""

    def __init__(self, name: str, ttl_s: float, folder: str, urls: list[str]) -> None:
        self.name, self.other, self.ttl_s, self.urls = name, SIDES[SIDES.index(name) - 1], ttl_s, urls
        self.recorder = Recorder(Writer(folder, name))
        self.sightings = Sightings(self.recorder)
        self.clients = [connect(url) for url in urls]
        # A busy client finds a dead connection or a new server before its renewal does, so the leaders are idle.
        self.idlers = [connect(url) for url in urls]
        self.turned, self.wrote, self.holds = threading.Event(), threading.Event(), threading.Semaphore(0)
        self._looked_at = now()
        self._arrivals = itertools.count()

    def repeat(self, pause_s: float, work: Callable[..., None], *arguments: Any) -> None:
        def run() -> None:
            while True:
                try:
                    work(*arguments)
                except HoldfastError as error:
                    self.recorder.write("note", text=f"{work.__name__}: {type(error).__name__}: {error}")
                except Exception as error:
                    traceback.print_exc()
                    self.recorder.write("note", text=f"{work.__name__} raised {error!r}", is_crash=True)
                time.sleep(pause_s)

        threading.Thread(target=run, daemon=True).start()

    def watch(self) -> None:
        self.sightings.look()
        since, self._looked_at = self._looked_at, now()
        if self._looked_at - since > STALL_S:
            self.recorder.write("stalled", at=since, until=self._looked_at)

    def take_turn(self) -> None:
        lease = self.clients[0].lock(f"alone-{self.name}", ttl_s=self.ttl_s).acquire(WAIT_S)
        self.recorder.write("note", text=TURN)
        self.turned.set()
        lease.release()

    def share(self) -> None:
        """Hold the lock that both sides want for most of the time, so that two primaries give two holders."""
        lease = self.clients[1].lock("shared", ttl_s=self.ttl_s).acquire(WAIT_S)
        with self.sightings.holding(f"{self.name}-1", lease):
            self._add("shared", self.clients[1].cell("shared").open(lease))
            self.wrote.set()
            time.sleep(2 * PACE_S)

    def keep(self) -> None:
        name = f"kept-{self.name}"
        lease = self.clients[0].lock(name, ttl_s=self.ttl_s).acquire(WAIT_S)
        with self.sightings.holding(f"{self.name}-0", lease):
            self.holds.release()
            while lease.is_held:
                with contextlib.suppress(HoldfastError):
                    cell = self.clients[0].cell(name).open(lease)
                    while lease.is_held:
                        self._add(name, cell)
                        time.sleep(2 * PACE_S)
                time.sleep(2 * PACE_S)

    def keep_quietly(self) -> None:
        lease = self.idlers[0].lock(f"quiet-{self.name}", ttl_s=self.ttl_s).acquire(WAIT_S)
        with self.sightings.holding(f"{self.name}-idle-0", lease):
            self.holds.release()
            while lease.is_held:
                time.sleep(PACE_S)

    def _add(self, name: str, cell: OpenCell) -> None:
        # An entry for each write, since a value that is written whole would bring lost writes back.
        element = self.recorder.new_id()
        with self.recorder.call("add", name, value=element):
            cell.set(element, b"1")

    def lead(self, side: str, number: int) -> None:
        leadership = self.idlers[number].election(f"seat-{side}-{number}", self.ttl_s).campaign(timeout_s=WAIT_S)
        with self.sightings.holding(f"{self.name}-idle-{number}", leadership):
            self.holds.release()
            while leadership.is_leader:
                time.sleep(PACE_S)

    def intrude(self, who: str, client: Client) -> None:
        """Try the locks that the other side keeps, and then one whose name is new, which any primary would grant."""
        period = int(now() / RACE_S)
        ends = {f"quiet-{self.other}": 0.0, f"kept-{self.other}": 0.0, f"race-{period}": (period + 1) * RACE_S}
        for name, until in ends.items():
            if (lease := client.lock(name, ttl_s=self.ttl_s).try_acquire()) is not None:
                with self.sightings.holding(who, lease):
                    time.sleep(max(2 * PACE_S, until - now()))

    def arrive(self) -> None:
        with connect(self.urls[next(self._arrivals) % CLIENTS]) as client:
            self.intrude(f"{self.name}-{NEWCOMER}", client)

    def steps(self) -> Generator[str]:
        """Do one step for each ``next``, and yield its name."""
        self.repeat(LOOK_S, self.watch)
        self.repeat(PACE_S if self.name == "far" else 5 * PACE_S, self.take_turn)
        self.repeat(PACE_S, self.share)
        self.turned.wait()
        self.wrote.wait()
        yield "working"
        self.repeat(PACE_S, self.keep)
        self.repeat(PACE_S, self.keep_quietly)
        for number in range(CLIENTS):
            self.repeat(PACE_S, self.lead, self.name, number)
            # Spread the renewals over their period, so that any outage meets one.
            time.sleep(self.ttl_s / 3 / CLIENTS)
        for _ in range(CLIENTS + 2):
            self.holds.acquire()
        yield "leading"
        for number in range(CLIENTS):
            self.repeat(PACE_S, self.lead, self.other, number)
        self.repeat(5 * PACE_S, self.intrude, f"{self.name}-2", self.clients[2])
        self.repeat(5 * PACE_S, self.arrive)
        yield "contending"
        self.turned.clear()
        self.turned.wait(3 * self.ttl_s)
        yield "recovered"
        self.sightings.look(is_last=True)
        yield "over"


def main(side: str, ttl_s: str, folder: str) -> None:
    steps = Side(side, float(ttl_s), folder, json.loads(sys.stdin.readline())).steps()
    asked = threading.Semaphore(0)

    def obey() -> None:
        while asked.acquire():
            print(next(steps), flush=True)

    # This thread only reads, so that the process ends with the storm even in the middle of a step.
    threading.Thread(target=obey, daemon=True).start()
    for _ in sys.stdin:
        asked.release()
    os._exit(0)


if __name__ == "__main__":
    main(*sys.argv[1:])
