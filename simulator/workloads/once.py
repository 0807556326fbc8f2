"""Workloads whose hosts all want to do the same work, which must be done once."""

import math
from collections.abc import Sequence
from datetime import UTC
from typing import Any

from holdfast.contract import Capabilities
from holdfast.core.once import queued
from holdfast.errors import Misuse, NoResult
from holdfast.lab.checkers import Verdict, progress
from holdfast.lab.history import Event

from ..clocks import DRIFT, EPOCH_S
from ..host import Host
from ..plan import Plan
from .application import Application, Call, SimulatedClient, check_promises, expect
from .base import do_work
from .rate_limits import RateLimit


class Failed(Exception):
    """Raised by work that fails."""


def at_most_once(plan: Plan) -> bool:
    return plan.seed // 2 % 2 == 1


def keep_s(plan: Plan) -> float:
    return 12 * plan.ttl_s


async def work(host: Host, call: Call, **facts: Any) -> str:
    """Do the work of a call, and return the call's id. One run in four fails."""
    host.note("ran", key=call.key, id=call.id, **facts)
    await do_work(host)
    if host.random.random() < 0.25:
        raise Failed
    host.note("worked", key=call.key, id=call.id)
    return call.id


def successes(events: Sequence[Event]) -> dict[str, Event]:
    """Return the ends of the runs whose calls returned, by their ids."""
    returned = {event["id"] for event in events if event["what"] == "done"}
    return {event["id"]: event for event in events if event["what"] == "worked" and event["id"] in returned}


class OnceWorkload(Application):
    """What the workloads below share."""

    idles = False

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        verdict = Verdict("once")
        self.check(plan, events, verdict)
        return [progress.check(events), check_promises(events), verdict]

    def check(self, plan: Plan, events: list[Event], verdict: Verdict) -> None:
        raise NotImplementedError


class OncePer(OnceWorkload):
    """Each host's timer fires once in each period, with jitter. In most runs the ticks straddle the boundary."""

    protocol = "once-per"
    most_rounds = 6

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return engine.cells

    @staticmethod
    def period_s(plan: Plan) -> float:
        return (15.0, 60.0)[plan.ttl_s > 5]

    def patience_s(self, plan: Plan) -> float:
        return super().patience_s(plan) + 3 * (plan.rounds + 1) * self.period_s(plan)

    async def round(self, host: Host) -> bool:
        plan, runtime, period_s = host.plan, host.runtime, self.period_s(host.plan)
        phase_s, jitter_s = (0.0, 0.0, 0.4 * period_s)[plan.seed % 3], period_s / 10
        tick = math.floor((runtime.wall() - phase_s + jitter_s) / period_s) + 1
        fires_at = tick * period_s + phase_s + host.random.uniform(-jitter_s, jitter_s)
        await runtime.sleep(fires_at - runtime.wall())
        if abs(runtime.wall() - fires_at) > jitter_s / 10:  # the host was paused, or its clock was set
            return False
        once = SimulatedClient(host).once_per(
            "x", period_s, tz=UTC, at_most_once=at_most_once(plan), same_arguments=False, ttl_s=host.ttl_s()
        )
        tick -= int(EPOCH_S / period_s)
        with Call(host, "once", "x", tick=tick) as call:
            began, files = runtime.now(), host.environment.files
            files["latest"] = max(files.get("latest", 0.0), runtime.wall())
            try:
                result = await once.call(work, host, call, tick=tick)
            except Failed:
                call.result["failed"] = True
            except Misuse:
                call.may_misuse = files["latest"] > runtime.wall() + 2 * 3600  # the record may be from the future
                raise
            else:
                expect(host, result in (None, call.id), "a call returns its own result or None")
                if result is None and runtime.now() - began < period_s:  # otherwise it has given up waiting
                    call.result["skipped"] = tick
        return not call.error

    def check(self, plan: Plan, events: list[Event], verdict: Verdict) -> None:
        succeeded, last = successes(events), dict[int, Event]()
        in_doubt = {event["id"] for event in events if event["what"] == "call"} if at_most_once(plan) else set()
        in_doubt -= {event["id"] for event in events if event["what"] == "done"}
        runs: dict[str, Event] = {}
        newest = -math.inf  # the latest tick that may have been recorded
        for event in events:
            if event["what"] == "ran":
                verdict.checked += 1
                earlier = last.get(event["tick"])
                if earlier is not None and (at_most_once(plan) or earlier["id"] in succeeded):
                    verdict.add("tick twice", f"tick {event['tick']} ran twice", earlier, event)
                last[event["tick"]] = runs[event["id"]] = event
            if event["what"] == ("ran" if at_most_once(plan) else "worked"):
                newest = max(newest, runs[event["id"]]["tick"])
            elif event["what"] == "call" and at_most_once(plan) and _may_record(event, events, in_doubt):
                newest = max(newest, event["tick"])
            elif event.get("skipped", -math.inf) > newest:
                verdict.add("dropped", f"tick {event['skipped']} was skipped, although it had no run", event)


