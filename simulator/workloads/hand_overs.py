"""A workload in which leaders resign only when they are asked to, by `Election.hand_over`."""

import math
from collections.abc import Sequence

from holdfast.aio.election import Election, Leadership
from holdfast.contract import Capabilities
from holdfast.core.hand_over import HandOverRequest
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import OUTCOMES, Event

from ..host import Host
from ..plan import Plan
from . import defaults
from .application import Application, Attempt, Call, SimulatedClient, expect
from .base import do_work

KEY, REQUESTS = "election:x", "handover:x"


class HandOver(Application):
    """Each host campaigns for as long as any has rounds left. In a round it asks for another leader, or a named one."""

    protocol = "hand-over"
    tasks = (1, 1, 2)
    most_rounds = 2
    ttls_s = (1.0, 3.0, 10.0)
    idles = False
    closes = 0.0  # a host that has finished its rounds may still be named as the successor

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.groups and engine.cells

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Give requests the run's TTL in place of the default one, so that faults can outlast them."""
        return plan.but(constants=(*plan.constants, ("core.locks.options.DEFAULT_TTL_S", plan.ttl_s)))

    def rest_s(self, plan: Plan) -> float:
        """Allow for a former leader that is still finishing its work when the last hand-over returns."""
        return super().rest_s(plan) + 2 * plan.work_s

    def begin(self, host: Host) -> None:
        for _ in range(host.plan.tasks):
            host.runtime.spawn(self._campaign(host), "campaign")

    async def _campaign(self, host: Host) -> None:
        while not _is_over(host):
            election, requests = _election(host), list[HandOverRequest]()
            with Attempt(host, KEY) as attempt:
                async with await election.campaign(cancel_on_lost=False) as leadership:  # `_lead` sees the loss
                    with attempt.holding(leadership):
                        await self._lead(host, leadership, requests)
            await host.runtime.sleep(requests[0].stay_out_s if requests else 0.05)

    async def _lead(self, host: Host, leadership: Leadership, requests: list[HandOverRequest]) -> None:
        """Lead until somebody asks for a hand-over, and then finish the work."""

        def asked(request: HandOverRequest) -> None:
            expect(host, not requests, "a leader is asked at most once")
            host.note("asked", key=KEY, token=leadership.token, by=request.owner)
            requests.append(request)

        leadership.on_hand_over(asked)
        while not requests and not _is_over(host):
            if await leadership.wait_lost(host.plan.ttl_s / 10):
                return
        if requests:
            await do_work(host)

    async def round(self, host: Host) -> bool:
        plan, random = host.plan, host.random
        to = random.choice((None, f"h{random.randrange(plan.hosts)}"))
        stay_out_s = random.choice((0.0, 0.0, plan.ttl_s))
        timeout_s = random.choice((None, None, plan.ttl_s * random.random()))
        with Call(host, "hand over", KEY, to=to) as call:
            leader = await _election(host).hand_over(to, stay_out_s=stay_out_s, timeout_s=timeout_s)
            call.result = {"leader": leader.owner, "token": leader.token}
        return not call.error

    def check_final_state(self, hosts: Sequence[Host]) -> list[Verdict]:
        verdict = Verdict("requests", checked=1)
        for address, id, _ in hosts[0].backend.status():
            if address == REQUESTS and _is_over(hosts[0]):
                verdict.add("left", f"the request {id} is still stored, though nobody asks for a hand-over")
        return [*super().check_final_state(hosts), verdict]

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), check_hand_overs(events)]


def _is_over(host: Host) -> bool:
    """Return whether all hosts have done their rounds."""
    return not any(one.rounds_left or (one.process and one.working) for one in host.environment.hosts)


def _election(host: Host) -> Election:
    on_unsure = defaults.on_unsure_or_default(host, "stop" if host.index % 2 else "keep_until_deadline")
    return SimulatedClient(host).election("x", host.plan.ttl_s, on_unsure)


def check_hand_overs(events: Sequence[Event]) -> Verdict:
    """Check what each hand-over returned, and that a request reaches only a leader whom its sender has seen leading.

    With no other hand-over under way, nobody may lead between the old leader and the named one.
    """
    verdict = Verdict("hand-over")
    owns = [event for event in events if event["what"] == "own"]
    calls = [(call, _end_of(call, events)) for call in events if call["what"] == "call" and call["op"] == "hand over"]
    for call, end in calls:
        if end["what"] != "done":
            continue
        verdict.checked += 1
        if call["to"] not in (None, end["leader"]):
            verdict.add("another", f"a hand-over to {call['to']} returned {end['leader']}", call, end)
        if call["to"] is None and any(own["at"] < call["at"] and own["token"] >= end["token"] for own in owns):
            verdict.add("the same", f"a hand-over returned {end['leader']}, which led before it began", call, end)
        if call["to"] and sum(c["at"] <= end["at"] and call["at"] <= e["at"] for c, e in calls) == 1:
            asked = [one for one in events if one["what"] == "asked" and call["at"] < one["at"] < end["at"]]
            for own in owns:
                if asked and asked[0]["token"] < own["token"] < end["token"]:
                    verdict.add("detour", f"{own['who']} led before the named {call['to']}", call, own, end)
    lost_at = {event["id"]: event["at"] for event in reversed(events) if event["what"] == "lost"}
    for request in (event for event in events if event["what"] == "asked"):
        verdict.checked += 1
        earliest = max((lost_at.get(own["id"], 0.0) for own in owns if own["token"] < request["token"]), default=0.0)
        if not any(call["who"] == request["by"] and end["at"] >= earliest for call, end in calls):
            verdict.add("stale", f"{request['who']} was asked to resign by a request for an earlier leader", request)
    return verdict


def _end_of(call: Event, events: Sequence[Event]) -> Event:
    """Return the outcome of a call, or the death of its caller."""
    for event in events:
        is_death = event["what"] == "killed" and event["who"] == call["who"] and event["at"] >= call["at"]
        if is_death or (event["what"] in OUTCOMES and event["id"] == call["id"]):
            return event
    return {"what": "end", "at": math.inf}
