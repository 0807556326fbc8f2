"""A workload for `Router`: tasks call nodes that refuse connections, stop answering and come back."""

from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Sequence
from concurrent.futures import Future
from random import Random
from typing import Any

from holdfast import HashRing, aio
from holdfast.hooks import RouteEvent
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import NEVER_S, NUDGE, Signal
from holdfast.routing.health import Try
from holdfast.routing.routes import FIRST_RETRIES

from ..host import Exposed, Host, Interrupted
from ..plan import Plan
from .application import check_promises, expect
from .base import Workload

TIMEOUT_S, ANSWER_S, THINK_S = 0.2, 0.02, 0.05
TROUBLE_S, CALLS = 2.0, 60
WARM_S = 0.5
RESTED_S = 31.0
"""After how long every rest is over, even one that a paused host took for the time of a failure."""


class Fleet:
    """The nodes of a run, their troubles, and the router's options."""

    def __init__(self, seed: int) -> None:
        random = Random(f"fleet:{seed}")
        self.nodes = [f"n{number}" for number in range(random.choice((2, 3, 5, 5)))]
        self.troubles = {
            node: (
                random.choice(("refuses", "stopped")),
                begin := random.uniform(0, 1),
                random.uniform(begin + 0.5, TROUBLE_S),
            )
            for node in random.sample(self.nodes, random.choice((1, 1, 2, len(self.nodes))))
        }
        self.retries = FIRST_RETRIES if len(self.troubles) == 1 else 3.0
        self.has_payments = random.random() < 0.5
        self.changes = random.random() < 0.3
        self.options: dict[str, Any] = {
            "retry_share": random.choice((0.0, 0.2)),
            "hedge_s": random.choice((None, None, 0.05)),
            "max_load": random.choice((None, None, 1.25)),
            "max_avoided": random.choice((0.5, 1.0)),
            "warm_s": random.choice((0.0, WARM_S)),
        }

    def trouble(self, node: str, now: float) -> str:
        kind, begin, end = self.troubles.get(node, ("", 0.0, 0.0))
        return kind if begin <= now < end else ""


class SimulatedRouter(aio.Router):
    """The asyncio router, with a simulated host's clock and tasks."""

    def __init__(self, host: Host, ring: HashRing, **options: Any) -> None:
        self._runtime, self._now, self._random = host.runtime, host.runtime.now, host.runtime.random
        super().__init__(ring, **options)

    def _start(self, send: Callable[[str], Awaitable[Any]], current: Try) -> Any:
        future = Future[str]()
        future.set_running_or_notify_cancel()

        async def run() -> None:
            try:
                future.set_result(await send(current.node))
            except OSError as error:
                future.set_exception(error)

        self._runtime.spawn(run(), "send")
        return future

    def _discard(self, future: Any, won: list[object]) -> None:
        pass  # a simulated try runs to its end

    async def _wait(self, running: Collection[Any], timeout_s: float | None) -> None:
        mailbox = self._runtime.mailbox()
        for future in running:
            future.add_done_callback(lambda _: mailbox.post(Signal(NUDGE)))
        await self._runtime.wait_signal(mailbox, NEVER_S if timeout_s is None else self._now() + timeout_s)


