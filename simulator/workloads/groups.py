"""A simulated workload for group membership: clients join and leave a group, while some watch who its members are."""

from collections.abc import Iterator, Sequence

from holdfast.contract import Capabilities
from holdfast.core.claim_state import ClaimState
from holdfast.core.groups import group as groups
from holdfast.core.groups import rejoining
from holdfast.core.groups.failure_detector import THRESHOLD
from holdfast.core.groups.rejoining import MemberLeaseBase
from holdfast.core.groups.roster import Member
from holdfast.core.groups.watch import LOOK_S
from holdfast.engines.memory import CAPABILITIES
from holdfast.errors import HoldfastError
from holdfast.lab.checkers import Verdict
from holdfast.model import NEVER_S, UNBOUNDED, Turnstile

from ..checks.agreement import Difference, Queues, check_acquired, settle_s
from ..host import Exposed, Held, Host, Interrupted
from ..plan import Plan
from .base import Workload, do_work, release_lease

WATCHERS = 2


def group(name: str) -> Turnstile:
    """Return the identifier under which the server stores the members of the group ``name``."""
    return groups.group_turnstile(CAPABILITIES, name)


class Membership(MemberLeaseBase):
    """A membership that records each of its leases in the history. Its payload identifies it."""

    held: Held

    def __init__(self, host: Host, turnstile: Turnstile, payload: bytes = b"") -> None:
        self._host, self.key, self._id = host, turnstile.address, host.new_id()
        self.payload = payload or self._id.encode()
        super().__init__(host.session, groups.new_member(host.session, turnstile, self.payload, host.ttl_s()))

    async def join(self) -> bool:
        """Join the group, and return whether that succeeded."""
        host, id = self._host, self._id
        host.note("ask", key=self.key, id=id, weight=0)
        try:
            with Exposed(host):
                await rejoining.join(self)
        except (HoldfastError, Interrupted) as trouble:
            host.note("gave_up", key=self.key, id=id, why=type(trouble).__name__)
            return False
        check_acquired(host, self._claim_state)
        self.held = host.own(id, self.key, self._claim_state, self)
        return True

    def _rejoined(self, claim_state: ClaimState) -> None:
        super()._rejoined(claim_state)
        self._host.write_lost(self.held)
        self.held = self._host.own(self._host.new_id(), self.key, claim_state, self)


class Group(Workload):
    """A simulated workload in which clients join and leave a group. Some remain members until the run ends.

    One client watches the list of members. A second client follows the group's join and leave events.
    """

    protocol = "group"
    fair = False
    ttls_s = (1.0, 1.0, 3.0)  # Watchers poll several times per TTL, so shorter TTLs would make the simulation slow.
    settle_s = LOOK_S + 7.0
    idles = False  # its watchers would look through all those hours

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.groups

    def capacity(self, plan: Plan) -> int:
        return UNBOUNDED

    def begin(self, host: Host) -> None:
        if host.index < WATCHERS:
            host.runtime.spawn(self._watch_events(host) if host.index else self._watch_members(host), "watch")

    async def round(self, host: Host) -> bool:
        membership = Membership(host, group(host.key()))
        if not await membership.join():
            return False
        joined = host.memory.setdefault("joined", {})
        joined[membership.payload] = membership.key
        await do_work(host)
        if host.rounds_left <= 1 and host.random.random() < 0.5:
            return True  # finish without leaving the group
        del joined[membership.payload]
        return await release_lease(host, membership.held, lambda: rejoining.leave(membership))

    def differences(self, host: Host, queues: Queues) -> Iterator[Difference]:
        """Yield the members that have not left and are not in their group. A member is known by its payload."""
        for payload, address in host.memory.get("joined", {}).items():
            if address not in queues or all(claim.payload != payload for claim in queues[address].admitted):
                yield Difference("is not in its group", address, host.name, payload.decode(), settle_s(host.plan))

    async def _watch_members(self, host: Host) -> None:
        """Follow the list of members, and remember the latest one."""
        watch = groups.watch(host.session, group("x"))
        while True:
            try:
                seen: tuple[list[Member]] | None = await watch.next_change()
            except HoldfastError:
                return  # the client was closed
            if seen is None:
                return
            host.memory["members"] = {member.id for member in seen[0]}

    async def _watch_events(self, host: Host) -> None:
        """Track a group's members on the simulated machine ``host`` by following the group's join and leave events.

        Impossible events, such as a member that joins twice, are saved to be reported as violations after the run.
        """
        events, members = groups.MemberEvents(host.session, group("x"), THRESHOLD), set[str]()
        host.memory["members"] = members
        while True:
            try:
                seen = await events.next_change(NEVER_S)
            except HoldfastError:
                return  # the client was closed
            if seen is None:
                return
            kind, id = seen[0].kind, seen[0].member.id
            if (kind == "JOINED") == (id in members):
                host.memory.setdefault("odd", []).append(
                    f"{kind} of {id}, which was {'' if id in members else 'not '}a member"
                )
            if kind == "JOINED":
                members.add(id)
            elif kind in ("LEFT", "GONE"):
                members.discard(id)

    def check_final_state(self, hosts: Sequence[Host]) -> list[Verdict]:
        """Check that each client watching the group has the correct list of members once the simulated run is over."""
        verdict = Verdict("watched")
        key = group("x").address
        there = {id for address, id, _ in hosts[0].backend.status() if address == key}
        for host in hosts[:WATCHERS]:
            if host.process is None or host.session.lifecycle.closing:
                continue
            verdict.checked += 1
            for odd in host.memory.get("odd", ()):
                verdict.add("odd", f"{host.name} received {odd}")
            seen: set[str] = host.memory.get("members", set())
            if seen != there:
                verdict.add("missed", f"{host.name} sees the members {sorted(seen)}, but they are {sorted(there)}")
        return [verdict]
