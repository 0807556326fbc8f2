"""Groups, for the asyncio API."""

from __future__ import annotations  # noqa: TID253

from collections.abc import AsyncIterator, Sequence
from datetime import timedelta
from typing import TYPE_CHECKING, Self, override

from .._util import forks
from .._util.clock import in_seconds
from ..core.groups import group as groups
from ..core.groups import rejoining
from ..core.groups.failure_detector import THRESHOLD
from ..core.groups.group import HealthBase
from ..core.groups.rejoining import MemberLeaseBase
from ..core.groups.roster import Member, MemberEvent, stored_payload
from ..model import Turnstile
from .lease import Lease
from .lifetime import AsyncClientBase
from .watch import follow

if TYPE_CHECKING:
    from ..hooks.route_event import RouteHook
    from ..placement import Placement
    from ..routing.group_ring import GroupRing


class Group:
    """A named group that processes join, so that others can list which of them are alive. Made by `Client.group`.

    The list of members is only a hint, because a dead process stays on it until its lease expires.
    """

    __slots__ = ("__dict__", "_client", "_turnstile")

    def __init__(self, client: AsyncClientBase, turnstile: Turnstile) -> None:
        self._client = client
        self._turnstile = turnstile

    async def join(
        self,
        payload: bytes = b"",
        ttl_s: float | timedelta | None = None,
        *,
        weight: float = 1.0,
        zone: str | None = None,
    ) -> MemberLease:
        """Add this process to the group, and return its membership.

        The membership lasts until it is released or the client is closed, also beyond an outage. Discarding the
        returned object does not end it. ``payload``, at most 4096 bytes, is shown to all who list the members.
        In a `ring` it is the name of a node, which has this ``weight`` and ``zone``.

        If this process dies, it stays listed until its lease expires: after ``ttl_s`` seconds, or later on etcd and
        ZooKeeper. The default is 15, or follows from ZooKeeper's session timeout.
        """
        session = self._client.session
        payload = stored_payload(payload, weight, zone)
        membership = MemberLease(session, groups.new_member(session, self._turnstile, payload, in_seconds(ttl_s)))
        await rejoining.join(membership)
        return membership

    async def members(self, timeout_s: float | timedelta | None = None) -> list[Member]:
        """Return the live members, in the order in which they joined.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds, by default ``patience_s``.
        """
        return await groups.members(self._client.session, self._turnstile, in_seconds(timeout_s))

    def watch(self, timeout_s: float | timedelta | None = None) -> AsyncIterator[list[Member]]:
        """Yield the list of members, and a new list each time a member joins or leaves.

        Quick changes may be skipped, but the latest list is always yielded. The iterator ends after ``timeout_s``
        seconds without a change; by default it never ends. It waits through outages of the engine, but raises
        `Unavailable` if it times out during one.

        On Redis, PostgreSQL, ZooKeeper and etcd, a watcher of more than 70 members lists them only when the group has
        changed. The same holds for `ring`. A single join or leave shows at once. Further changes are batched for 10 ms
        for each member beyond 50, and for at most 2.5 seconds. A dead member is dropped at most 5 seconds after its
        lease has expired. During a deploy, every watcher lists the group every few seconds, which limits how large a
        group can be.
        """
        session = self._client.session
        return follow(session, groups.watch(session, self._turnstile), in_seconds(timeout_s))

    def events(
        self, timeout_s: float | timedelta | None = None, *, threshold: float = THRESHOLD
    ) -> AsyncIterator[MemberEvent]:
        """Yield a `MemberEvent` whenever a member joins, leaves or seems to have failed; first JOINED for each present.

        A SUSPECT member may still be alive, so use that only as a hint. A higher ``threshold`` tolerates a longer
        silence. At the default of 8, a healthy member is silent for that long with a chance of 1 in ``10 ** 8``.

        The iterator ends after ``timeout_s`` seconds without an event, and treats outages as `watch` does.

        With leases of 15 seconds, a dead member becomes SUSPECT after 6 to 9 seconds. A healthy member that stalls can
        be suspected too, which longer leases make rarer. On etcd, SUSPECT comes later, and hardly ever with a ``ttl_s``
        below 5. On a document store, the lease may end first. On ZooKeeper, SUSPECT never comes, because clients cannot
        see each other's heartbeats.

        This method reads every heartbeat and every change, so in a large group, use it in only a few processes.
        """
        session = self._client.session
        return follow(session, groups.MemberEvents(session, self._turnstile, threshold), in_seconds(timeout_s))

    async def health(self, *, threshold: float = THRESHOLD) -> Health:
        """Return a view of which members are alive, which is updated in the background until you close it.

        ``threshold`` is as for `events`. Raises `Unavailable` if the engine does not answer.

        The view reads every heartbeat, as `events` does. Share one view in each process, and create it after any fork.
        """
        health = Health(self._client.session, self._turnstile, threshold)
        await health._watch.begin()  # pyright: ignore[reportPrivateUsage]
        return health

    async def ring(
        self,
        like: Placement | None = None,
        *,
        grace_s: float | timedelta | None = None,
        hooks: Sequence[RouteHook] = (),
    ) -> GroupRing:
        """Return a placement over the members' payloads, which follows the group until it is closed.

        ``like`` is an empty placement with the algorithm and its options, by default ``HashRing()``. Members that
        vanish after an outage, or all at once, keep their nodes for ``grace_s`` seconds: by default the longest lease
        plus ``patience_s``. ``hooks`` get a `RouteEvent` for each change. Raises `Unavailable` during an outage.
        """
        with forks.importing():
            from ..routing.group_ring import GroupRing

        ring = GroupRing(self._client.session, self._turnstile, like, in_seconds(grace_s), hooks)
        await ring._nodes.watch.begin()  # pyright: ignore[reportPrivateUsage]
        return ring


class MemberLease(MemberLeaseBase, Lease):
    """The lease with which this process is a member of a group. `Group.join` returns one.

    If the lease is lost, by an outage or an eviction, the process joins again in the background, as a member with a new
    id and token. Until then the state is LOST. `on_lost` reports the end of the present lease, so call it again to
    learn of a later loss.
    """

    __slots__ = ()

    _outlasts_own_timeouts = False  # asyncio only

    @override
    async def release(self) -> None:
        """Leave the group for good. A second call does nothing.

        Raises `LeaseLost` if the lease is lost at the moment. The process does not join again then, either.
        """
        if self._let_go():
            await rejoining.leave(self)

    async def drain(self, wait_s: float | timedelta | None = None) -> None:
        """Take this member out of all rings, and wait for them to notice. Then finish your calls, and `release`.

        ``wait_s`` defaults to a third of the lease, and at most 5. The member stays listed, but no longer joins again
        after a loss. Raises `Unavailable` if the engine does not answer.
        """
        await rejoining.drain(self, in_seconds(wait_s))

    @override
    async def wait_lost(self, timeout_s: float | timedelta | None = None) -> bool:
        """Wait until the lease is lost, and return True. Return True at once for a loss since the last call.

        Return False if the membership is released, or if ``timeout_s`` seconds pass first.
        """
        return await rejoining.wait_lost(self, in_seconds(timeout_s))


class Health(HealthBase):
    """A live view of which processes in a group still send heartbeats. Use it to avoid sending
    requests to failed processes.

    `Group.health` returns one. It is updated in the background until it is closed or garbage-collected, or until its
    ``async with`` block ends.
    """

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.close()
