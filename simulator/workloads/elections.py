"""A simulated workload for leader election: clients become leader one after another, while others watch who leads."""

import contextlib
from collections.abc import Sequence

from holdfast.core import election as elections
from holdfast.core.election import Candidacy, ElectionRules, Leader, OnUnsure
from holdfast.core.groups.watch import LOOK_S
from holdfast.engines.memory import CAPABILITIES
from holdfast.errors import HoldfastError, LeaseLost, OutcomeUnknown, StaleToken, Unavailable
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import Turnstile

from ..host import Host
from ..plan import Plan
from . import defaults
from .application import check_promises, expect
from .base import Workload, acquire_lease, do_work, release_lease


def election(name: str) -> Turnstile:
    """Return the identifier of the election ``name``. The server treats an election as a lock
    whose holder is the leader.
    """
    return elections.election_turnstile(CAPABILITIES, name)


class Election(Workload):
    """A simulated workload in which clients run for election, lead for a while, and resign.

    Candidates sometimes ask who the current leader is. In half of the runs, one client also
    watches for changes of leader.
    """

    protocol = "election"
    idles = False  # its watcher would look through all those hours
    settle_s = LOOK_S + 1.0

    def begin(self, host: Host) -> None:
        if not host.index and host.plan.seed % 2:
            host.runtime.spawn(self._watch(host), "watch")

    async def round(self, host: Host) -> bool:
        session, random = host.session, host.random
        on_unsure: OnUnsure = "stop" if random.random() < 0.5 else "keep_until_deadline"
        rules = ElectionRules(election(host.key()), host.plan.ttl_s, defaults.on_unsure_or_default(host, on_unsure))
        if random.random() < 0.3:
            await self._look(host, rules)
        claim_state, term = elections.candidate(session, rules, b""), Candidacy(b"")
        must_stop = defaults.stops_when_unsure(host, rules.on_unsure)
        is_as_documented = claim_state.terms.ends_when_unsure == must_stop
        expect(host, is_as_documented, "the options and the engine decide whether an unsure leader stops")
        held = await acquire_lease(host, claim_state, term, None if random.random() < 0.8 else rules.ttl_s * 2)
        if held is None:
            return False
        await do_work(host)
        if random.random() < 0.5:
            with contextlib.suppress(LeaseLost, StaleToken, OutcomeUnknown, Unavailable):
                await term.update(session, claim_state, b"payload")
        return await release_lease(host, held, lambda: term.resign(session, claim_state))

    async def _look(self, host: Host, rules: ElectionRules) -> None:
        """Ask the server for the current leader of an election, and add the answer to the simulated run's event log."""
        id = host.new_id()
        host.note("call", id=id, op="look", key=f"leader of {rules.turnstile.address}")
        primary = host.backend.primary_of(host.index)
        try:
            leader = await elections.leader(host.session, rules)
        except HoldfastError:
            host.note("failed", id=id)
        else:
            # If a failover began or ended meanwhile, either server may have answered.
            is_known = host.backend.primary_of(host.index) == primary
            source = {"primary": primary.number, "is_deposed": primary.is_deposed} if is_known else {}
            host.note("done", id=id, token=leader.token if leader else 0, **source)

    async def _watch(self, host: Host) -> None:
        """Follow the changes of leader, and remember the latest one."""
        watch = elections.watch(host.session, ElectionRules(election("x"), 1.0, "stop"))
        while True:
            try:
                seen: tuple[Leader | None] | None = await watch.next_change()
            except HoldfastError:
                return  # the client was closed
            if seen is None:
                return
            host.memory["leader"] = seen[0]

    def check_final_state(self, hosts: Sequence[Host]) -> list[Verdict]:
        """Check that the client watching the election sees no leader once the simulated run is over."""
        verdict = Verdict("watched")
        for host in hosts:
            if host.process is not None and not host.session.lifecycle.closing:
                verdict.checked += 1
                if (leader := host.memory.get("leader")) is not None:
                    verdict.add("missed", f"{host.name} still sees the leader {leader.id}, which resigned long ago")
        return [verdict]

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), check_looks(events), check_promises(events)]


def check_looks(events: list[Event]) -> Verdict:
    """Check that queries for an election's leader never go back in time.

    For example, once any client has seen the second leader, no later query may return the first. A deposed primary and
    its successor each elect leaders of their own, so their answers are not compared with each other.
    """
    verdict = Verdict("looks")
    calls: dict[str, Event] = {}
    answers: list[Event] = []
    answered_before: dict[str, int] = {}  # the length of `answers` when each call began
    for event in events:
        if event["what"] == "call" and event["op"] == "look":
            calls[event["id"]] = event
            answered_before[event["id"]] = len(answers)
        elif event["what"] == "done" and event["id"] in calls and event["token"] and "primary" in event:
            call = calls[event["id"]]
            verdict.checked += 1
            for before in answers[: answered_before[event["id"]]]:
                is_same_election = calls[before["id"]]["key"] == call["key"]
                if is_same_election and before["token"] > event["token"] and _must_know(event, before):
                    text = f"{call['who']} saw an earlier leader than another host before"
                    verdict.add("back", text, before, call, event)
                    break
            answers.append(event)
    return verdict


def _must_know(answer: Event, earlier: Event) -> bool:
    """Return whether the server that gave ``answer`` had all the writes on which the ``earlier`` answer rests."""
    if answer["primary"] == earlier["primary"]:
        return True
    return bool(answer["primary"] > earlier["primary"] and not earlier["is_deposed"])
