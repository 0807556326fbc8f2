"""Defines `Plan`, which holds the settings and the fault schedule of one simulated run.

A plan is generated from a random seed, and can be saved as JSON. If a run fails, its plan can be simplified step by
step to find a smaller example of the failure.

Each seed has one or two TTLs, and holds of up to eight of them. Three of four have three or four hosts, and one in ten
idles for up to 30 hours. Each has its own subset of these faults:

- clocks: drift by up to 0.49 %, so that two differ by less than a lease's margin of 1 %; wall clocks of hosts jump, and
  those of servers step back, by up to an hour.
- network: messages are delayed, reordered, lost, duplicated, or blocked in one direction.
- hosts are paused, killed at any await, and restarted; waits are interrupted.
- servers are paused and restarted; connections for signals break.
- an operator evicts holders and waiters, with the code of ``holdfast evict``.
- a quorum: a minority restarts with an empty disk.
- PostgreSQL: a crash undoes the commits that were not on disk; transactions deadlock.
- SQLite: a process stops or dies in a write, or before its signals; the disk fails; the machine sleeps, reboots or
  loses power.
- a store: nodes pause, refuse writes, or restart with old data or none; one is away for up to 2.6 graces, or all are,
  after one has missed writes.

Three of four seeds are *tame*: they stay within the protocols' assumptions. The fourth is *wild*. Clocks stop or step
forward, servers forget their holders, and a failover forgets the last writes while the old primary still answers some
hosts. Then a lock can have two holders, which is excused only for the names and the time that the fault concerns.

Cells survive those faults. Only a *rollback* takes their last writes too, and a short one spares the writers' leases.
It is drawn for the workloads whose checks do not rely on stored values, and it makes a run wild.

A fault at a random time seldom falls between a request and its reply, so faults also strike at chosen steps of a
protocol.
"""

import json
from collections.abc import Sequence
from dataclasses import asdict, dataclass, replace
from random import Random
from typing import Any, NamedTuple

from .clocks import DRIFT
from .constants import Choices, Drawn, draw
from .faults import OF_SERVERS, SENDS, SERVER, Fault, at_steps

KEYS = "xyz"
"""The names of the locks in a run. A run uses the first one, two or three."""


