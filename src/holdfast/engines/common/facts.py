"""What `holdfast doctor` reads from an engine: the servers' settings, their clocks, and how long calls take.

The ``health.py`` of each engine reads these facts and changes nothing. `holdfast.doctor` judges them. A setting that
could not be read is listed with the reason, and never guessed.
"""

import importlib
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, NamedTuple

from ..._util import forks
from ..._util.clock import monotonic, wall
from ...contract import Engine, as_keeping_documents
from ...errors import HoldfastError, Unavailable

MAX_CALLS = 200
"""How many calls are measured at most. That is enough for a 99th percentile."""

CLOCK_READINGS = 8
"""How often a server's clock is read. The quickest call gives the most exact result."""


class ClockOffset(NamedTuple):
    """How far a server's clock is from this machine's, to within ``within_s``."""

    offset_s: float
    within_s: float


@dataclass(frozen=True, slots=True)
class NodeFacts:
    """The settings and the state of one server, for `holdfast doctor`."""

    where: str
    says: Mapping[str, str] = field(default_factory=dict[str, str])
    """What the server has reported, by its own names, such as "maxmemory"."""
    unread: Mapping[str, str] = field(default_factory=dict[str, str])
    """Settings that could not be read, and why."""
    clock: ClockOffset | None = None
    trips_s: Sequence[float] = ()
    """How long each measured round trip took."""
    pairs_s: Sequence[float] = ()
    """How long an uncontended lock takes, imitated by two reads of the same size."""
    trouble: str = ""
    """Why the server could not be reached, if it could not."""


class ServerAccess(NamedTuple):
    """The servers' hosts, and whether the client uses authentication and TLS."""

    hosts: tuple[str, ...]
    """The names or addresses of the servers, without ports."""
    login: bool
    """Whether the client identified itself, by a password or a certificate."""
    encrypted: bool
    verified: bool
    """Whether TLS checks the server's certificate and the host name in it."""


@dataclass(frozen=True, slots=True)
class EngineFacts:
    """The settings and state of an engine's servers."""

    engine: str
    nodes: Sequence[NodeFacts]
    says: Mapping[str, str] = field(default_factory=dict[str, str])
    """Facts about the whole deployment by name, such as how many sentinels answer."""
    unread: Mapping[str, str] = field(default_factory=dict[str, str])
    """Those that could not be read, with the reason."""
    ttl_s: float | None = None
    """The TTL, on engines where all leases of a client must have the same."""
    least_ttl_s: float = 0.0
    most_ttl_s: float | None = None
    access: ServerAccess | None = None
    """None if the engine uses no network, as with a SQLite file or a Unix socket."""


def read_facts(engine: Engine, *, timeout_s: float, measure_s: float) -> EngineFacts:
    """Read the settings and state of the servers behind ``engine``, such as Redis or etcd.

    Wait at most ``timeout_s`` seconds for each server, and spend ``measure_s`` seconds measuring response times. Raises
    `Unavailable`, `Misuse` or `Unsupported` if no server can be read.
    """
    name = engine.capabilities.engine
    if name == "memory":
        return EngineFacts(name, [NodeFacts("this process")], least_ttl_s=engine.capabilities.min_ttl_s)
    module = name if as_keeping_documents(engine) is None else "document"  # whose name is that of its backend
    with forks.importing():
        health = importlib.import_module(f"..{module}.health", __package__)
    facts: EngineFacts = health.read_facts(engine, timeout_s, measure_s)
    return facts


def ask_each(servers: Sequence[tuple[str, Callable[[], NodeFacts]]]) -> list[NodeFacts]:
    """Call the function of each address. A failure becomes a text in its result; if all fail, one is raised."""
    nodes: list[NodeFacts] = []
    refusal: HoldfastError | None = None
    for where, read in servers:
        try:
            nodes.append(read())
        except HoldfastError as error:
            if not isinstance(error, ConnectionError):
                # This error names the problem, such as a wrong password, which `Unavailable` would not.
                refusal = error
            nodes.append(NodeFacts(where, trouble=str(error)))
    if all(node.trouble for node in nodes):
        raise refusal or Unavailable("; ".join(dict.fromkeys(node.trouble for node in nodes)))
    return nodes


def measure(call: Callable[[], Any], measure_s: float, count: int = MAX_CALLS) -> list[float]:
    """Call a function repeatedly, and return how many seconds each call took.

    Measuring stops after `count` calls or `measure_s` seconds, whichever comes first. The first call is not measured,
    because it may be slower than all later calls.
    """
    call()
    until = monotonic() + measure_s
    took_s: list[float] = []
    while len(took_s) < count:
        started = monotonic()
        call()
        ended = monotonic()
        took_s.append(ended - started)
        if ended >= until:
            break
    return took_s


def clock_offset(read: Callable[[], float], resolution_s: float = 0.0) -> ClockOffset:
    """Measure how far a server's clock is ahead of this machine's clock, in seconds.

    ``read`` returns the server's time in seconds since 1970, which is exact to ``resolution_s`` seconds.
    """
    readings: list[ClockOffset] = []
    for _ in range(CLOCK_READINGS):
        sent = wall()
        started = monotonic()
        server_time = read()
        took_s = monotonic() - started
        offset_s = server_time + resolution_s / 2 - (sent + took_s / 2)
        readings.append(ClockOffset(offset_s, took_s / 2 + resolution_s / 2))
    return min(readings, key=lambda reading: reading.within_s)


def one_line(text: object) -> str:
    """Return a text with all line breaks and repeated spaces replaced by single spaces."""
    return " ".join(str(text).split())
