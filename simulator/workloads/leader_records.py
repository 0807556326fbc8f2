"""A workload for what leaders publish: their payloads and states, their predecessors, and the election's history."""

from collections.abc import Sequence

from holdfast.aio.election import Election, Leadership
from holdfast.contract import Capabilities
from holdfast.core import changes
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

from ..host import Host
from ..plan import Plan
from . import defaults
from .application import Application, Attempt, Call, SimulatedClient, expect
from .base import do_work

KEY = "election:x"


class LeaderRecords(Application):
    """Leaders publish numbered updates, and resign. Candidates read what they published."""

    protocol = "leader-records"

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.cells

    async def round(self, host: Host) -> bool:
        on_unsure = defaults.on_unsure_or_default(host, "keep_until_deadline")
        election = SimulatedClient(host).election("x", host.ttl_s(), on_unsure)
        await _observe(host, election)
        with Attempt(host, KEY) as attempt:
            # A former leader goes on, so that the engine has to refuse its updates.
            async with await election.campaign(b"0", cancel_on_lost=False) as leadership:
                with attempt.holding(leadership):
                    await _lead(host, election, leadership)
        await _observe(host, election)
        return attempt.acquired

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), check_records(events)]


async def _lead(host: Host, election: Election, leadership: Leadership) -> None:
    before, token = leadership.predecessor, leadership.token
    host.note("leads", token=token, after=before and before.owner)
    for number in range(1, host.random.randint(1, 4)):
        await do_work(host)
        leadership.note(f"step {number}", state=str(number))
        await leadership.update(b"%d" % number)
        expect(host, leadership.payload == b"%d" % number, "a leader knows what it has published")
        host.note("published", token=token, number=number)
    history = await election.history()
    # Each entry is written with the record of its leader, so this leader's is there unless 20 have followed it.
    has_entry = any(change.by == host.name and change.steps for change in history)
    expect(host, has_entry or len(history) == changes.KEPT, "the history has an entry for each leader")


async def _observe(host: Host, election: Election) -> None:
    began = host.environment.scheduler.now
    primary = host.backend.primary_of(host.index)
    with Call(host, "observe", KEY) as call:
        if (leader := await election.leader()) is not None:
            call.result = {"token": leader.token, "number": int(leader.payload), "state": leader.state}
            is_whole = leader.state in (leader.payload.decode().lstrip("0"), "resigned")
            expect(host, is_whole, "a leader's payload and state are of one update", leader=repr(leader))
        candidates = await election.candidates()
        # A claim that expired before its client learned of the admission enters anew, with the same id.
        waiting = [one.id for one in candidates if one.waited_s > 1.01 * (host.environment.scheduler.now - began)]
        # A failover loses the old primary's last writes, so a claim that led there may still wait on the new one.
        has_one_primary = host.backend.primary_of(host.index).number == primary.number
        if leader is not None and has_one_primary:
            expect(host, leader.id not in waiting, "a leader does not become a candidate again", key=KEY, since=began)


def check_records(events: Sequence[Event]) -> Verdict:
    """Check that a leader's confirmed update is what later readers see, and that its successor knows of it."""
    verdict = Verdict("records")
    published: dict[int, int] = {}  # the last confirmed number, by token
    known: dict[str, dict[int, int]] = {}  # the same when each call began
    leaders: list[Event] = []
    for event in events:
        if event["what"] == "published":
            published[event["token"]] = event["number"]
        elif event["what"] == "call" and event["op"] == "observe":
            known[event["id"]] = dict(published)
        elif event["what"] == "done" and "number" in event:
            verdict.checked += 1
            if event["number"] < known[event["id"]].get(event["token"], 0):
                verdict.add("outdated", f"{event['who']} read a payload that the leader had replaced", event)
        elif event["what"] == "leads":
            verdict.checked += 1
            if event["after"] is None and any(earlier["token"] < event["token"] for earlier in leaders):
                verdict.add("first", f"{event['who']} has no predecessor, though another led before", event)
            leaders.append(event)
    return verdict