class Routing(Workload):
    """The tasks of each host share a router. When all nodes are well again, calls must reach each key's own node."""

    protocol = "router"
    fair = False
    tasks = (1, 3, 6)
    most_rounds = 1
    idles = False
    round_s = CALLS * (TIMEOUT_S + THINK_S)
    favoured = ("interrupt",)

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        """Move the faults into the time in which nodes have trouble. Half of the runs have only that trouble."""
        faults = [fault._replace(at=round(fault.at % TROUBLE_S, 6)) for fault in plan.faults if plan.seed % 2]
        return plan.but(faults=tuple(sorted(faults)), think_s=0.0)

    def begin(self, host: Host) -> None:
        fleet, ring = Fleet(host.plan.seed), HashRing(points=8)
        for node in fleet.nodes:
            ring.add_node(node)

        def note(event: RouteEvent) -> None:
            host.note("route", change=event.kind, node=event.node, start=host.starts)

        host.memory.update(fleet=fleet, ring=ring, router=SimulatedRouter(host, ring, hooks=[note], **fleet.options))
        host.memory["router"]._routes._saved_retries = fleet.retries

    async def round(self, host: Host) -> bool:
        fleet, ring, router = host.memory["fleet"], host.memory["ring"], host.memory["router"]
        for _ in range(CALLS):
            if fleet.changes and host.random.random() < 0.05:
                (ring.remove_node if fleet.nodes[0] in ring else ring.add_node)(fleet.nodes[0])
            is_payment = fleet.has_payments and host.random.random() < 0.3
            await self._call(host, host.random.randrange(1000), is_repeatable=not is_payment)
            avoided, most = router.avoided(), min(len(ring) - 1, len(ring) * fleet.options["max_avoided"])
            expect(host, len(avoided) <= most and all(node in ring for node in avoided), "not too many are avoided")
            await host.runtime.sleep(THINK_S * host.random.random())
        if host.working == 1:  # the other tasks are done
            await host.runtime.sleep(max(0.0, TROUBLE_S - host.environment.scheduler.now) + RESTED_S)
            keys = {node: next(key for key in range(1000) if ring.get_node(key) == node) for node in ring.nodes}
            for key in keys.values():
                await self._call(host, key)  # a trial
            await host.runtime.sleep(2 * WARM_S)
            for node, key in keys.items():
                answer = await self._call(host, key)
                expect(host, answer == node, "a node that is well again is taken back", node=node)
            expect(host, not router._routes._load, "each try has ended")
        return True

    async def _call(self, host: Host, key: int, is_repeatable: bool = True) -> str:
        fleet: Fleet = host.memory["fleet"]
        router, runtime, scheduler, id = host.memory["router"], host.runtime, host.environment.scheduler, host.new_id()
        is_first = True

        async def send(node: str) -> str:
            nonlocal is_first
            trouble = fleet.trouble(node, scheduler.now)
            host.note(
                "send", call=id, node=node, trouble=trouble, first=is_first, once=not is_repeatable, start=host.starts
            )
            is_first = False
            await runtime.sleep({"refuses": 0.001, "stopped": TIMEOUT_S}.get(trouble, ANSWER_S * host.random.random()))
            if trouble:
                raise (ConnectionRefusedError if trouble == "refuses" else TimeoutError)(node)
            return node

        answer, began = "", scheduler.now
        try:
            with Exposed(host):
                answer = await router.call(key, send, repeatable=is_repeatable)
        except OSError:
            answer = "failed"
        except Interrupted:
            pass
        host.note("answer", call=id, node=answer, since=began, once=not is_repeatable, start=host.starts)
        return answer

    def judge(self, plan: Plan, events: list[Event]) -> list[Verdict]:
        return [*super().judge(plan, events), check_promises(events), check_routes(plan, events)]


def check_routes(plan: Plan, events: Sequence[Event]) -> Verdict:
    """Check each router's sends against its own events, its budget, and what one failing node may cost a call."""
    verdict, fleet = Verdict("routes"), Fleet(plan.seed)
    survives = len(fleet.troubles) == 1 and not fleet.changes
    budgets: dict[object, float] = {}
    avoided: set[object] = set()
    trials: dict[object, str] = {}  # the call that tests each avoided node
    calls: dict[str, list[str]] = {}
    free: set[str] = set()
    misses, reached = Counter[object](), Counter[str]()
    for event in events:
        router = event.get("who"), event.get("start")
        route, call = (router, event.get("node")), event.get("call", "")
        if event["what"] == "route" and event["change"] in ("avoided", "restored"):
            (avoided.add if event["change"] == "avoided" else avoided.discard)(route)
            trials.pop(route, None)
        elif event["what"] == "send":
            verdict.checked += 1
            if event["node"] in calls.setdefault(call, []) or reached[call] > 3:
                verdict.add("again", f"{call} is sent to {event['node']} after {calls[call]}", event)
            if event["once"] and calls[call]:
                verdict.add("twice", f"{call} must not be repeated, and is sent to {event['node']} too", event)
            calls[call].append(event["node"])
            reached[call] += event["trouble"] != "refuses"
            earned = fleet.options["retry_share"] if event["first"] else -(call not in free)
            free.discard(call)
            if event["trouble"] == "refuses":  # no server was loaded, so the next try adds no load
                free.add(call)
            budgets[router] = budgets.get(router, fleet.retries) + earned
            if budgets[router] < -1e-6 and not fleet.options["hedge_s"]:  # a hedged call's send begins a moment later
                verdict.add("budget", f"{event['who']} retries beyond its budget", event)
            if event["first"] and route in avoided:
                free.add(call)
                if route in trials and survives and not fleet.options["hedge_s"]:
                    verdict.add("trials", f"{call} and {trials[route]} test {event['node']} at once", event)
                trials[route] = call
            misses[route] += bool(event["trouble"])
            # Each task may be caught once, three failures make a run, and the rests leave time for six trials.
            if survives and misses[route] == plan.tasks + 10:
                verdict.add("pestered", f"{event['who']} does not leave {event['node']} alone", event)
        elif event["what"] == "answer":
            trials = {tested: trial for tested, trial in trials.items() if trial != call}
            has_failed = event["node"] == "failed" and not event["once"]
            if survives and (has_failed or event["at"] - event["since"] > 1.01 * (TIMEOUT_S + ANSWER_S)):
                verdict.add("felt", f"{call} failed or took too long, though only one node had trouble", event)
    return verdict
