"""The short-lived clients of a scenario: ``python -m holdfast.lab.clusters.visitors KIND``.

The process is driven like that of `clients`, and is on the far side of a cut. Every two seconds it forks a *visitor*,
unless the last one still runs. A visitor tries the locks that others keep, joins the race, and takes a free lock.

- ``forked``: the parent uses its client once before the event, and is then idle. Each child uses the inherited client.
- ``command``: the parent never connects, and each child makes a client, as a command does. Forking only saves the
  processor time of Python's start.

Long after the event, one more child of each kind comes late, and then the idle parent itself.
"""

import contextlib
import itertools
import json
import os
import select
import signal
import sys
from collections.abc import Callable

from ...sync.client import Client, connect
from .asking import NEWCOMER, Asker, Setup

FORKED = "forked"
KINDS = (FORKED, "command")

VISIT_S = 2.0

type Visit = Callable[[Asker, str, Client], None]
"""What a client does, under the given name."""


class Parent:
    """The process that forks the visitors of one kind. It starts no thread, so that a child inherits no held mutex."""

    def __init__(self, kind: str, setup: Setup) -> None:
        self._kind = kind
        self._setup = setup
        self._numbers = itertools.count(1)
        self._has_visitors = False
        self._visitor: int | None = None
        # A client connects with its first call. For commands, this one only imports the engine.
        self._client = connect(setup.urls[0], namespace="")

    def step(self, name: str) -> None:
        """Do this process's part of the step ``name``."""
        if name == "leading" and self._kind == FORKED:
            # This comes after the backup, so that the client has seen more than a restored server has.
            Asker("parent", self._setup).take_free_lock("idle", self._client, self._setup.ttl_s)
        elif name == "contending":
            self._has_visitors = True
        elif name == "recovered":
            self._has_visitors = False
            os.waitpid(self._fork(self._come_late), 0)
            if self._kind == FORKED:
                self._run(self._come_late, Asker("idle", self._setup), "idle", self._client)

    def send_visitor(self) -> None:
        """Fork the next visitor, if it is time for visitors and the last one has ended."""
        if self._visitor is not None and os.waitpid(self._visitor, os.WNOHANG)[0]:
            self._visitor = None
        if self._has_visitors and self._visitor is None:
            self._visitor = self._fork(self._visit)

    def end_visitor(self) -> None:
        if self._visitor is not None:
            os.kill(self._visitor, signal.SIGKILL)

    def _visit(self, asker: Asker, who: str, client: Client) -> None:
        with asker.noting_errors("intrude"):
            asker.intrude(who, client, "near")
        asker.take_free_lock(who, client, self._setup.ttl_s)

    def _come_late(self, asker: Asker, who: str, client: Client) -> None:
        asker.come_late(who, client)
        asker.intrude(who, client, "near")

    def _run(self, visit: Visit, asker: Asker, who: str, client: Client) -> None:
        with asker.noting_errors(who), client:
            visit(asker, who, client)

    def _fork(self, visit: Visit) -> int:
        number = next(self._numbers)
        if pid := os.fork():
            return pid
        try:
            asker = Asker(f"{self._kind}-{number}", self._setup)
            if self._kind == FORKED:
                self._run(visit, asker, FORKED, self._client)
            else:
                urls = self._setup.urls
                who = f"{self._kind}-{NEWCOMER}"
                asker.note_arrival(who)
                self._run(visit, asker, who, connect(urls[number % len(urls)], namespace=""))
        finally:
            os._exit(0)


def main(kind: str) -> None:
    # Without a buffer, since `select` does not see a line that waits in one.
    with open(sys.stdin.fileno(), "rb", buffering=0) as orders, contextlib.ExitStack() as stack:
        parent = Parent(kind, Setup(*json.loads(orders.readline())))
        stack.callback(parent.end_visitor)
        while True:
            if not select.select([orders], [], [], VISIT_S)[0]:
                parent.send_visitor()
            elif step := orders.readline().decode().strip():
                parent.step(step)
                print(step, flush=True)
            else:
                return


if __name__ == "__main__":
    main(*sys.argv[1:])
