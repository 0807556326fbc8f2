"""Deciding whether a server's replies count. No I/O.

A primary does not know that it was replaced. But a replica stops listening to it in the very step that promotes it. So
if all replicas acknowledge a write, none of them had taken over by then, and each has the write if it does so later.
If some do not, an arbiter has to say, after the write, that the server still leads: the sentinels, or another
primary of the cluster. The successor may lack such a write, which `succession` finds out after a failover.

A read or a refusal writes nothing, and WAIT would then count acknowledgements from before the request. Which requests
write is known only from their replies, so every WAIT follows an *echo*: a script that gives the replicas something new
to acknowledge. Where the echo fails, the arbiter is asked. `headcount` says how many replicas are all of them.
"""

import math
from collections.abc import Collection, Generator, Sequence
from typing import Any, NamedTuple, Protocol

from ..._transport.redis.protocol import ASKING, ROLE, Command, ErrorReply, ScriptCall, exception_for, wait_command
from ..._transport.redis.target import RedisTarget
from ..._util import clock
from ..._util.clock import monotonic
from ...continuity import LONGEST_RECOVERY_DELAY_S
from ...contract import Switching
from ...errors import OutcomeUnknown, Unavailable
from . import cell_scripts, lock_scripts, marker_scripts, scripts, succession
from .headcount import Census, Headcount, comparable_addresses
from .marker import Markers, Place
from .marker_sighting import Sighting
from .queries import Query
from .roll import Listing, RollKeeper

CHECK_S = 1.0
"""How often a busy client checks the marker. Others do so with each request."""

ACK_S = 0.1
"""How long the replicas have to acknowledge a write before the arbiter is asked."""


SEALED_S = LONGEST_RECOVERY_DELAY_S * 2 / 3
"""For how long after a promotion was noticed a client relies on the seal of the former primary, which lasts longer."""

SETTLING_S = 2.0
"""For this long after a promotion without a proof, the marker is checked ten times as often as otherwise."""

GRANT_NOTHING = (
    *(scripts.LOOK, scripts.COUNT_CLAIMS, scripts.TALLY, lock_scripts.LOOK_LOCK, lock_scripts.COUNT_IN_LOCKS),
    *(scripts.GLANCE, scripts.SUMMARY, scripts.VACANCY, scripts.ROOM, cell_scripts.READ, marker_scripts.TOUCH),
)
"""The scripts that only read. Their replies count also where the server refuses writes."""


class Group(NamedTuple):
    """What an arbiter knows of a primary and its replicas."""

    others: Sequence[RedisTarget] | None
    """All its servers but the primary, or None if one of them is unknown or down."""
    promoted_s: float = 0.0
    """For at least how long the primary has led."""
    strangers: Sequence[RedisTarget] = ()
    """Servers that belong to no group as far as is known. One may be the former primary."""
    listing: Listing | None = None
    """What the roll and its proof need, or None if too few Sentinels have answered. A cluster has none."""


class _Echo(NamedTuple):
    """The call of the echo for a primary with these ``slots``. If it ``asks_info``, it replies with the attachments."""

    call: ScriptCall
    slots: Collection[int] | None
    asks_info: bool


class Replaced(Switching):
    """The server that replied is no longer the primary."""


class Arbiter(Protocol):
    """The third party that knows which server leads: the sentinels, or the other primaries of a cluster."""

    @property
    def replicas(self) -> int:
        """How many replicas could take over, as far as it has said."""
        ...

    def replicas_with(self, connected: frozenset[str]) -> int:
        """Return how many replicas there are at least, if the primary has some at the addresses ``connected``."""
        ...

    def vouch(
        self, where: str, *, is_heir: bool = False, lacks_replica: bool = False
    ) -> Generator[Query, list[Any], OutcomeUnknown | None]:
        """Return None if the server at ``where`` still leads, and otherwise the error for its replies.

        A server ``is_heir`` if it has just taken over, and no grant of its former primary can count any more.
        While it ``lacks_replica``, every request is vouched for, so `replicas_with` need not be brought up to date.
        """
        ...

    def group(self, where: str) -> Generator[Query, list[Any], Group]:
        """Return what is known of the servers beside the primary at ``where``."""
        ...


