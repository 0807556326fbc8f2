"""Joining and leaving the group that shares partitions.

Each member has a claim, whose payload is its `MemberInfo`. The group's capacity is the number of partitions, so the
engine refuses a member that uses another number.
"""

import base64
import functools
import json
from collections.abc import Iterable
from contextvars import copy_context
from functools import partial
from typing import NamedTuple

from ..._runtime.interface import Mailbox
from ..._util.contexts import in_context
from ..._util.messages import get_logger
from ...contract import Capabilities
from ...errors import HoldfastError, Misuse, Unsupported, shown
from ...model import ClaimView, Snapshot, Turnstile, check_name
from ..claim_state import ClaimState
from ..groups.group import join
from ..locks.lease import try_acquire
from ..locks.options import check_payload, check_ttl, gone_within_s
from ..session import Session

log = get_logger("holdfast.partitions")

MAX_PARTITIONS = 1 << 16
MAX_WEIGHT = 1_000_000

APART_TTLS = 10
"""For how many TTLs after a failed renewal claims are not gathered. A slow backend may time out on each whole batch."""

SAME_NAME_CHECK_S = 0.1
"""The shortest pause between checks while a member waits for its name to become free."""


class MemberInfo(NamedTuple):
    """The settings that a member publishes when it joins."""

    name: str
    weight: int
    zone: str
    grace_s: float
    payload: bytes

    def dump(self) -> bytes:
        return json.dumps([*self[:-1], base64.b64encode(self.payload).decode()]).encode()

    @staticmethod
    @functools.lru_cache(maxsize=1024)
    def load(data: bytes) -> MemberInfo:
        """Decode the settings. Raises `HoldfastError` if the format is unknown."""
        try:
            name, weight, zone, grace_s, payload = json.loads(data)
            return MemberInfo(name, weight, zone, grace_s, base64.b64decode(payload))
        except ValueError, TypeError:
            raise HoldfastError(
                "another process that shares these partitions runs an incompatible release of holdfast; run "
                "the same release everywhere"
            ) from None


class Participant(NamedTuple):
    """One of the live processes that share the partitions of a workload.

    ``id`` is new each time the process joins. ``name`` is the name that it joined under, or ``id`` if it gave none.
    ``token`` is a sequence number: processes that joined later have a higher one.
    """

    id: str
    owner: str
    payload: bytes
    token: int
    name: str
    weight: int
    zone: str


def member_turnstile(engine: Capabilities, name: str, count: int, ttl_s: float) -> Turnstile:
    """Return the turnstile of the members that share ``count`` partitions.

    Raises `Misuse` for invalid arguments, and `Unsupported` if the engine has no partitions.
    """
    if not (engine.groups and engine.cells):
        raise Unsupported(
            f"the {engine.engine} engine does not support partitions(); to divide work among processes, use "
            "another engine"
        )
    if not isinstance(count, int) or not 1 <= count <= MAX_PARTITIONS:  # pyright: ignore[reportUnnecessaryIsInstance]
        raise Misuse(f"count must be a whole number from 1 to {MAX_PARTITIONS}, not {shown(count)}")
    check_ttl(engine, ttl_s)
    # Even the longest name of a partition's lock must be valid.
    check_name(partition_turnstile(name, count).address)
    return Turnstile("partitions", check_name(name), count, announces=True)


def partition_turnstile(name: str, partition: int) -> Turnstile:
    """Return the turnstile whose holder owns the partition."""
    return Turnstile("partition", f"{name}/{partition}", 1)


