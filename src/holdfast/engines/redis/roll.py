"""The roll: a list of a primary's replicas, which clients with ``wait_replicas=strict`` keep in the marker. No I/O.

After a failover, `succession.has_all_acknowledged` asks the replicas on the roll whether the successor lacks a write.
That proof needs two things to hold before the failover, and `RollKeeper` sees to both:

- An acknowledgement counts only if it comes from a replica on the roll. Nobody would ask any other.
- A client without the option counts no grant until a replica knows of that client. The marker notes such a client,
  but a note that stays on the primary dies with it.
"""

import math
from collections.abc import Generator, Mapping, Sequence
from typing import Any, NamedTuple, cast

from ..._transport.names import is_numeric
from ..._transport.redis.protocol import ROLE, Command, WaitCommand, wait_command
from ..._transport.redis.target import RedisTarget
from ..._util.clock import monotonic
from ...continuity import LONGEST_RECOVERY_DELAY_S
from ...errors import OutcomeUnknown
from .marker import Markers, Place
from .marker_scripts import ECHO, KEPT_S, NOTE, MarkerField
from .marker_sighting import Sighting
from .queries import Query

ROLL_S = 5.0
"""How often one of the strict clients writes the roll. An outdated roll causes a recovery delay, and no other harm."""

ANNOUNCED_S = KEPT_S / 2
"""For how long a client without the option relies on one note of it. The note rules out a proof for `KEPT_S`."""

ANNOUNCE_WAIT_S = 1.0
"""How long a replica has to acknowledge that note."""


class ListedServer(NamedTuple):
    """A server that a Sentinel lists in the service."""

    target: RedisTarget
    run: bytes
    """The last known id of its process, or empty."""
    is_known_to_majority: bool


type Listing = Mapping[str, ListedServer]
"""The servers beside the primary, by address, also those that are down. A majority of the Sentinels has answered."""


class Roll(NamedTuple):
    """A primary's address, and the id of each replica's process by address. An id that is not known is empty."""

    primary: str
    replicas: Mapping[str, bytes]

    def encode(self) -> str:
        return " ".join([self.primary, *(f"{where}={run.decode()}" for where, run in self.replicas.items())])

    def has_address(self, where: str) -> bool:
        return where == self.primary or where in self.replicas


def roll_in(found: Sighting) -> Roll | None:
    """Return the marker's roll, or None if it has none."""
    if not found.roll:
        return None
    primary, *entries = found.roll.decode().split(" ")
    pairs = (entry.rpartition("=") for entry in entries)
    return Roll(primary, {where: run.encode() for where, _, run in pairs})


class RollKeeper:
    """One link's part in the roll. A strict client writes the roll, and any other client announces itself."""

    def __init__(self, markers: Markers) -> None:
        self.roll: Roll | None = None
        self.must_announce = False
        """Whether `announce` has to succeed before a grant counts."""
        self._markers = markers
        self._marker = b"", 0  # the ``run`` and ``born`` of the last sighting
        self._announced = self._marker, -math.inf  # the marker whose note a replica has, and until when that is enough

    def see(self, found: Sighting) -> None:
        """Learn what a check has found."""
        self.roll = roll_in(found)
        self._marker = found.run, found.born
        marker, until = self._announced
        is_announced = marker == self._marker and monotonic() < until
        has_strict_clients = self.roll is not None and found.age_s(found.rolled) < KEPT_S
        self.must_announce = has_strict_clients and not self._markers.is_strict and not is_announced

    def is_due(self, found: Sighting) -> bool:
        """Return whether this client has to write a new roll."""
        # The proof needs the former primary's roll.
        awaits_proof = found.promoted != found.intact and found.age_s(found.promoted) < LONGEST_RECOVERY_DELAY_S
        return self._markers.is_strict and found.age_s(found.rolled) >= ROLL_S and not awaits_proof

    def write(self, place: Place, found: Sighting, listing: Listing | None) -> Generator[Query, list[Any]]:
        """Write the roll of the primary at ``place``."""
        # Without a new roll, the time is noted all the same. Otherwise every check of every client would ask again.
        note: list[str | int] = [MarkerField.ROLLED, found.now]
        # The proof hears from a majority of the Sentinels. So it learns of every replica that any roll has had.
        replicas = {where: server.run for where, server in (listing or {}).items() if server.is_known_to_majority}
        if replicas:  # with an empty roll, as for a moment after SENTINEL RESET, no acknowledgement would count
            self.roll = Roll(place.where, replicas)
            note += MarkerField.ROLL, self.roll.encode()
        yield Query(None, [self._markers.call(NOTE, place.part, *note)])

    def must_discount(self, bodies: Sequence[Command]) -> bool:
        """Return whether a WAIT among ``bodies`` needs `discount`, and so the primary's reply to `ROLE`."""
        return self._markers.is_strict and any(type(body) is WaitCommand for body in bodies)

    def discount(self, bodies: Sequence[Command], replies: Sequence[Any], acknowledged: int, role: Any) -> list[Any]:
        """Return ``replies``, with each WAIT counting only the replicas on the roll.

        A WAIT after all ``bodies`` has counted ``acknowledged``. WAIT does not say which replicas those were,
        so each replica that is not on the roll is subtracted.
        """
        strangers = self._count_strangers(role)
        if not strangers:
            return list(replies)
        on_roll = int(max(0, acknowledged - strangers))
        return [on_roll if type(body) is WaitCommand else reply for body, reply in zip(bodies, replies, strict=True)]

    def _count_strangers(self, role: Any) -> float:
        """Return how many replicas are not on the roll, by the primary's reply to `ROLE`. Infinity means unknown."""
        roll = self.roll
        if roll is None:
            return 0
        if type(role) is not list or role[0] != b"master":
            return math.inf
        replicas = cast("list[list[bytes]]", role[2])
        addresses = [(host.decode(), int(port)) for host, port, _ in replicas]
        # The Sentinels may list a replica by its IP address although it announces a name. Those can only be counted.
        unlisted = sum(is_numeric(host) and not roll.has_address(f"{host}:{port}") for host, port in addresses)
        return max(unlisted, len(addresses) - len(roll.replicas))

    def announce(self, where: str) -> Generator[Query, list[Any], OutcomeUnknown | None]:
        """Wait until a replica has the marker's note of this client. Return None, or else why no grant counts."""
        marker = self._marker
        until = monotonic() + ANNOUNCED_S
        # The note may have come on another connection. The echo follows it, and makes WAIT cover it.
        echo = self._markers.call(ECHO, None, 0)
        echoed, acknowledged, role = yield Query(None, [echo, wait_command(1, ANNOUNCE_WAIT_S), ROLE])
        # A user who may not send ROLE is not locked out for that.
        strangers = self._count_strangers(role) if type(role) is list else 0
        if type(echoed) is not int or type(acknowledged) is not int or acknowledged <= strangers:
            return OutcomeUnknown(
                f"Redis at {where} has replied, but no replica has confirmed that. Other clients of this namespace use "
                "wait_replicas=strict, and would not wait after a failover: start a replica, and give all clients the "
                "same URL"
            )
        self._announced = marker, until
        self.must_announce = marker != self._marker
        return None