@dataclass(frozen=True, slots=True)
class Plan:
    """The settings and the fault schedule of one simulated run.

    If ``tame`` is true, clocks and servers behave as holdfast assumes, and all its guarantees must hold.
    Otherwise faults such as clock jumps may give a lock two holders. Fenced values must still refuse
    outdated writes in such a run.
    """

    protocol: str
    seed: int
    hosts: int
    rounds: int
    ttl_s: float
    least_ttl_s: float
    """Each claim has this TTL or ``ttl_s``, which is the longer one."""
    work_s: float
    think_s: float
    idle_until: float
    """The time before which no host begins the second half of its rounds. It is 0, or hours."""
    patience_s: float
    base_s: float
    has_slow_messages: bool
    """Whether a few messages take very long. Each is a disturbance, so without them agreement is checked longer."""
    nodes: int
    keys: int
    """The number of different locks in the run. A client picks one at random each time it needs a lock."""
    tasks: int
    """The number of concurrent tasks that do the work on each machine. With several, one client has
    several claims at once.
    """
    tame: bool
    rates: tuple[float, ...]
    """The speed of each machine's clock, where 1.0 is exact. The client machines come
    first, followed by the servers.
    """
    faults: tuple[Fault, ...]
    constants: Drawn
    """The constants of the product that have other values in this run."""
    uses_defaults: bool = True
    """Whether some hosts leave options to their defaults. A saved plan in which all were named has False."""
    may_have_slow_store: bool = True
    """Whether the seed may draw a document store with slow writes."""

    def but(self, **changes: Any) -> Plan:
        """Return a copy of this object in which the fields given as keyword arguments are replaced."""
        return replace(self, **changes)

    @property
    def permits(self) -> tuple[int, int]:
        """The number of permits of each simulated semaphore, as a pair: before and after the semaphore is resized.

        In half of the runs there is no resizing, and the two numbers are equal.
        """
        few = 2 + self.seed % 3
        return ((few, few), (few, few + 2), (few, few), (few + 2, few))[self.seed // 3 % 4]

    def has(self, *kinds: str) -> bool:
        """Return whether the run has a fault of one of these kinds."""
        return any(fault.kind in kinds for fault in self.faults)

    @property
    def calm_at(self) -> float:
        """The time at which the last fault is healed."""
        return max((fault.until for fault in self.faults), default=0.0)

    def dump(self) -> str:
        """Return these simulation settings as a JSON string, which `load` can read back."""
        return json.dumps(asdict(self))

    @classmethod
    def load(cls, text: str) -> Plan:
        """Create the settings of a simulated run from a JSON string that `dump` returned."""
        fields = json.loads(text)
        fields["faults"] = tuple(Fault(*fault) for fault in fields["faults"])
        fields["rates"] = tuple(fields["rates"])
        fields["constants"] = tuple(map(tuple, fields["constants"]))
        return cls(**fields)


OF_HOSTS = ("pause", "kill", "lose", "double", "cut there", "cut back", "mute", "deaf", "interrupt", "wall")
WILD = ("suspend", "drift")
FORGETS = ("forget", "failover", "rollback")
STEPS = ("wall", "step back")
HOST_COUNTS = (2, 2, 3, 3, 3, 3, 3, 4)
KEY_COUNTS = (1, 1, 1, 1, 1, 1, 2, 3)
LEAST_TTL_S = 0.2
IDLE_SHARE = 0.1


class Ranges(NamedTuple):
    """What a workload and its backend allow a seed to draw."""

    most_rounds: int
    nodes: Sequence[int]
    ttls_s: Sequence[float]
    tasks: Sequence[int]
    work_shares: Sequence[float]
    """How long a holder works on average, in TTLs."""
    favoured: Sequence[str]
    """The kinds of fault that a run has more often, if it can have them at all."""
    round_s: float
    """How long a round takes besides its work and its waiting."""
    idles: bool
    server_faults: Sequence[str]
    wild_server_faults: Sequence[str]
    evictions: Sequence[str]
    steps: Sequence[str]
    """The kinds of request and of round at which faults may strike."""
    server_faults_at_steps: bool
    has_rollbacks: bool
    constants: Choices


def make(protocol: str, seed: int, ranges: Ranges) -> Plan:
    """Return the settings, constants and faults that a seed draws. One run in four is wild."""
    random = Random(f"{protocol}:{seed}")
    servers = random.choice(ranges.nodes)
    hosts = random.choice(HOST_COUNTS)
    rounds = min(ranges.most_rounds, random.choice((1, 1, 1, 2, 2, 3)))
    ttl_s = random.choice(ranges.ttls_s)
    least_ttl_s = max(min(ttl_s, LEAST_TTL_S), ttl_s * random.choice((1.0, 1.0, 0.5, 0.2)))
    work_s = ttl_s * random.choice(ranges.work_shares)
    base_s = min(least_ttl_s / 100, random.choice((0.0002, 0.001, 0.005, 0.02)))
    tame = random.random() < 0.75
    rates = tuple(_rate(random) for _ in range(hosts + servers))
    think_s = random.choice((0.0, 0.0, work_s, ttl_s))
    lasts_s = rounds * (hosts * work_s + think_s + 8 * base_s + ranges.round_s)
    kinds = _kinds(random, ranges, tame=tame)
    count = random.choice((0, 1, 2, 2, 3, 4, 6))
    faults = [_fault(random, kinds, hosts, servers, lasts_s, ttl_s) for _ in range(count)]
    if faults:  # so that some runs have none at all
        of_servers = _at_steps_of_servers(kinds, servers) if ranges.server_faults_at_steps else []
        stream = Random(f"{protocol}:{seed}:steps")
        faults += at_steps(stream, ranges.steps, of_servers, lasts_s + ttl_s, (least_ttl_s, ttl_s, ttl_s))
    if ranges.has_rollbacks:
        faults = [fault._replace(kind="rollback") if fault.kind == "failover" else fault for fault in faults]
        rollbacks = _rollbacks(Random(f"{protocol}:{seed}:rollbacks"), lasts_s, least_ttl_s)
        faults += rollbacks
        tame = tame and not rollbacks
    # A server that has lost data takes its next tokens from its wall clock, which therefore must not be set back.
    if any(fault.kind in FORGETS for fault in faults):
        faults = [fault for fault in faults if not (fault.kind in STEPS and fault.on <= SERVER)]
    if tame and faults and ranges.evictions:  # only with other faults, so that some runs have none at all
        faults += _evictions(Random(f"{protocol}:{seed}:evictions"), ranges.evictions, lasts_s, ttl_s)
    idle_until = 0.0
    if ranges.idles and random.random() < IDLE_SHARE:
        rounds, idle_until = max(2, rounds), round(3600 * random.choice((0.3, 1.1, 5.0, 30.0)) + lasts_s, 6)
        faults = [fault._replace(at=fault.at + random.choice((0.0, idle_until))) for fault in faults]
    return Plan(
        protocol, seed, hosts, rounds, ttl_s, least_ttl_s, work_s, think_s, idle_until,
        patience_s=random.choice((2.0, 5.0)) if ttl_s < 5 else 5.0, base_s=base_s, nodes=servers,
        has_slow_messages=Random(f"{protocol}:{seed}:slow").random() < 0.5,
        keys=random.choice(KEY_COUNTS), tasks=random.choice(ranges.tasks), tame=tame, rates=rates,
        faults=tuple(sorted(faults)), constants=draw(Random(f"{protocol}:{seed}:constants"), ranges.constants),
    )  # fmt: skip


def _kinds(random: Random, ranges: Ranges, *, tame: bool) -> list[tuple[str, int | None]]:
    """Return the kinds of fault that a run may have, each with `SERVER` or None for a host.

    A run has only a subset, so that it has several faults of one kind more often than a draw from all would give.
    """
    kinds: list[tuple[str, int | None]] = [(kind, None) for kind in OF_HOSTS]
    kinds += [(kind, SERVER) for kind in ranges.server_faults]
    if not tame:
        kinds += [(kind, None) for kind in WILD] * 3
        kinds += [(kind, SERVER) for kind in ranges.wild_server_faults] * 3
    share = random.choice((0.2, 0.5, 1.0))
    chosen = {kind for kind in dict.fromkeys(kinds) if random.random() < share}
    favoured = [kind for kind in kinds if kind[0] in ranges.favoured]
    return ([kind for kind in kinds if kind in chosen] or kinds) + 3 * favoured


def _at_steps_of_servers(kinds: Sequence[tuple[str, int | None]], nodes: int) -> list[tuple[str, int]]:
    """Return those of a run's kinds of fault that can hit a server at a step, each with every possible target."""
    return [
        (kind, SERVER - node)
        for kind, _ in dict.fromkeys(kinds)
        if kind in OF_SERVERS
        for node in range(_targets(kind, nodes))
    ]


def _targets(kind: str, nodes: int) -> int:
    """Return how many of the servers a fault may hit. Only a minority may lose its data."""
    return (nodes - 1) // 2 if kind == "wipe" else nodes


def _rate(random: Random) -> float:
    """Return a random speed for a healthy simulated clock, between ``1 - DRIFT`` and ``1 + DRIFT``."""
    return 1.0 + DRIFT * random.choice((0.0, -1.0, 1.0, random.uniform(-1, 1)))


def _evictions(random: Random, kinds: Sequence[str], lasts_s: float, ttl_s: float) -> list[Fault]:
    """Return up to three random faults that each remove clients from a lock by force.

    ``random`` should be a generator used only for this purpose. Adding these faults then does not change the other
    random choices of the simulated run.
    """
    count = random.choice((0, 0, 0, random.randint(1, 3)))
    return [
        Fault(round(random.uniform(0.0, lasts_s), 6), random.choice(kinds), SERVER, round(ttl_s, 6))
        for _ in range(count)
    ]


def _rollbacks(random: Random, lasts_s: float, ttl_s: float) -> list[Fault]:
    """Return up to three rollbacks that are too short to end a lease. Some begin just before a write is sent."""
    rollbacks: list[Fault] = []
    for _ in range(random.choice((0, 1, 1, 2, 3))):
        at = round(random.uniform(0.0, lasts_s), 6)
        lag_s = round(ttl_s * random.choice((0.02, 0.1, 0.3)), 6)
        rollback = Fault(at, "rollback", SERVER, lag_s)
        match random.choice(("at any time", "put", "open")):
            case "put":
                rollback = rollback._replace(step="put", moment=SENDS, within_s=round(lasts_s - at, 6))
            case "open":  # most holders open their cells as the run begins
                skips = random.randrange(4)
                rollback = rollback._replace(at=0.0, step="open", moment=SENDS, skips=skips, within_s=round(lasts_s, 6))
            case _:
                pass
        rollbacks.append(rollback)
    return rollbacks


def _fault(
    random: Random, kinds: Sequence[tuple[str, int | None]], hosts: int, nodes: int, lasts_s: float, ttl_s: float
) -> Fault:
    """Return a random fault for a simulated run with ``hosts`` client machines and ``nodes`` servers.

    Each item of ``kinds`` is a fault's name and its target: `SERVER` for a server, or None for a client machine. The
    fault starts within the first ``lasts_s`` seconds. Its duration is scaled to the lease TTL ``ttl_s``.
    """
    kind, whom = random.choice(kinds)
    on = random.randrange(hosts) if whom is None else SERVER - random.randrange(_targets(kind, nodes))
    for_s = ttl_s * random.choice((0.1, 0.5, 1.0, 1.5, 2.5)) * random.uniform(0.5, 1.0)
    size = 0.0
    match kind:
        case "lose" | "double":
            size = random.choice((0.1, 0.3, 0.6))
        case "wall":
            for_s, size = 0.0, random.choice((-3600.0, -5.0, 5.0, 3600.0))
        case "step back":
            for_s, size = 0.0, -random.choice((3600.0, 5.0, ttl_s * random.random()))
        case "interrupt" | "hang up":
            for_s = 0.0
        case "drift" | "server drift":
            size = random.choice((0.1, 0.5, 0.9, 1.1, 3.0))
        case "server leap":
            for_s, size = 0.0, ttl_s * random.uniform(0.5, 3.0)
        case _:
            pass
    return Fault(round(random.uniform(0.0, lasts_s), 6), kind, on, round(for_s, 6), round(size, 6))
