"""A workload for `Group.health`: each host is a member, and follows which of the others are alive."""

from collections.abc import Sequence

from holdfast.aio.group import Health
from holdfast.contract import Capabilities
from holdfast.core.groups.failure_detector import THRESHOLD
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import UNBOUNDED

from ..backends.documents import features_of
from ..faults import Fault
from ..host import Host
from ..plan import Plan
from .application import Application, Attempt, SimulatedClient, expect

TTL_S = 6.0
LOOKS, LOOK_EVERY_S = 20, TTL_S / 8

SUSPECTED_IN_S = 0.75 * TTL_S
"""How soon a member must be suspected after its last heartbeat, and so after its death."""

ENDED_IN_S = TTL_S + TTL_S / 3
"""How soon a dead member must be suspected or gone, if its renewals seem irregular: a TTL after the next poll."""


class GroupHealth(Application):
    """In each round a host joins, reads its view of the group's health for some leases, and leaves."""

    protocol = "health"
    tasks = (1,)
    most_rounds = 1
    ttls_s = (TTL_S,)
    round_s = LOOKS * LOOK_EVERY_S

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.groups

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Give a quarter of the runs a host's death as their only fault."""
        death = Fault(round(TTL_S * (1 + plan.seed % 7 / 7), 6), "kill", 0, TTL_S)
        return plan if plan.seed % 4 else plan.but(faults=(death,), think_s=0.0)

    def capacity(self, plan: Plan) -> int:
        return UNBOUNDED

    async def round(self, host: Host) -> bool:
        group = SimulatedClient(host).group("x")
        with Attempt(host, "group:x", 0) as attempt:
            async with await group.join(ttl_s=TTL_S) as lease:
                with attempt.holding(lease):
                    async with await group.health() as health:
                        await _follow(host, health)
        return attempt.acquired

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), check_suspicions(events, _irregular_members(plan, events))]


async def _follow(host: Host, health: Health) -> None:
    scheduler = host.environment.scheduler
    since = scheduler.now
    for _ in range(LOOKS):
        await host.runtime.sleep(LOOK_EVERY_S)
        _check_view(host, health)
        alive, suspects = ([one.id for one in some] for some in (health.alive(), health.suspects()))
        host.note(
            "health", key="group:x", alive=alive, suspects=suspects, watched_from=since, of=scheduler.now - health.age_s
        )


def _check_view(host: Host, health: Health) -> None:
    for state, members in (("ALIVE", health.alive()), ("SUSPECT", health.suspects())):
        for member in members:
            agrees = health.state_of(member) == state and (health.phi(member) >= THRESHOLD) == (state == "SUSPECT")
            expect(
                host, agrees, "a member is suspected exactly if its phi has reached the threshold", view=repr(health)
            )


def _irregular_members(plan: Plan, events: Sequence[Event]) -> set[str]:
    """Return the claims on a document store whose renewals may seem irregular, so that a long silence is tolerated.

    Without an exact clock, an observer dates each renewal by the poll that shows it, which is up to a poll late.
    """
    if not plan.protocol.endswith("@documents") or features_of(plan).clock == "time":
        return set()
    return {event["claim"] for event in events if event["what"] == "own"}


def check_suspicions(events: Sequence[Event], irregular: set[str]) -> Verdict:
    """Check that the dead are suspected before their leases end, unless they are ``irregular``, and nobody else is."""
    verdict = Verdict("suspicions")
    members: dict[str, str] = {}  # the host of each claim
    deaths: dict[str, Event] = {}
    for event in events:
        if event["what"] == "own":
            members[event["claim"]] = event["who"]
        elif event["what"] == "killed":
            deaths = {claim: event for claim, who in members.items() if who == event["who"]} | deaths
        elif event["what"] == "health":
            verdict.checked += 1
            for claim in event["suspects"]:
                if claim in members and claim not in deaths:
                    verdict.add("alive", f"{event['who']} suspects {claim}, which is alive", event)
            for claim in (claim for claim in event["alive"] if claim in deaths):
                within_s = ENDED_IN_S if claim in irregular else SUSPECTED_IN_S
                # An observer learns the length of a lease from a renewal, so it must have seen one.
                if event["watched_from"] + TTL_S / 2 < deaths[claim]["at"] < event["of"] - within_s:
                    verdict.add("dead", f"{event['who']} still takes {claim} for alive", deaths[claim], event)
    return verdict
