"""Records which assumption a fault has broken, for which names, and for which stretch of time.

Nothing is decided here: `excuses` says which check relies on which assumption.
"""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import Any, ClassVar, Protocol

from holdfast.contract import Capabilities
from holdfast.lab.history import Event

from ..faults import Fault
from ..plan import Plan
from ..scheduler import Scheduler

RECONNECT_S = 3.0
"""How long a client may need to notice that its connection for signals is broken, and to open another."""

LONG_AGO = -1e9  # finite, since histories are JSON

TRIPS, ORDERED_TRIPS = 300, 1000
"""The shortest TTL that outlasts a few slow messages in a row, as a multiple of the least delay.

The second is for several servers. A client has one connection to each, so one slow message delays all later ones.
"""

_ENDS = ("gave_up", "lost", "done", "refused", "failed", "unknown")


class Assumption(Enum):
    """Something that a guarantee takes for granted."""

    HOST_CLOCK = "a host's clock keeps time"
    ENGINE_CLOCK = "the engine's clock keeps time"
    NO_STEP_BACK = "the engine's clock is not set back"
    CLAIMS_KEPT = "the engine keeps its claims"
    ONE_PRIMARY = "there is one primary"
    DISKS_KEPT = "each node keeps its disk"
    NO_REBOOT = "the machine stays up"
    NO_EVICTION = "no holder is evicted"
    PLACES_KEPT = "no waiter is evicted"
    ALIVE = "nobody is killed or interrupted"
    RUNNING = "a process is not paused"
    CONNECTED = "the network delivers"
    SERVED = "the engine answers"
    QUICK = "no message is slow"
    ROOM = "a lease outlasts a few slow messages or lost races"


DELAYS = (Assumption.ALIVE, Assumption.RUNNING, Assumption.CONNECTED, Assumption.SERVED, Assumption.QUICK)
"""The assumptions on which only timely answers rest. A client needs a while to recover from their breach."""

