"""What the simulator needs from a kind of engine, and the faults that any server can have."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from random import Random
from typing import Any, ClassVar, NamedTuple, Protocol

from holdfast.contract import Capabilities
from holdfast.lab.checkers import Verdict
from holdfast.model import Snapshot

from ..clocks import Clock
from ..constants import Choices
from ..environment import Environment
from ..faults import SIGNAL, Fault
from ..plan import Plan
from ..scheduler import Process

Heal = Callable[[], object]
"""A function that ends a fault."""


class Primary(NamedTuple):
    """The server that answers a host. Each failover promotes one with the next ``number``."""

    number: int
    is_deposed: bool
    """Whether it has been replaced. Its successor never learns of its further writes."""


class Server(Protocol):
    """A simulated server that `broken` can inject faults into."""

    clock: Clock
    process: Process | None

    def cut_signals(self) -> None:
        """Break all connections on which clients receive signals."""


class Backend:
    """The simulated servers of one engine, for one run."""

    name: ClassVar[str]
    capabilities: ClassVar[Capabilities]
    nodes: ClassVar[tuple[int, ...]] = (1,)
    """The numbers of servers from which each run draws one."""
    most_rounds: ClassVar[int] = 3
    ttls_s: ClassVar[tuple[float, ...]] = (0.3, 1.0, 1.0, 3.0, 10.0)
    one_connection: ClassVar[bool]
    """Whether a client's messages to a server arrive in order. Those of a connection pool do not."""
    faults: ClassVar[tuple[str, ...]]
    """The faults of servers under which all guarantees hold."""
    wild_faults: ClassVar[tuple[str, ...]]
    """The faults of servers that can give a lock two holders. Only wild runs have them."""
    can_roll_back: ClassVar[bool] = False
    """Whether the backend has the fault ``rollback``, which loses the last writes to claims and cells alike."""
    steps: ClassVar[tuple[str, ...]] = ("enter", "renew", "leave", "open", "put", "read", "look", SIGNAL)
    """The kinds of request, and of rounds within them, at which faults strike. One listed twice may get two."""
    leases: ClassVar[bool] = True
    """Whether the backend has turnstiles. The nodes of a store have none."""
    notice_s: float = 0.0
    """How long a waiter may take to learn of its turn because the engine polls, on top of the network's delays."""
    step_back_s: float = 0.0
    """How much longer that takes after the server's clock was set back."""
    clock_reading_s: float = 0.0
    """How long clients go by one reading of the server's clock, if they read it at all."""
    constants: ClassVar[Choices] = {}
    """The constants of the engine that each seed draws anew, besides those of the core."""

    def __init__(self, environment: Environment) -> None:
        raise NotImplementedError

    @classmethod
    def require(cls) -> None:
        """Raise `NotInstalled` if this machine lacks a program that the backend runs."""

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Return the plan without the faults that cannot happen to this engine."""
        return plan

    def waits_for(self, host: int) -> bool:
        """Return whether the engine can serve nobody until ``host`` goes on."""
        return False

    def primary_of(self, host: int) -> Primary:
        """Return the server that ``host`` reaches now. Without failovers, that is always the same."""
        return Primary(0, is_deposed=False)

    def knows_primary(self, inbox: str) -> bool:
        """Return whether a client's link has told it of the last failover, if there was one."""
        return True

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        """Return the engine and the link of a new client process on the machine with the index ``host``."""
        raise NotImplementedError

    def broken(self, number: int, fault: Fault) -> Heal | None:
        """Inject a fault into the server with this number. Return None if there is nothing to break."""
        raise NotImplementedError

    def queues(self) -> Iterable[Snapshot]:
        """Return what ``look`` would answer now for each of ``environment.turnstiles``, but change nothing.

        A real ``look`` removes expired claims and admits waiters, which would hide the faults that the checks look for.
        """
        raise NotImplementedError

    def cell(self, name: str) -> bytes | None:
        """Return the value of a cell, and change nothing."""
        raise NotImplementedError

    def status(self) -> Iterator[tuple[str, str, int]]:
        """Yield the turnstile's address, the id and the token of each claim that has not expired."""
        for queue in self.queues():
            for claim in queue.claims:
                if claim.remaining_s > 0:
                    yield f"{queue.kind}:{queue.name}", claim.id, claim.token

    def verdicts(self) -> list[Verdict]:
        """Return the results of checks for promises that only this engine makes."""
        return []

    def close(self) -> None:
        """Give back what the run took from the real machine."""


def broken(environment: Environment, server: Server, fault: Fault) -> Heal | None:
    """Pause a server, break its connections, or disturb its clock. Return None for any other fault."""
    process, clock = server.process, server.clock
    match fault.kind:
        case "halt" if process is not None and process.backlog is None:
            environment.scheduler.pause(process)
            return partial(environment.scheduler.resume, process, environment.random)
        case "hang up":
            server.cut_signals()
        case "wall" | "step back":
            clock.step_wall(fault.size)
        case "server leap":
            clock.leap(fault.size)
        case "server drift":
            clock.drift(fault.size)
            return clock.mend
        case _:
            return None
    return nothing


def nothing() -> None:
    """End a fault that needs no ending, such as a broken connection."""
