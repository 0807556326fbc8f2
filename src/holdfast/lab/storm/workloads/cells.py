"""A workload that tests the linearizability of a cell, sometimes with a lease that has already ended."""

import itertools
from typing import Any, override

from ...._runtime.threads import drive
from ....core.claim_state import ClaimState
from ....core.locks.lease import claim_state_of
from ....errors import StaleToken
from ....model import Fence
from ....sync import Client, Lease
from ....sync.cell import OpenCell
from .base import WAIT_S, Workload

NAME = "register"
KEY = f"cell {NAME}"
WORK_S = 0.03
READS = 0.4
LATE = 0.3
MOST_PUTS = 3


class CellWorkload(Workload):
    """Members acquire a lock, open the cell, write and read it, and sometimes try that with an ended lease."""

    name = "cells"
    title = "write and read a value that a lock protects, sometimes after the lease has ended"
    checkers = ("admission", "tokens", "fairness", "orphans", "progress", "agreement", "linearizable")
    turnstiles = (f"lock:{NAME}",)
    cells = (NAME,)
    fenced = KEY

    @override
    def prepare(self, client: Client) -> None:
        self.client = client
        self.lock = client.lock(NAME, ttl_s=self.member.ttl_s)
        self.cell = client.cell(NAME)
        self.late: tuple[OpenCell, str] | None = None
        self.former: ClaimState | None = None
        self._numbers = itertools.count(1)

    @override
    def turn(self) -> None:
        if self.member.random.random() < READS:
            self._read()
        elif self.late is not None and self.member.random.random() < LATE:
            (opened, call), self.late = self.late, None
            self._put(opened, call)
        elif self.former is not None and self.member.random.random() < LATE:
            former, self.former = self.former, None
            self._open_late(former)
        else:
            with self.holding(self.turnstiles[0], lambda: self.lock.acquire(WAIT_S)) as lease:
                if lease is not None:
                    self._write_some(lease)
        self.member.pause(WORK_S)

    def _read(self) -> None:
        """Read the test's shared value without holding its lock, and record the result in the test's history."""
        with self.recorder.call("read", KEY) as done:
            found = self.cell.read([])
            done |= {"value": _text(found.value), "version": found.version}

    def _write_some(self, lease: Lease) -> None:
        """Write a test's lock-protected value a random number of times, and log each operation.

        ``lease`` proves that this process holds the lock. It is first used to ask the server for write access.
        """
        self.former = claim_state = claim_state_of(self.client.session, lease)
        with self.recorder.call("open", KEY, **_opening_fields(claim_state)) as done:
            opened = self.cell.open(lease)
            done |= {"value": _text(opened.value), "version": opened.version}
        self.late = opened, done["id"]
        for _ in range(self.member.random.randint(1, MOST_PUTS)):
            self.member.pause(WORK_S)
            self._put(opened, done["id"])

    def _open_late(self, former: ClaimState) -> None:
        """Open the cell under the lease ``former``, which has ended, and record the engine's answer."""
        # The public API would never send such a request.
        session = self.client.session
        given = _opening_fields(former)
        former.footprint.openings += 1
        fence = Fence(former.turnstile.address, former.token, former.claim.id, former.footprint.openings)
        with self.recorder.call("open", KEY, **given) as done:
            reply = drive(session.call(session.engine.open(NAME, fence)))
            if not reply.accepted:
                raise StaleToken(
                    "write access to the cell was refused, because a newer holder of its lock has taken over"
                )
            done |= {"value": _text(reply.value), "version": reply.version}

    def _put(self, opened: OpenCell, call: str) -> None:
        """Write a new, unique string to a test's lock-protected value, and log the write.

        ``opened`` is a write handle for that value. ``call`` is the id of the logged
        operation that returned the handle.
        """
        value = f"{self.member.who}-{next(self._numbers)}"
        with self.recorder.call("put", KEY, under=call, value=value) as done:
            opened.put(value.encode())
            done["version"] = opened.version


def _opening_fields(claim_state: ClaimState) -> dict[str, Any]:
    return {
        "token": claim_state.holder_token,
        "claim": claim_state.claim.id,
        "opening": claim_state.footprint.openings + 1,
    }


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()