_OF_SERVERS = {
    "forget": (Assumption.CLAIMS_KEPT, Assumption.SERVED),
    **dict.fromkeys(("failover", "rollback"), (Assumption.CLAIMS_KEPT, Assumption.ONE_PRIMARY, Assumption.SERVED)),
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


class Target(Protocol):
    """The part of a `Backend` that decides what a fault breaks."""

    capabilities: ClassVar[Capabilities]
    wild_faults: ClassVar[tuple[str, ...]]
    leases: ClassVar[bool]
    clock_reading_s: float

    def status(self) -> Iterator[tuple[str, str, int]]: ...

    def waits_for(self, host: int) -> bool: ...


def broken_by(fault: Fault, backend: Target) -> tuple[Assumption, ...]:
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
    return key.rpartition(":")[2]


@dataclass(slots=True, eq=False)
class Breach:
    """An assumption that did not hold for ``names`` from ``since`` to ``over``, with effects up to ``until``."""

    assumption: Assumption
    names: set[str]
    since: float
    over: float
    until: float
    spreads_until: float = -1.0
    """Up to this time, a name on which a claim or a call is made is affected too."""
    host: str = ""
    """The only host whose claims are affected, if there is one."""


def add_revived(breaches: Sequence[Breach], backend: Target) -> None:
    """After a step back, add the names of the claims that it has revived. Redis stores expired ones for a while."""
    for breach in breaches:
        if breach.assumption is Assumption.NO_STEP_BACK and backend.leases:
            breach.names |= {name_of(address) for address, _, _ in backend.status()}


class Breaches:
    """The breaches of one run, in ``all``. The run goes on adding to ``events`` and ``hosts``."""

    def __init__(self, plan: Plan, scheduler: Scheduler, events: Sequence[Event], hosts: Sequence[Any]) -> None:
        self._scheduler, self._events, self._hosts = scheduler, events, hosts
        self.all: list[Breach] = []
        self.claim_s = plan.ttl_s
        """How long a claim of this run lasts without a renewal. A wrong belief about it lasts no longer."""
        self._has_room = plan.least_ttl_s >= (TRIPS if plan.nodes == 1 else ORDERED_TRIPS) * plan.base_s
        self._recovery_s = plan.ttl_s + plan.patience_s + RECONNECT_S
        self._under_way: dict[str, Event] = {}
        self._events_read = 0
        self._contended: dict[str, Breach] = {}
        # For each server, the last step back of its clock, and when that clock has caught up.
        self._set_back_by: dict[int, tuple[Breach, float]] = {}
        self._used_at: dict[tuple[str, str], float] = {}  # by host and name

    def threatened(self, fault: Fault, backend: Target) -> list[Breach]:
        """Return what a fault will break if it applies. Call this first, while the engine still has its claims."""
        now, found = self._scheduler.now, list[Breach]()
        host, over = f"h{fault.on}" if fault.on >= 0 else "", now + fault.for_s
        if fault.kind == "pause" and backend.waits_for(fault.on):
            host = ""
        for assumption in broken_by(fault, backend):
            if assumption in DELAYS:
                found.append(self._delay(assumption, over, host))
                continue
            names = self._in_use(host)
            if not host and backend.leases:
                names |= {name_of(address) for address, _, _ in backend.status()}
            wrong_until = over
            if assumption in (Assumption.HOST_CLOCK, Assumption.ENGINE_CLOCK, Assumption.NO_STEP_BACK):
                # A client tells the server's time from its last reading and its own clock, so either error lasts.
                wrong_until += backend.clock_reading_s
            # A server that is down or has forgotten harms no claim that is made later.
            spreads_until = now if fault.kind in ("forget", "wipe", "reboot", "power cut") else wrong_until
            found.append(Breach(assumption, names, now, over, wrong_until + 1.01 * self.claim_s, spreads_until, host))
            if not host and fault.size < 0:
                self._set_back(fault, found[-1])
        return found

    def _set_back(self, fault: Fault, breach: Breach) -> None:
        """Let ``breach`` last until a clock has caught up that shows times again which it has shown before."""
        breach.names |= self._used_lately("")  # this brings back a claim that has expired, but is still stored
        before, behind_until = self._set_back_by.get(fault.on, (None, LONG_AGO))
        behind_s = -fault.size
        if before in self.all and behind_until > breach.since:  # the steps of one clock add up
            behind_s += behind_until - breach.since
            breach.names |= before.names
        breach.until += behind_s
        self._set_back_by[fault.on] = breach, breach.since + behind_s

    def delayed(self, assumption: Assumption, over: float, host: str = "") -> None:
        """Record a delay that is not among the faults of the plan, from now until ``over``."""
        self.all.append(self._delay(assumption, over, host))

    def slowed(self, arrives_at: float) -> None:
        """Record that a message which is sent now is slow."""
        self.delayed(Assumption.QUICK, arrives_at)
        if not self._has_room:
            self.delayed(Assumption.ROOM, arrives_at)

    def noticed_loss(self) -> None:
        """Record that a client learns only now of lost claims. It doubts each admission for a TTL, and nothing else."""
        now = self._scheduler.now
        self.all.append(Breach(Assumption.CLAIMS_KEPT, self._in_use(""), now, now, now, now + self.claim_s))

    def contended(self, address: str) -> None:
        """Record that a write to a queue has lost a race. Its retries can use up a lease that has no room."""
        if self._has_room:
            return
        now, name = self._scheduler.now, name_of(address)
        last = self._contended.get(name)
        if last is None or last.until < now:
            last = self._contended[name] = Breach(Assumption.ROOM, {name}, now, LONG_AGO, now)  # no bound counts anew
            self.all.append(last)
        last.until = now + self.claim_s

    def timed_out(self, host: str) -> None:
        """Record that a host has given up on a node's reply. The repetition can use up a lease that has no room."""
        if not self._has_room:
            now = self._scheduler.now
            self.all.append(Breach(Assumption.ROOM, self._in_use(host), now, LONG_AGO, now + self.claim_s, host=host))

    def evicted(self, assumption: Assumption, address: str, since: float, over: float) -> Breach:
        """Record that a claim is removed by force at some time of this stretch."""
        self.all.append(Breach(assumption, {name_of(address)}, since, over, over + 1.01 * self.claim_s))
        return self.all[-1]

    def claimed(self, host: str, address: str) -> None:
        """Record that a host has a claim now. The breaches that still spread affect its name."""
        self._used(host, name_of(address), self._scheduler.now)

    def covering(
        self, assumptions: Collection[Assumption], name: str, at: float, *, since: float | None = None, host: str = ""
    ) -> Breach | None:
        """Return a breach of one of ``assumptions`` for a name ``at`` a time, or at any time ``since`` then.

        With ``host``, the faults of other hosts do not count.
        """
        self._read_events()
        for breach in self.all:
            is_then = breach.since <= at and (at if since is None else since) <= breach.until
            is_theirs = not host or breach.host in ("", host)
            if is_then and is_theirs and name in breach.names and breach.assumption in assumptions:
                return breach
        return None

    def disturbed_until(self, key: str) -> float:
        """Return when the last breach so far for the name in ``key`` is over. Bounds in time count from then."""
        self._read_events()
        name = name_of(key)
        return max((breach.over for breach in self.all if name in breach.names), default=LONG_AGO)

    def _delay(self, assumption: Assumption, over: float, host: str) -> Breach:
        now, until, names = self._scheduler.now, over + self._recovery_s, self._in_use(host)
        # The request that removes a claim may still be under way when its client has forgotten the claim.
        return Breach(assumption, names | self._used_lately(host), now, over, until, until, host)

    def _used_lately(self, host: str) -> set[str]:
        lately = self._scheduler.now - 2 * self.claim_s
        return {name for (user, name), at in self._used_at.items() if host in ("", user) and at >= lately}

    def _used(self, host: str, name: str, at: float) -> None:
        self._used_at[host, name] = max(at, self._used_at.get((host, name), at))
        for breach in self.all:
            if breach.since <= at <= breach.spreads_until and breach.host in ("", host):
                breach.names.add(name)

    def _read_events(self) -> None:
        """Follow the calls in the history, since a waiter that polls or enters again has no claim in between."""
        events = self._events
        for event in events[self._events_read :]:
            if event["what"] in ("ask", "call") and "key" in event:
                self._under_way[event["id"]] = event
                self._used(event.get("who", ""), name_of(event["key"]), event["at"])
            elif event["what"] in _ENDS:
                self._under_way.pop(event["id"], None)
            elif event["what"] == "killed":
                self._under_way = {id: one for id, one in self._under_way.items() if one["who"] != event["who"]}
        self._events_read = len(events)

    def _in_use(self, only: str) -> set[str]:
        """Return the names on which the host ``only``, or else any, has claims or calls. A host's own name is one."""
        self._read_events()
        names = {name_of(one["key"]) for one in self._under_way.values() if only in ("", one.get("who"))}
        for host in self._hosts:
            if only in ("", host.name):
                names.add(host.name)
                if host.process is not None:
                    names |= {name_of(one.turnstile.address) for one in host.session.claim_states.values()}
        return names