def _may_record(call: Event, events: Sequence[Event], in_doubt: set[str]) -> bool:
    """Return whether a call that records its tick first has done so, or has ended in a way that leaves it open."""
    return call["id"] in in_doubt or any(one["what"] == "ran" and one["id"] == call["id"] for one in events)


class Marking(OnceWorkload):
    """A workload whose records expire by themselves. In the end the engine must have no claim."""

    @classmethod
    def runs_on(cls, engine: Capabilities) -> bool:
        return RateLimit.runs_on(engine)

    def rest_s(self, plan: Plan) -> float:
        return super().rest_s(plan) + 1.02 * keep_s(plan)

    def check_final_state(self, hosts: Sequence[Host]) -> list[Verdict]:
        verdict, environment = Verdict("left", checked=1), hosts[0].environment
        for address, claim_id, _ in hosts[0].backend.status():
            environment.note("stands", key=address, claim=claim_id)
            verdict.add("claim", f"{claim_id} is still in {address} after its time to live", environment.events[-1])
        return [*super().check_final_state(hosts), verdict]


class Once(Marking):
    """The hosts get the same few messages again and again, also after their records have expired."""

    protocol = "once"
    most_rounds = 5

    async def round(self, host: Host) -> bool:
        plan, key = host.plan, host.key()
        await host.runtime.sleep(host.random.choice((0.0, 0.0, 0.1, 0.6)) * keep_s(plan) * host.random.random())
        # Without `transaction`, the steps of a long wait would depend on whether this process has imported SQLAlchemy.
        once = SimulatedClient(host).once(
            key, keep_s(plan), at_most_once=at_most_once(plan), transaction=False, ttl_s=host.ttl_s()
        )
        with Call(host, "once", key) as call:
            try:
                call.result["result"] = await once.call(work, host, call)
            except Failed:
                call.result["failed"] = True
            except NoResult:
                expect(host, at_most_once(plan), "a failed run is repeated")
        return not call.error

    def patience_s(self, plan: Plan) -> float:
        return super().patience_s(plan) + plan.rounds * keep_s(plan)

    def check(self, plan: Plan, events: list[Event], verdict: Verdict) -> None:
        succeeded, lasts_s = successes(events), keep_s(plan) * (1 - DRIFT)
        calls: dict[str, Event] = {}
        worked: dict[str, Event] = {}
        binding: dict[str, Event] = {}  # by key, the last event after which a record was certainly made
        for event in events:
            what, id = event["what"], event.get("id", "")
            if what == "call":
                calls[id] = event
            elif what == "worked":
                worked[id] = event
                if id in succeeded:
                    binding[event["key"]] = event
            elif what == "ran":
                verdict.checked += 1
                earlier = binding.get(event["key"])
                if earlier is not None and event["at"] < earlier["at"] + lasts_s:
                    verdict.add("twice", f"{event['key']} ran twice within {lasts_s:g} s", earlier, event)
                if at_most_once(plan):
                    binding[event["key"]] = calls[id]
            elif "result" in event and worked.get(event["result"], {}).get("key") != calls[id]["key"]:
                verdict.add("result", f"{id} got a result that no run of its key had", event)


