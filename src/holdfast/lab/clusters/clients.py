"""The clients on one side of a scenario: ``python -m holdfast.lab.clusters.clients SIDE``.

The process reads its `Setup` from its input, and then one line before each step. It prints a line after each.
It uses only the public API, and believes what ``is_held`` says.

Two processes have three idle and three busy clients each, whose URLs list the servers in different orders. They lead
and stand by in elections, keep locks and write their cells, try each other's locks, take turns at one, and race for a
new name every two seconds. About every second, each connects a *newcomer*, which tries the kept locks and joins the
race. One more client of each process keeps a lease of an hour, and does nothing else. On the far side, a client asks
for a free lock with such a lease every second. Leases are looked at ten times a second, until the scenario ends.
"""

import contextlib
import itertools
import json
import os
import sys
import threading
import time
from collections.abc import Callable, Generator
from typing import Any

from ..._util.clock import now
from ...errors import HoldfastError
from ...sync.cell import OpenCell
from ...sync.client import connect
from .asking import NEWCOMER, PACE_S, WAIT_S, Asker, Setup

SIDES = ("near", "far")
"""A cut leaves the near clients with the old primary, and the far ones with the majority."""

CLIENTS = 3
"""How many busy clients each side has, and how many idle ones. Each of them names another server first."""

CELLS = ("shared", *(f"kept-{side}" for side in SIDES))
"""Each is written under the lock of the same name."""

TURN = "turn"
"""The text of the note for each acquisition of the lock that nobody else wants."""

LOOK_S = 0.1
STALL_S = 1.0


class Side:
    """The threads of one side. Each repeats one kind of work, whatever errors holdfast raises."""

    def __init__(self, name: str, setup: Setup) -> None:
        self.name = name
        self.other = SIDES[SIDES.index(name) - 1]
        self.ttl_s = setup.ttl_s
        self.long_ttl_s = setup.long_ttl_s
        self.urls = setup.urls
        self.asker = Asker(name, setup)
        self.recorder = self.asker.recorder
        self.sightings = self.asker.sightings
        self.clients = [connect(url, namespace="") for url in self.urls]
        # A busy client finds a dead connection or a new server before its renewal does, so the leaders are idle.
        self.idlers = [connect(url, namespace="") for url in self.urls]
        # The renewal of a shorter lease would tell this client of a loss.
        self.long_holder = connect(self.urls[0], namespace="")
        self.turned = threading.Event()
        self.wrote = threading.Event()
        self.holds = threading.Semaphore(0)
        self._looked_at = now()
        self._arrivals = itertools.count()

    def repeat(self, pause_s: float, work: Callable[..., None], *arguments: Any) -> None:
        def run() -> None:
            while True:
                with self.asker.noting_errors(work.__name__):
                    work(*arguments)
                time.sleep(pause_s)

        threading.Thread(target=run, daemon=True).start()

    def watch(self) -> None:
        self.sightings.look()
        since = self._looked_at
        self._looked_at = now()
        if self._looked_at - since > STALL_S:
            self.recorder.write("stalled", at=since, until=self._looked_at)

    def take_turn(self) -> None:
        lease = self.clients[0].lock(f"alone-{self.name}", ttl_s=self.ttl_s).acquire(WAIT_S)
        self.recorder.write("note", text=TURN)
        self.turned.set()
        lease.release()

    def take_long_turn(self) -> None:
        self.asker.take_free_lock("long-lease", self.clients[2], self.long_ttl_s)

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

    def keep_long(self) -> None:
        lease = self.long_holder.lock(f"long-{self.name}", ttl_s=self.long_ttl_s).acquire(WAIT_S)
        with self.sightings.holding(f"{self.name}-long", lease):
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

    def intrude(self) -> None:
        self.asker.intrude(f"{self.name}-2", self.clients[2], self.other)

    def arrive(self) -> None:
        who = f"{self.name}-{NEWCOMER}"
        self.asker.note_arrival(who)
        with connect(self.urls[next(self._arrivals) % CLIENTS], namespace="") as client:
            self.asker.intrude(who, client, self.other)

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
        self.repeat(PACE_S, self.keep_long)
        for number in range(CLIENTS):
            self.repeat(PACE_S, self.lead, self.name, number)
            # Spread the renewals over their period, so that any outage meets one.
            time.sleep(self.ttl_s / 3 / CLIENTS)
        for _ in range(CLIENTS + 3):  # the leaders, and the three kept locks
            self.holds.acquire()
        yield "leading"
        for number in range(CLIENTS):
            self.repeat(PACE_S, self.lead, self.other, number)
        self.repeat(5 * PACE_S, self.intrude)
        self.repeat(5 * PACE_S, self.arrive)
        if self.name == "far":
            self.repeat(5 * PACE_S, self.take_long_turn)
            self.repeat(2 * PACE_S, self.asker.look_for_delay, self.clients[0])
        yield "contending"
        self.turned.clear()
        self.turned.wait(3 * self.ttl_s)
        yield "recovered"
        self.sightings.look(is_last=True)
        yield "over"


def main(side: str) -> None:
    steps = Side(side, Setup(*json.loads(sys.stdin.readline()))).steps()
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