def member_info(name: str | None, weight: int, zone: str, grace_s: float, payload: bytes) -> MemberInfo:
    """Check a member's settings. Raises `Misuse` for an invalid one."""
    check_payload(payload)
    if name is not None:
        check_name(name, "member's name")
    check_weight(weight)
    if zone:
        check_name(zone, "zone")
    if not 0 <= grace_s <= 86_400:
        raise Misuse(f"grace_s must be from 0 to 86400 seconds (a day), not {shown(grace_s)}")
    if grace_s and name is None:
        raise Misuse(
            "grace_s needs name= too: grace_s reserves a worker's share of the work while it restarts, and "
            "the worker is recognised by its name"
        )
    return MemberInfo(name or "", weight, zone, grace_s, payload)


def check_weight(weight: int) -> None:
    if not isinstance(weight, int) or not 1 <= weight <= MAX_WEIGHT:  # pyright: ignore[reportUnnecessaryIsInstance]
        raise Misuse(f"weight must be a whole number from 1 to {MAX_WEIGHT}, not {shown(weight)}")


def members_of(snapshot: Snapshot) -> list[tuple[ClaimView, MemberInfo]]:
    # A claim of weight 1 belongs to a member that is leaving.
    return [(claim, MemberInfo.load(claim.payload)) for claim in snapshot.admitted if not claim.weight]


def participants(snapshot: Snapshot) -> list[Participant]:
    """Return the members in the order in which they joined, each with the weight that it joined with."""
    return [
        Participant(
            id=claim.id,
            owner=claim.owner,
            payload=info.payload,
            token=claim.token,
            name=info.name or claim.id,
            weight=info.weight,
            zone=info.zone,
        )
        for claim, info in members_of(snapshot)
    ]