class QueuedOnce(Marking):
    """As Celery's `queued_once`: a host sends a message unless one waits, and a worker frees its key.

    One send in four fails. In some runs, keys with different parts collide.
    """

    protocol = "queued-once"

    async def round(self, host: Host) -> bool:
        key, session = host.key(), host.session
        part_end = host.random.randint(1, 2) if host.plan.seed % 3 == 0 else 1
        with Call(host, "queue", key, part_end=part_end) as call:
            mark = await queued.mark_key(session, key, [part_end], keep_s(host.plan), call.id)
            if waiting_id := await queued.find_sent_task(session, mark):
                call.result["result"] = waiting_id
            else:
                await self._send(host, call, mark)
        return call.error != "Unavailable"

    async def _send(self, host: Host, call: Call, mark: queued.KeyMark) -> None:
        session = host.session
        until = host.runtime.now() + keep_s(host.plan)
        host.note("sending", key=call.key, id=call.id)
        await do_work(host)
        if host.random.random() < 0.25:
            if mark.is_own:
                await queued.free_key(session, mark)
            return
        host.note("queued_message", key=call.key, id=call.id)
        has_quick_worker = host.random.random() < 0.25
        if has_quick_worker:
            await self._run_task(host, call, mark)
        await queued.confirm_send(session, mark, call.id, until)
        if not has_quick_worker:
            if mark.is_own:
                # A task with less than the engine's shortest TTL left gets no receipt.
                lasts_s = keep_s(host.plan) * (1 - DRIFT) - session.engine.capabilities.min_ttl_s
                host.note("confirmed", key=call.key, id=call.id, mark=mark.id, lasts_s=lasts_s)
            await self._run_task(host, call, mark)

    async def _run_task(self, host: Host, call: Call, mark: queued.KeyMark) -> None:
        for _ in range(2):  # before the task and after it
            await do_work(host)
            host.note("started", key=call.key, id=call.id, mark=mark.id)
            await queued.free_key(host.session, mark)
        host.note("unmarked", key=call.key, id=call.id)

    def check(self, plan: Plan, events: list[Event], verdict: Verdict) -> None:
        calls = {event["id"]: event for event in events if event["what"] == "call"}
        parts = {id: (call["key"], call["part_end"]) for id, call in calls.items()}
        sent: set[str] = set()
        started_marks: set[str] = set()
        confirmations: list[Event] = []
        unmarked: dict[str, Event] = {}
        for event in events:
            what, id = event["what"], event.get("id", "")
            if what == "sending":
                verdict.checked += 1
                for earlier in confirmations:
                    is_duplicate = parts[earlier["id"]] == parts[id] and earlier["at"] < calls[id]["at"]
                    expires_at = calls[earlier["id"]]["at"] + earlier["lasts_s"]
                    if is_duplicate and earlier["mark"] not in started_marks and event["at"] < expires_at:
                        verdict.add("twice", f"{event['key']} is queued twice", earlier, event)
            elif what == "queued_message":
                sent.add(id)
            elif what == "confirmed":
                confirmations.append(event)
            elif what == "started":
                started_marks.add(event["mark"])
            elif what == "unmarked":
                unmarked[id] = event
            elif waiting_id := event.get("result"):
                if waiting_id not in sent or parts[waiting_id] != parts[id]:
                    verdict.add("not sent", f"{id} was dropped, but no message with its parts had been sent", event)
                elif (handled := unmarked.get(waiting_id)) and handled["at"] < calls[id]["at"]:
                    text = f"{id} was not queued, because of a message that had been handled"
                    verdict.add("not queued", text, handled, event)
