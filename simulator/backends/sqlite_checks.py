"""Checks the SQLite engine's promise that a claim stands in nobody's way once it has expired or its process has died.

The other checks allow a whole lease for that. These read the tables directly, and change nothing.
"""

from collections.abc import Callable, Iterable
from typing import Any, NamedTuple

from holdfast.contract import Request
from holdfast.engines.sqlite import watcher
from holdfast.engines.sqlite.engine import SqliteEngine
from holdfast.lab.checkers import Verdict
from holdfast.model import Claim, ClaimStatus, Snapshot, State, Turnstile

from ..faults import Fault
from ..plan import Plan
from .sqlite_machine import SLOWEST, Machine

HARMLESS = ("kill", "kill in a write", "interrupt", "wall")
"""The faults during which a death must be noticed in time. Any other one may stop a waiter or block the file."""

LOSE_SIGNALS = ("lose signals", "kill before signals")
"""After these faults a waiter may not know which process has attached a lease, until its own next renewal."""

STEPS = 10
"""How many delays of a thread may pass between a waiter's request, or a death, and the commit that admits it."""

_CLAIMS = """
SELECT id, inbox, weight, coalesce(size.capacity, turnstile.capacity), token <= frontier, since, ends
FROM claim JOIN turnstile ON address = claim.turnstile LEFT JOIN size USING (turnstile, token)
WHERE address = ? ORDER BY token
"""


class Row(NamedTuple):
    """A claim as it is stored."""

    id: str
    inbox: str
    weight: int
    capacity: int
    admitted: bool
    since: float
    ends: float


class EndedClaims:
    """The checks of one run."""

    def __init__(self, machine: Machine, plan: Plan, struck: list[Fault]) -> None:
        self._struck = struck
        self.verdict = Verdict("ended claims")
        self._machine, self._plan = machine, plan
        self._died_at: dict[str, float] = {}

    def _rows(self, address: str) -> Iterable[Row]:
        return map(Row._make, self._machine.db.execute(_CLAIMS, (address,)))

    def _stands(self, row: Row) -> bool:
        return row.ends > self._machine.uptime() and self._machine.is_alive(row.inbox)

    # -- replies

    def check_replies(self, engine: SqliteEngine) -> Any:
        """Return an engine that is like ``engine``, and has its replies checked at the moment of their commit."""
        return _Checked(engine, self)

    def entered(self, address: str, turnstile: Turnstile, claim: Claim, status: ClaimStatus) -> None:
        if status.state is State.BUSY:
            self.verdict.checked += 1
            others = [row for row in self._rows(address) if self._stands(row)]
            load = sum(row.weight for row in others) + claim.weight
            if load <= turnstile.capacity and all(row.admitted for row in others):
                self.verdict.add(
                    "busy", f"{claim.id} was refused at {address}, though only ended claims are in its way"
                )

    def looked(self, address: str, snapshot: Snapshot) -> None:
        self.verdict.checked += 1
        if snapshot.claims and (ended := [row.id for row in self._rows(address) if not self._stands(row)]):
            self.verdict.add("shown", f"a look at {address} shows {ended[0]}, which has ended")

    # -- waiters

    @property
    def _bound_s(self) -> float:
        """How long a dead process may keep a waiter out: one turn of the checks through all processes, and a margin."""
        machine = self._machine
        ticks = len(machine.processes) // watcher.CHECKS_PER_TICK + 3
        return ticks * watcher.TICK_S + STEPS * SLOWEST * machine.shortest_s

    def died(self, inbox: str) -> None:
        """Begin to check that the claims of a process keep nobody waiting."""
        scheduler = self._machine.scheduler
        self._died_at[inbox] = scheduler.now
        scheduler.at(scheduler.now + self._bound_s * 1.01, None, self._probe, inbox)

    def _probe(self, inbox: str) -> None:
        machine, bound_s = self._machine, self._bound_s
        addresses = machine.held_by(inbox)
        if not addresses or machine.is_alive(inbox):  # without a lock file, only the leases count
            return
        now = machine.scheduler.now
        if not any(self._excuses(fault, now - bound_s, now) for fault in self._struck):
            for address in addresses:
                self._check_first_waiter(address, now - bound_s, machine.uptime() - bound_s)
        machine.scheduler.at(now + bound_s, None, self._probe, inbox)

    def _excuses(self, fault: Fault, since: float, now: float) -> bool:
        after_s = self._plan.ttl_s / 2 if fault.kind in LOSE_SIGNALS else 0.0
        return fault.kind not in HARMLESS and fault.at <= now and since <= fault.until + after_s

    def _check_first_waiter(self, address: str, died_before: float, entered_before: float) -> None:
        self.verdict.checked += 1
        load, dead = 0, ""
        for row in self._rows(address):
            if not self._machine.is_alive(row.inbox) and self._died_at[row.inbox] <= died_before:
                dead = row.id
                continue
            load += row.weight
            if not row.admitted:
                if dead and load <= row.capacity and row.since <= entered_before and self._stands(row):
                    self.verdict.add("waits", f"{row.id} still waits at {address} for {dead}, whose process has died")
                return


class _Checked:
    def __init__(self, engine: SqliteEngine, checks: EndedClaims) -> None:
        self._engine, self._checks = engine, checks

    def __getattr__(self, name: str) -> Any:
        return getattr(self._engine, name)

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Request[ClaimStatus]:
        address = self._engine.prefix + turnstile.address
        request = self._engine.enter(turnstile, claim, nowait)
        return _then(request, lambda status: self._checks.entered(address, turnstile, claim, status))

    def look(self, turnstile: Turnstile) -> Request[Snapshot]:
        address = self._engine.prefix + turnstile.address
        return _then(self._engine.look(turnstile), lambda snapshot: self._checks.looked(address, snapshot))


def _then[T](request: Request[T], check: Callable[[T], None]) -> Request[T]:
    def parse(reply: Any) -> T:
        result = request.parse(reply)
        check(result)
        return result

    return Request(request.op, request.body, parse)