class Membership:
    """This process's claim in the group. If it is lost, the process can join again."""

    def __init__(
        self, session: Session, turnstile: Turnstile, ttl_s: float, info: MemberInfo, mailbox: Mailbox
    ) -> None:
        self._session = session
        self._turnstile = turnstile
        self._ttl_s = ttl_s
        self._apart_until = 0.0
        self._info = info
        self._mailbox = mailbox
        self._context = copy_context()  # the background loop joins again for the code that has joined first
        self._claim_state: ClaimState | None = None
        self._left: ClaimState | None = None  # the claim that `leave` has last released

    @property
    def id(self) -> str:
        """The member's id; empty before it has joined."""
        return "" if self._claim_state is None else self._claim_state.claim.id

    @property
    def worker(self) -> str:
        """The name in the assignment: the one that the user gave, or else the id."""
        return self._info.name or self.id

    @property
    def is_lost(self) -> bool:
        """Whether the member has not joined yet, has retired, or its claim has ended."""
        return self._claim_state is None or bool(self._claim_state.ended) or self._is_retired

    @property
    def _is_retired(self) -> bool:
        return self._claim_state is not None and self._claim_state.claim.weight > 0

    async def join(self) -> None:
        """Join the group. Raises `Misuse` if its members use another number of partitions."""
        session = self._session
        # A step may still be running. So the claim of `retire` stays until the new one has taken its place.
        retired = self._claim_state if self._is_retired and self._claim_state is not self._left else None
        self._claim_state = retired
        new_claim_state = partial(session.new_claim_state, payload=self._info.dump(), mailbox=self._mailbox)
        claim_state = in_context(self._context, new_claim_state, self._turnstile, 0, self._ttl_s)
        try:
            await join(session, claim_state)
        except Misuse as refusal:
            check_count(self._turnstile, await session.call(session.engine.look(self._turnstile)))
            raise refusal
        self._claim_state = claim_state
        if retired is not None:
            await session.release(retired)

    async def check_name_is_free(self) -> None:
        """Raise `Misuse` if an earlier member has the same name and outlives its current lease.

        A member that crashed keeps its name until its lease expires, so this waits for that. One that crashed
        during this wait has left a claim too, so the wait lasts until the last of them has expired.
        """
        assert self._claim_state is not None
        session = self._session
        name = self._info.name
        wait_until = 0.0
        while name:
            # The clock is read before the request, since a pause after it would make an old reply look new.
            asked_at = session.runtime.now()
            snapshot = await session.call(session.engine.look(self._turnstile))
            namesakes = [claim for claim, info in members_of(snapshot) if info.name == name]
            former = [claim for claim in namesakes if claim.token < self._claim_state.token]
            if not former:
                return
            now = session.runtime.now()
            remaining_s = max(claim.remaining_s for claim in former)
            gone_s = gone_within_s(session.engine.capabilities, min(remaining_s, 2 * self._ttl_s))
            if not wait_until:
                wait_until = now + gone_s + 0.2
            elif asked_at >= wait_until:
                raise Misuse(
                    f"cannot join partitions({self._turnstile.name!r}), because there is already a live "
                    f"member named {name!r}: the process {former[0].owner} joined under that name "
                    f"{former[0].age_s:.0f} s ago; give each member a name of its own"
                )
            pause_s = max(SAME_NAME_CHECK_S, SAME_NAME_CHECK_S / 10 * len(snapshot.claims))
            left_s = max(0.0, wait_until - now)
            await session.runtime.sleep(min(pause_s, gone_s + 0.01, left_s + 0.01))

    def renew_with(self, partitions: Iterable[ClaimState]) -> None:
        """Have the member and its ``partitions`` renewed in one batch, if that saves the engine writes."""
        session = self._session
        member = self._claim_state
        if member is None or not session.engine.capabilities.anchors_partitions:
            return
        claim_states = [claim_state for claim_state in (member, *partitions) if not claim_state.ended]
        now = session.runtime.now()
        if any(claim_state.unsure for claim_state in claim_states):
            self._apart_until = now + APART_TTLS * self._ttl_s
        if now < self._apart_until:
            return
        claim_states = [claim_state for claim_state in claim_states if not claim_state.agenda.under_way]
        due = min((claim_state.agenda.renew_at for claim_state in claim_states), default=0.0)
        for claim_state in claim_states:
            if claim_state.agenda.renew_at > due:
                session.registry.hurry(claim_state, due)

    async def undo(self) -> None:
        """Withdraw the claim after a failed attempt to join."""
        if self._claim_state is not None:
            await self._session.undo(self._claim_state)

    async def retire(self) -> None:
        """Announce that this member is leaving, so that its partitions are reassigned."""
        # Keep a claim until the work has stopped. Otherwise a member with another number of partitions could join, and
        # its work would overlap ours.
        if self.is_lost:
            return
        assert self._claim_state is not None
        info = self._info._replace(name=self.worker, payload=b"")
        retired = self._session.new_claim_state(self._turnstile, 1, self._ttl_s, payload=info.dump(), heeds_delay=False)
        try:
            if await try_acquire(self._session, retired):
                member = self._claim_state
                self._claim_state = retired
                await self._session.release(member)
        except HoldfastError as error:
            log.info(
                "could not announce that this process is leaving the partition set %s, so the other "
                "processes may take over its partitions with a delay: %s",
                self._turnstile.name,
                error,
            )

    async def leave(self) -> None:
        """Leave the group. The process can then join again."""
        if self._claim_state is not None and self._claim_state is not self._left:
            self._left = self._claim_state  # even if the release fails, since the renewer then retries it
            await self._session.release(self._claim_state)


def check_count(turnstile: Turnstile, snapshot: Snapshot) -> None:
    """Raise `Misuse` if the members in ``snapshot`` use another number of partitions."""
    if snapshot.capacity in (0, turnstile.capacity):
        return
    names = [f"{info.name} ({claim.owner})" if info.name else claim.owner for claim, info in members_of(snapshot)]
    more = f" and {len(names) - 3} more" if len(names) > 3 else ""
    raise Misuse(
        f"all processes that join the partition set {turnstile.name!r} must use the same count of partitions: "
        f"it is {turnstile.capacity} in this process, but {snapshot.capacity} is used by "
        f"{', '.join(names[:3]) or 'a member that is leaving'}{more}"
    )