class ReplyVerifier:
    """Checks that one primary still leads and has lost no data. Without an ``arbiter``, it checks only the marker."""

    def __init__(self, markers: Markers, arbiter: Arbiter | None = None) -> None:
        self.arbiter = arbiter
        self.due_at = -math.inf
        """Until this time, a request needs nothing added."""
        self._markers = markers
        self._roll_keeper = RollKeeper(markers)
        self._peer = ""  # the address that the newest connection leads to
        self._checked = ""  # the server that got the latest check
        self._heir = "", -math.inf  # a promoted server, and until when its former primary is known to be sealed
        self._check_at = -math.inf
        self._headcount = Headcount()
        self._may_scripts_ask_info = False
        self._awaited = 0 if arbiter is None else arbiter.replicas
        self._known_echo: _Echo | None = None

    def slots(self) -> Collection[int] | None:
        """Return the primary's hash slots, or None outside a cluster."""
        return None

    def slots_have_moved(self) -> None:
        """Learn that `slots` is out of date."""

    def is_needed(self, bodies: Sequence[Command]) -> bool:
        return monotonic() >= self.due_at and any(map(_must_count, bodies))

    def greet(self, where: str, peer: str = "") -> Generator[Query, list[Any]]:
        """Check the marker on a new connection to ``peer``, which may be another server. Raises `Unavailable`."""
        self._peer = peer
        self._check_again_at(-math.inf)
        if self.slots() is None:  # a cluster's links check with their first request, when they know the slots
            (reply,) = yield from self._check(where, None, None)
            if isinstance(reply, Exception):
                raise Unavailable(f"the server did not answer on a new connection: {reply}")
            if type(reply) is ErrorReply and reply.code in ("LOADING", "BUSY"):
                raise exception_for(reply.text)  # the next command could succeed, unchecked

    def exchange(
        self, bodies: Sequence[Command], where: str, timeout_s: float
    ) -> Generator[Query, list[Any], list[Any]]:
        """Send ``bodies``. Return their replies, with an error in place of each that does not count."""
        arbiter = self.arbiter
        awaited = self._awaited
        echo = self._echo() if awaited else None
        waits: list[Command] = [] if echo is None else [echo.call]
        if arbiter is not None:
            waits.append(wait_command(awaited, min(ACK_S, timeout_s / 4)))
        roll_keeper = self._roll_keeper
        must_discount = roll_keeper.roll is not None and roll_keeper.must_discount(bodies)
        all_replies = yield from self._send(where, bodies, [*waits, ROLE] if must_discount else waits)
        role = all_replies.pop() if must_discount else None
        replies = all_replies[: len(bodies)]
        added = all_replies[len(bodies) :]  # the replies to the marker's check, the echo and WAIT
        error = next((reply for reply in added if isinstance(reply, Exception)), None)
        if error is not None and waits:
            error = OutcomeUnknown(f"the primary has replied, but not said whether its replicas confirm that: {error}")
        is_answer = [not isinstance(reply, (ErrorReply, Exception)) for reply in replies]
        if error is None and arbiter is not None and any(is_answer):
            acknowledged = added[-1] if type(added[-1]) is int else 0
            if must_discount:
                replies = roll_keeper.discount(bodies, replies, acknowledged, role)
            if acknowledged < awaited:
                self._awaited = acknowledged  # so a silent replica delays only one request after each check
            census = self._headcount.latest
            is_echoed = echo is not None and type(added[-2]) is int
            attachments = added[-2] if echo is not None and echo.asks_info and is_echoed else census.attachments
            if attachments != census.attachments:
                self._check_again_at(-math.inf)  # only a check finds out how many replicas are connected now
            expected = self._headcount.expected(arbiter.replicas_with(census.addresses), attachments)
            is_behind = acknowledged < expected
            if is_behind or (expected and not is_echoed):
                is_heir = self._heir[0] == where and monotonic() < self._heir[1]
                lacks_replica = census.replicas < arbiter.replicas
                error = yield from arbiter.vouch(where, is_heir=is_heir, lacks_replica=lacks_replica)
                if error is None and is_behind:  # a grant is a write, so WAIT covers it even without the echo
                    error = yield from self._count_vouched(where, bodies)
                if error is None and not lacks_replica:  # a settled count needs the arbiter's current addresses
                    self._headcount.settle(census, arbiter.replicas_with(census.addresses))
        if error is None and roll_keeper.must_announce and any(is_answer) and any(map(_may_grant, bodies)):
            error = yield from roll_keeper.announce(where)
        if error is None:
            return replies
        return [error if answered else reply for reply, answered in zip(replies, is_answer, strict=True)]

    def _echo(self) -> _Echo | None:
        """Return the echo, or None for a cluster's node without slots."""
        slots = self.slots()
        if slots is not None and not slots:
            return None
        known = self._known_echo
        asks_info = self._may_scripts_ask_info  # each refused INFO would make an entry in the server's ACL log
        # The call is kept, since finding the first of thousands of slots is slow.
        if known is None or known.slots is not slots or known.asks_info != asks_info:
            part = None if slots is None else min(slots)
            call = self._markers.call(marker_scripts.ECHO, part, int(slots is not None), int(asks_info))
            known = self._known_echo = _Echo(call, slots, asks_info)
        return known

    def _count_vouched(
        self, where: str, bodies: Sequence[Command]
    ) -> Generator[Query, list[Any], OutcomeUnknown | None]:
        """Note on the primary that a replica may lack a grant. Return None, or else why the grant does not count."""
        may_grant = any(map(_may_grant, bodies))
        if not may_grant or self.slots() is not None:
            return None
        (reply,) = yield Query(None, [self._markers.call(marker_scripts.COUNT_VOUCHED, None)])
        if reply == 0:
            return Replaced(f"Redis at {where} has replied, but another server has taken its place")
        if reply != 1:
            why = reply.text if type(reply) is ErrorReply else reply
            return OutcomeUnknown(f"Redis at {where} has replied, but not noted that a replica is behind: {why}")
        return None

    def _send(
        self, where: str, bodies: Sequence[Command], waits: Sequence[Command]
    ) -> Generator[Query, list[Any], list[Any]]:
        """Send ``bodies``, the check if it is due, and ``waits``. Return all replies."""
        now = monotonic()
        slots = self.slots()
        size = len(bodies)
        has_no_marker = slots is not None and not slots  # a cluster's node without slots
        if now < self._check_at or has_no_marker:
            return (yield Query(None, [*bodies, *waits]))
        if now < self._check_at + CHECK_S:
            self._check_again_at(now + CHECK_S)  # or all requests of a busy client would check until the reply comes
        replies = yield from self._check(where, slots, min(slots) if slots else None, bodies, waits)
        if slots and _is_redirected(replies[size]):
            # Resharding has taken the marker's slot, so one at the other end has to do.
            self.slots_have_moved()
            (reply,) = yield from self._check(where, slots, max(slots))
            moved = OutcomeUnknown(f"the hash slots of Redis at {where} are moving, so its marker was not checked")
            replies[size] = moved if _is_redirected(reply) else reply
        return replies

    def _check(
        self,
        where: str,
        slots: Collection[int] | None,
        part: int | None,
        before: Sequence[Command] = (),
        after: Sequence[Command] = (),
    ) -> Generator[Query, list[Any], list[Any]]:
        """Check the marker in the slot ``part``, between the commands ``before`` and ``after``. Return all replies."""
        now = monotonic()
        size = len(before)
        place = Place(where, self._peer, slots, part)
        # A client that knows of no replica asks no arbiter, and so notes nothing.
        check = self._markers.check(place, is_careless=self.arbiter is None or not self.arbiter.replicas)
        commands = next(check)
        # This comes after the check has read the last sighting, which another thread may just be making elsewhere.
        if slots is None and where != self._checked and (replaced := (yield from self._switch_to(where))):
            self._check_again_at(-math.inf)
            return [replaced] * (size + 1 + len(after))
        replies = yield Query(None, [*before, *commands, *after])
        answers = replies[size : size + len(commands)]
        del replies[size + 1 : size + len(commands)]  # the script's reply stands for the whole check
        try:
            while True:
                answers = yield Query(None, check.send(answers))
        except StopIteration as end:
            found = end.value
        if isinstance(found, Exception):
            replies[size] = found
            found = None
        if not isinstance(replies[size], Exception):
            self._markers.continuity.is_reached = True
        if found is not None:
            self._roll_keeper.see(found)
        self._check_again_at(-math.inf if found is None else now + CHECK_S)
        if self.arbiter is not None:
            connected = -1 if found is None else found.replicas
            self._awaited = self.arbiter.replicas if connected < 0 else connected
            if found is not None:
                addresses = comparable_addresses(found.addresses)
                self._headcount.see(Census(found.run, self._awaited, found.attachments, addresses))
                self._may_scripts_ask_info = bool(found.run) and not found.is_info_plain
                yield from self._judge_promotion(self.arbiter, place, found)
                if self._roll_keeper.is_due(found):
                    group = yield from self.arbiter.group(place.where)
                    yield from self._roll_keeper.write(place, found, group.listing)
        return replies

    def _switch_to(self, where: str) -> Generator[Query, list[Any], Replaced | None]:
        """Note that another server gets the checks from now on. Return the error instead if that was replaced.

        A connection that was busy or being opened during a failover still leads to the former primary. Compared with
        the marker of its successor, that server's marker would look like a restored copy.
        """
        if self.arbiter is not None and self._checked:
            verdict = yield from self.arbiter.vouch(where)
            if isinstance(verdict, Replaced):
                return verdict
        self._checked = where
        return None

    def _judge_promotion(self, arbiter: Arbiter, place: Place, found: Sighting) -> Generator[Query, list[Any]]:
        """End the recovery delay after a promotion that lost nothing. Without a proof, the next check asks again."""
        age_s = found.age_s(found.promoted)
        if age_s >= LONGEST_RECOVERY_DELAY_S:
            return
        since_sent_s = clock.now() - found.sent
        noticed_at = monotonic() - since_sent_s - age_s
        if found.promoted != found.intact:
            group = yield from arbiter.group(place.where)
            self._markers.date_promotion(place, found, group.promoted_s)
            if not (yield from self._prove_intact(place, found, group)):
                if age_s < SETTLING_S:  # the former primary may be just stepping down
                    self._check_again_at(monotonic() + CHECK_S / 10)
                return
            self._markers.clear_promotion(place, found.promoted)
            note = (marker_scripts.MarkerField.INTACT, found.promoted)
            yield Query(None, [self._markers.call(marker_scripts.NOTE, place.part, *note)])
        self._heir = place.where, noticed_at + SEALED_S

    def _prove_intact(self, place: Place, found: Sighting, group: Group) -> Generator[Query, list[Any], bool]:
        """Return whether the replicas or the former primary prove that the promotion in ``found`` lost nothing."""
        # The replicas come first, since a former primary that hangs takes time to ask.
        if self._markers.is_strict and (yield from succession.has_all_acknowledged(found, group.listing)):
            yield from succession.tell_former_primary(found, group.listing)
            return True
        if group.others is None:
            return False
        return (yield from succession.has_lost_nothing(self._markers, place, found, group.others, group.strangers))

    def _check_again_at(self, at: float) -> None:
        self._check_at = at
        if self.arbiter is None:
            # The client announces itself in `exchange`, so until then every request has to go through it.
            self.due_at = -math.inf if self._roll_keeper.must_announce else at


def _is_redirected(reply: Any) -> bool:
    return type(reply) is ErrorReply and reply.code in ("MOVED", "ASK")


def _may_grant(body: Command) -> bool:
    return isinstance(body, ScriptCall) and _must_count(body) and body.script not in GRANT_NOTHING


def _must_count(body: Command) -> bool:
    # A quick release is refused by a 0. If a failover loses it, the core repeats it.
    return body is ASKING or (isinstance(body, ScriptCall) and body.refusal != 0)
