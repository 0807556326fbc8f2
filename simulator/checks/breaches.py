"""Records which assumption a fault has broken, for which names, and for which stretch of time.

Nothing is decided here: `excuses` says which check relies on which assumption.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from enum import Enum
from typing import TYPE_CHECKING

from ..faults import Fault

if TYPE_CHECKING:
    from ..backends.base import Backend
    from ..environment import Environment

RECONNECT_S = 3.0
"""How long a client may need to notice that its connection for signals is broken, and to open another."""


class Assumption(Enum):
    """Something that a guarantee takes for granted."""

    HOST_CLOCK = "a host's clock keeps time"
    ENGINE_CLOCK = "the engine's clock keeps time"
    NO_STEP_BACK = "the engine's clock is not set back"
    CLAIMS_KEPT = "the engine keeps its claims"
    ONE_PRIMARY = "there is one primary"
    DISKS_KEPT = "each node keeps its disk"
    NO_REBOOT = "the machine stays up"
    NO_EVICTION = "nobody is evicted"
    ALIVE = "nobody is killed or interrupted"
    RUNNING = "a process is not paused"
    CONNECTED = "the network delivers"
    SERVED = "the engine answers"
    QUICK = "no message is slow"


DELAYS = (Assumption.ALIVE, Assumption.RUNNING, Assumption.CONNECTED, Assumption.SERVED, Assumption.QUICK)
"""The assumptions on which only timely answers rest. A client needs a while to recover from their breach."""

_OF_SERVERS = {
    "forget": (Assumption.CLAIMS_KEPT, Assumption.SERVED),
    "failover": (Assumption.CLAIMS_KEPT, Assumption.ONE_PRIMARY, Assumption.SERVED),
    "wipe": (Assumption.DISKS_KEPT, Assumption.SERVED),
    "step back": (Assumption.NO_STEP_BACK,),
    **dict.fromkeys(("reboot", "power cut"), (Assumption.NO_REBOOT, Assumption.ALIVE)),
    **dict.fromkeys(("sleep", "pause in a write", "pause before signals"), (Assumption.RUNNING,)),
    **dict.fromkeys(("kill in a write", "kill before signals"), (Assumption.ALIVE,)),
}
_OF_HOSTS = {
    "pause": (Assumption.RUNNING,),
    "suspend": (Assumption.HOST_CLOCK, Assumption.RUNNING),
    "drift": (Assumption.HOST_CLOCK,),
    "wall": (),
    **dict.fromkeys(("kill", "interrupt"), (Assumption.ALIVE,)),
}


def broken_by(fault: Fault, backend: Backend) -> tuple[Assumption, ...]:
    """Return the assumptions that a fault breaks. An eviction breaks one only when it removes a claim."""
    if fault.kind.startswith("evict"):
        return ()
    if fault.on >= 0:
        broken = _OF_HOSTS.get(fault.kind, (Assumption.CONNECTED,))
    elif fault.kind in ("server drift", "server leap", "wall"):
        return (Assumption.ENGINE_CLOCK,) if fault.kind in backend.wild_faults else ()
    else:
        broken = _OF_SERVERS.get(fault.kind, (Assumption.SERVED,))
    cuts = {Assumption.RUNNING, Assumption.CONNECTED, Assumption.SERVED} & set(broken)
    if cuts and backend.leases and backend.capabilities.tied and fault.kind != "deadlocks":
        return (*broken, Assumption.CLAIMS_KEPT)  # with ``ends_with_connection``, a claim goes with its connection
    return broken


def name_of(key: str) -> str:
    """Return the name that a user gave to a turnstile, or to what it guards: ``x`` for ``lock:x``."""
    return key.partition(":")[2] or key


@dataclass(slots=True)
class Breach:
    """An assumption that did not hold for ``names``, from ``since`` until its effects were over."""

    assumption: Assumption
    names: set[str]
    since: float
    until: float
    spreads_until: float = -1.0
    """Up to this time, a name on which a claim is made is affected too."""
    host: str = ""
    """The only host whose claims are affected, if there is one."""

    def covers(self, name: str, at: float) -> bool:
        return name in self.names and self.since <= at <= self.until


class Breaches:
    """The breaches of one run, in ``all``."""

    def __init__(self, environment: Environment) -> None:
        plan = environment.plan
        self._environment = environment
        self.all: list[Breach] = []
        self.claim_s = plan.ttl_s
        """How long a claim of this run lasts without a renewal. A wrong belief about it lasts no longer."""
        self._recovery_s = plan.ttl_s + plan.patience_s + RECONNECT_S

    def threatened(self, fault: Fault, backend: Backend) -> list[Breach]:
        """Return what a fault will break if it applies. Call this first, while the engine still has its claims."""
        now, found = self._environment.scheduler.now, list[Breach]()
        host = f"h{fault.on}" if fault.on >= 0 else ""
        for assumption in broken_by(fault, backend):
            names, over = self._in_use(host), now + fault.for_s
            if assumption in DELAYS:
                found.append(Breach(assumption, names, now, over + self._recovery_s, over + self._recovery_s, host))
                continue
            if not host and backend.leases:
                names |= {name_of(address) for address, _, _ in backend.status()}
            if not host and fault.size < 0:  # the clock shows times again that it has shown before
                over -= fault.size
            # A server that is down or has forgotten harms no claim that is made later.
            spreads_until = now if fault.kind in ("forget", "wipe", "reboot", "power cut") else over
            if assumption is Assumption.ENGINE_CLOCK:
                over = spreads_until = over + backend.clock_reading_s
            found.append(Breach(assumption, names, now, over + 1.01 * self.claim_s, spreads_until, host))
        return found

    def slowed(self, arrives_at: float) -> None:
        """Record that a message which is sent now is slow."""
        now, until = self._environment.scheduler.now, arrives_at + self._recovery_s
        self.all.append(Breach(Assumption.QUICK, self._in_use(""), now, until, until))

    def evicted(self, address: str, since: float, until: float) -> None:
        """Record that a claim which may have been admitted was removed by force at some time of this stretch."""
        self.all.append(Breach(Assumption.NO_EVICTION, {name_of(address)}, since, until + 1.01 * self.claim_s))

    def claimed(self, host: str, address: str) -> None:
        """Add the name of a new claim to the breaches that still spread."""
        now = self._environment.scheduler.now
        for breach in self.all:
            if now <= breach.spreads_until and breach.host in ("", host):
                breach.names.add(name_of(address))

    def covering(self, assumptions: Iterable[Assumption], name: str, at: float) -> Assumption | None:
        """Return the first of ``assumptions`` that was broken for a name at a time, or None."""
        broken = {breach.assumption for breach in self.all if breach.covers(name, at)}
        return next((assumption for assumption in assumptions if assumption in broken), None)

    def _in_use(self, only: str) -> set[str]:
        """Return the names on which the host ``only``, or else any host, has claims. A host's own name is one too."""
        names = set[str]()
        for host in self._environment.hosts:
            if host.process is not None and only in ("", host.name):
                names |= {host.name, *(name_of(one.turnstile.address) for one in host.session.claim_states.values())}
        return names
