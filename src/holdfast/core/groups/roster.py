"""Tracks which processes belong to a group and whether they seem alive, by comparing each member
list with the previous one.

A member's health is only a hint, useful for routing requests. It never decides who owns a resource: only leases do.
This module does no I/O and reads no clock.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from ...model import NEVER_S, ClaimView
from .failure_detector import MAX_PHI, HeartbeatHistory

MemberHealth = Literal["ALIVE", "SUSPECT", "GONE"]

LOOKS_PER_HEARTBEAT = 2
"""How many times per heartbeat interval to poll a group's member list, so that no heartbeat is missed. The member with
the fastest heartbeat sets the interval.
"""

MAX_LOOKS_PER_HEARTBEAT = 16
"""The maximum number of times per heartbeat interval to poll a group's member list.

An extra poll is made whenever a member's heartbeat is about to become overdue. This limit keeps the polling rate down
when many members are late.
"""

EXPIRED_SHARE = 0.1
"""The margin for deciding whether a vanished group member left or died, as a fraction of its lease's TTL.

A member that vanishes with less time than this left on its lease probably let the lease expire. The margin is needed
because the expiry time is only an estimate.
"""


class Member(NamedTuple):
    """A live process that has joined a group.

    ``owner`` is the name of the process. ``id`` is new each time the process joins. ``token`` is a sequence number:
    members that joined later have a higher one.
    """

    id: str
    owner: str
    payload: bytes
    token: int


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
    """Maps each group member's id to its health and its suspicion level (phi). That level rises the longer the
    member sends no heartbeat.
    """

    def state_of(self, member: Member | str) -> MemberHealth:
        """Return whether a member of the group is ALIVE, SUSPECT (without a recent heartbeat) or GONE."""
        return self._health_of(member)[0]

    def phi(self, member: Member | str) -> float:
        """Return how strongly the process ``member`` is suspected of having failed (phi). The value grows
        while it sends no heartbeat.

        For example, a result of 3 means that a healthy process has a 1 in 1000 chance of such a long silence. An
        unknown process gets `MAX_PHI`.
        """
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

    def __init__(self, threshold: float, shows_renewals: bool) -> None:
        """Create an empty list of processes, to track which of them still renew their leases and so seem alive.

        The higher ``threshold`` is, the later a silent process is suspected of having failed; see `FailureDetector`.

        Pass ``shows_renewals=False`` if the server does not report renewals. Every listed process then counts as alive.
        """
        self.view = GroupView()
        self.check_in_s = NEVER_S
        """How many seconds to wait before fetching the group's member list again. A longer wait could miss a heartbeat,
        or delay the detection of a failure.
        """
        self._threshold = threshold
        self._shows_renewals = shows_renewals
        self._known: dict[str, _KnownMember] = {}

    def update(self, claims: Iterable[ClaimView], now: float) -> list[MemberEvent]:
        """Update the known members of the group from ``claims``, a fresh listing with one entry per member. Return an
        event for each member that has joined, left, or changed its health since the previous listing.
        """
        claims = list(claims)
        present = {claim.id for claim in claims}
        events = [self._gone(self._known.pop(id), now) for id in [id for id in self._known if id not in present]]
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
            tuple(known.member for known in listed if not known.suspect),
            tuple(known.member for known in listed if known.suspect),
            now,
            {known.member.id: ("SUSPECT" if known.suspect else "ALIVE", known.phi) for known in listed},
        )
        self.check_in_s = self._look_in_s(now)
        return events

    def _joined(self, claim: ClaimView, now: float) -> _KnownMember:
        member = Member(claim.id, claim.owner, claim.payload, claim.token)
        heartbeats = HeartbeatHistory(claim.remaining_s, now, self._threshold) if self._shows_renewals else None
        return _KnownMember(member, heartbeats, 0.0)

    def _gone(self, known: _KnownMember, now: float) -> MemberEvent:
        slack_s = EXPIRED_SHARE * known.heartbeats.length_s if known.heartbeats else 0.0
        return MemberEvent("LEFT" if now < known.ends_at - slack_s else "GONE", known.member)

    def _look_in_s(self, now: float) -> float:
        first_end_s = min((known.ends_at - now for known in self._known.values()), default=NEVER_S)
        histories = [known.heartbeats for known in self._known.values() if known.heartbeats is not None]
        if not histories:
            return first_end_s
        interval_s = min(history.detector.mean_s for history in histories)
        suspect_in_s = min((history.suspect_in_s for history in histories if history.suspect_in_s > 0), default=NEVER_S)
        return min(
            first_end_s, interval_s / LOOKS_PER_HEARTBEAT, max(suspect_in_s, interval_s / MAX_LOOKS_PER_HEARTBEAT)
        )
