"""Tracks a group's members and their health, by comparing each listing with the last. No I/O."""

import contextlib
import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, cast

from ...errors import Misuse, shown
from ...model import NEVER_S, ClaimView, check_name
from ..locks.options import check_payload
from .failure_detector import MAX_PHI, HeartbeatHistory

MemberHealth = Literal["ALIVE", "SUSPECT", "GONE"]

LOOKS_PER_HEARTBEAT = 2
"""How often a group is polled in the shortest heartbeat interval of its members, so that none is missed."""

MAX_LOOKS_PER_HEARTBEAT = 16
"""The limit with the extra looks for heartbeats that are about to be overdue, when many members are late."""

EXPIRED_SHARE = 0.1
"""A member that vanishes with less than this share of its TTL left has probably expired. Its end is only estimated."""

NODE = b" holdfast.node="
"""A member with a weight or a zone stores its payload, then this, then ``[weight, zone]`` in JSON."""


class Member(NamedTuple):
    """A live process that has joined a group.

    ``owner`` is the name of the process. ``id`` is new each time the process joins. ``token`` is a sequence number:
    members that joined later have a higher one.
    """

    id: str
    owner: str
    payload: bytes
    token: int


def member_of(claim: ClaimView) -> Member:
    return Member(claim.id, claim.owner, split_payload(claim.payload)[0], claim.token)


def stored_payload(payload: bytes, weight: float, zone: str | None) -> bytes:
    """Add a node's weight and zone to a member's payload. Raises `Misuse` if one of the three is wrong."""
    check_payload(payload)
    if isinstance(weight, bool) or not isinstance(cast(object, weight), int | float) or not 0 < weight < NEVER_S:
        raise Misuse(f"weight must be a finite number above 0, not {shown(weight)}")
    if zone is not None:
        check_name(zone, "zone")
    elif weight == 1 and NODE not in payload:
        return payload
    return payload + NODE + json.dumps([weight, zone], separators=(",", ":")).replace(" ", r"\u0020").encode()


def split_payload(stored: bytes) -> tuple[bytes, tuple[float, str | None]]:
    """Undo `stored_payload`."""
    if NODE in stored:
        payload, _, node = stored.rpartition(NODE)
        with contextlib.suppress(ValueError, TypeError, RecursionError):
            weight, zone, *_ = json.loads(node)
            if isinstance(weight, int | float) and isinstance(zone, str | None):
                return payload, (weight, zone)
    return stored, (1.0, None)


class MemberEvent(NamedTuple):
    """Something that happened to a member of a group.

    JOINED: the member was seen for the first time. SUSPECT: it has sent no heartbeat for unusually long. ALIVE: it
    sends heartbeats again. LEFT: it left the group. GONE: its lease expired.
    """

    kind: Literal["JOINED", "SUSPECT", "ALIVE", "LEFT", "GONE"]
    member: Member


@dataclass(frozen=True, slots=True)
class GroupView:
    """The members of a group and their health at one moment.

    Two views are equal if the same members are alive and the same members are suspect.
    """

    alive: tuple[Member, ...] = ()
    suspects: tuple[Member, ...] = ()
    looked_at: float = field(default=0.0, compare=False)
    health: Mapping[str, tuple[MemberHealth, float]] = field(
        default_factory=dict[str, tuple[MemberHealth, float]], compare=False
    )
    """Each member's health and phi, by its id."""

    def state_of(self, member: Member | str) -> MemberHealth:
        return self._health_of(member)[0]

    def phi(self, member: Member | str) -> float:
        return self._health_of(member)[1]

    def _health_of(self, member: Member | str) -> tuple[MemberHealth, float]:
        return self.health.get(member if isinstance(member, str) else member.id, ("GONE", MAX_PHI))


@dataclass(slots=True)
class _KnownMember:
    member: Member
    heartbeats: HeartbeatHistory | None
    ends_at: float
    suspect: bool = False

    @property
    def phi(self) -> float:
        return 0.0 if self.heartbeats is None else self.heartbeats.phi


class Roster:
    """The members of a group, and which of them are alive."""

    def __init__(self, threshold: float, shows_renewals: bool, expiry_lag_s: float = 0.0) -> None:
        """Without ``shows_renewals``, every listed member counts as alive."""
        self.view = GroupView()
        self.check_in_s = NEVER_S
        """When to look again. A longer wait could miss a heartbeat, or delay the detection of a failure."""
        self._threshold = threshold
        self._shows_renewals = shows_renewals
        self._expiry_lag_s = expiry_lag_s
        self._known: dict[str, _KnownMember] = {}

    def update(self, claims: Iterable[ClaimView], now: float) -> list[MemberEvent]:
        """Take in a listing, and return an event for each member that has joined, left or changed its health."""
        claims = list(claims)
        present = {claim.id for claim in claims}
        vanished = [id for id in self._known if id not in present]
        events = [self._gone(self._known.pop(id), now) for id in vanished]
        for claim in claims:
            known = self._known.get(claim.id)
            if known is None:
                known = self._known[claim.id] = self._joined(claim, now)
                events.append(MemberEvent("JOINED", known.member))
            elif known.heartbeats is not None:
                known.heartbeats.observe(claim.remaining_s, now)
            known.ends_at = now + claim.remaining_s
            suspect = known.heartbeats is not None and known.heartbeats.suspect_in_s <= 0
            if suspect is not known.suspect:
                known.suspect = suspect
                events.append(MemberEvent("SUSPECT" if suspect else "ALIVE", known.member))
        listed = [self._known[claim.id] for claim in claims]
        self.view = GroupView(
            alive=tuple(known.member for known in listed if not known.suspect),
            suspects=tuple(known.member for known in listed if known.suspect),
            looked_at=now,
            health={known.member.id: ("SUSPECT" if known.suspect else "ALIVE", known.phi) for known in listed},
        )
        self.check_in_s = self._look_in_s(now)
        return events

    def _joined(self, claim: ClaimView, now: float) -> _KnownMember:
        member = member_of(claim)
        heartbeats = HeartbeatHistory(claim.remaining_s, now, self._threshold) if self._shows_renewals else None
        return _KnownMember(member, heartbeats, 0.0)

    def _gone(self, known: _KnownMember, now: float) -> MemberEvent:
        slack_s = EXPIRED_SHARE * known.heartbeats.length_s if known.heartbeats else 0.0
        return MemberEvent("LEFT" if now < known.ends_at - slack_s else "GONE", known.member)

    def _look_in_s(self, now: float) -> float:
        first_end_s = min((known.ends_at - now for known in self._known.values()), default=NEVER_S)
        first_end_s += self._expiry_lag_s  # a lease may be listed for that long with no time left
        histories = [known.heartbeats for known in self._known.values() if known.heartbeats is not None]
        if not histories:
            return first_end_s
        interval_s = min(history.interval_s for history in histories)
        suspect_in_s = min((history.suspect_in_s for history in histories if history.suspect_in_s > 0), default=NEVER_S)
        return min(
            first_end_s, interval_s / LOOKS_PER_HEARTBEAT, max(suspect_in_s, interval_s / MAX_LOOKS_PER_HEARTBEAT)
        )
