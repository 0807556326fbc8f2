"""Defines `Fault`, and draws those that strike at a step of a protocol instead of at a time.

These strike at chosen kinds of request, round or signal, for 0.3 to 2.5 TTLs: before the request is sent, after the
server has applied it, before the reply is read, or before it is used.
"""

from collections.abc import Iterator, Sequence
from random import Random
from typing import NamedTuple

SERVER = -1
"""The number that identifies the first server as the target of a simulated fault (in `Fault.on`).

Servers are numbered -1, -2, -3 and so on. Client machines are numbered 0, 1, 2 and so on.
"""

SENDS = "before it is sent"
APPLIED = "after the server applied it"
ARRIVES = "before the reply is read"
USES = "before the reply is used"

SIGNAL = "signal"
"""The kind of step of a message that answers no request. It has only the moments `APPLIED` and `ARRIVES`."""

OF_ROUTES = ("lose", "double", "cut there", "cut back", "mute", "deaf", "late there", "late back")
"""The faults of the network. The last two delay only the next message, so that later ones can overtake it."""

AT_MOMENTS = {
    SENDS: ("pause", "kill", "cut there", "mute", "late there", "late there", "double"),
    APPLIED: ("pause", "kill", "cut back", "deaf", "late back", "late back", "mute", "interrupt"),
    ARRIVES: ("pause", "pause", "kill", "mute", "interrupt"),
    USES: ("pause", "pause", "kill", "cut there", "mute"),
}
"""What can happen to a host at each moment."""

OF_SERVERS = ("halt", "bounce", "crash", "wipe", "forget", "failover")
"""The faults of a server that may follow directly after it applied a request, if the run can have them at all."""

LEASES = (0.3, 0.6, 0.9, 0.9, 1.1, 1.1, 1.4, 2.5)
"""How long a fault at a step lasts, in TTLs."""

SKIPS = (0, 0, 0, 1, 1, 2, 3, 5)


class Fault(NamedTuple):
    """A fault to inject into a simulated run. It starts at time ``at``, affects the machine ``on``,
    and lasts ``for_s`` seconds.

    The meaning of ``size`` depends on ``kind``. For lost or duplicated messages, it is the fraction of messages
    affected. For a clock jump, it is the jump in seconds. For clock drift, it is the clock's speed, where 1 is normal.

    A fault with a ``step`` only begins to wait at ``at``, for up to ``within_s`` seconds. It lets ``skips`` requests of
    that kind pass, and strikes when the next one reaches ``moment``. The requests of host ``on`` and of all higher ones
    count, since a rare step would seldom fall to one chosen host. A fault of a server counts those of all hosts.
    """

    at: float
    kind: str
    on: int
    for_s: float = 0.0
    size: float = 0.0
    step: str = ""
    moment: str = ""
    skips: int = 0
    within_s: float = 0.0

    @property
    def until(self) -> float:
        """The time at which the fault is healed at the latest."""
        return self.at + self.within_s + self.for_s


def at_steps(
    random: Random,
    steps: Sequence[str],
    of_servers: Sequence[tuple[str, int]],
    lasts_s: float,
    ttls_s: Sequence[float],
) -> Iterator[Fault]:
    """Yield faults for some of the ``steps``. ``of_servers`` are the kinds and targets of those that servers may have.

    Each kind of request has the same chance, however seldom it is sent. A kind that the run never sends costs nothing.
    """
    share = random.choice((0.2, 0.4, 0.7))
    for step in steps:
        if random.random() >= share:
            continue
        moment = random.choice((APPLIED, ARRIVES) if step == SIGNAL else (SENDS, APPLIED, APPLIED, ARRIVES, USES))
        kind, on = random.choice(AT_MOMENTS[moment]), random.choice((0, 0, 1))
        if moment == APPLIED and of_servers and random.random() < 0.15:
            kind, on = random.choice(of_servers)
        for_s = random.choice(ttls_s) * random.choice(LEASES) * random.uniform(0.9, 1.1) * (kind != "interrupt")
        at = random.choice((0.0, 0.0, random.uniform(0.0, lasts_s / 2)))
        size, skips = float(kind == "double"), random.choice(SKIPS)
        yield Fault(round(at, 6), kind, on, round(for_s, 6), size, step, moment, skips, round(lasts_s - at, 6))
