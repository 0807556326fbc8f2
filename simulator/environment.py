"""The shared state of one simulated run: its settings, virtual time, network and event log."""

from collections.abc import Callable
from functools import partial
from random import Random
from typing import Any

from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import NEVER_S, Turnstile

from .checks.breaches import Breaches
from .checks.excuses import Excused
from .clocks import EPOCH_S, Clock
from .faults import Fault
from .network import Route, slow_of
from .plan import Plan
from .scheduler import Scheduler
from .steps import HostSteps, Steps


class Environment:
    """The shared state of one simulated run: its settings, virtual time, network and event log.

    ``request_routes[h][s]`` carries messages from client machine ``h`` to server ``s``, and
    ``reply_routes[h][s]`` carries them back. Both lists have one extra machine at the end. It is used to simulate
    an administrator who runs ``holdfast evict``.
    """

    def __init__(self, plan: Plan, *, one_connection: bool) -> None:
        self.plan = plan
        self.scheduler = Scheduler()
        self.random = Random(f"{plan.seed}:net")
        self.events: list[Event] = []
        self.turnstiles: dict[str, Turnstile] = {}
        """The turnstiles that clients have used, by address."""
        self.addresses: dict[str, str] = {}
        """The address of each claim's turnstile, by the claim's id."""
        self.released: set[str] = set()
        """The ids of the claims whose release an engine has confirmed."""
        self.tokens = Verdict("handles")
        """The results of the check that a lease's fencing token never changes while the lease is held."""
        self.files: dict[str, Any] = {}
        """Data that all simulated clients share directly, like files on a shared disk. Writes are not
        checked against fencing tokens.
        """
        self.agreement = Verdict("agreement")
        self.hosts: list[Any] = []
        """The machines that run the workload."""
        self.breaches = Breaches(plan, self.scheduler, self.events, self.hosts)
        """The assumptions that faults have broken so far. Whatever injects a fault must record it here."""
        self.excused: list[Excused] = []
        """The violations that have passed because of these breaches."""
        self.calm = False
        """Whether all faults are healed, and no more will come."""
        clocks = [
            Clock(self.scheduler, rate, 1000.0 * (1 + at), EPOCH_S + self.random.uniform(-1, 1))
            for at, rate in enumerate(plan.rates)
        ]
        self.host_clocks, self.server_clocks = clocks[: plan.hosts], clocks[plan.hosts :]
        slowest = NEVER_S if plan.has_slow_messages else slow_of(plan)
        slow = plan.base_s * slow_of(plan), self.breaches.slowed
        route = partial(Route, self.scheduler, self.random, plan.base_s, slowest, one_connection, *slow)
        self.steps = Steps(self.scheduler, plan.hosts)
        self.cut_claims: set[str] = set()
        """The ids of the waiters whose leases the engine has cut short, because they seemed disconnected."""
        self.on_answer: list[Callable[[int, str, float], None]] = []
        """The checks that `answered` calls."""
        self.host_steps = [HostSteps(self.steps, self.scheduler, host, self.answered) for host in range(plan.hosts + 1)]
        servers = range(plan.nodes)
        self.request_routes = [[route(partial(host.request, at)) for at in servers] for host in self.host_steps]
        self.reply_routes = [[route(partial(host.reply, at)) for at in servers] for host in self.host_steps]
        self.struck: list[Fault] = []
        """The faults that have been injected so far, each with the time and the target that it really had."""
        self._finished: set[int] = set()
        self.is_finished = False

    def note(self, what: str, **fields: Any) -> None:
        """Record an event of the run at the present virtual time."""
        self.events.append({"at": self.scheduler.now, "what": what, **fields})

    def answered(self, host: int, kind: str, took_s: float) -> None:
        """Tell the checks that a host has used the reply to a request of this kind, or has begun to "hold"."""
        for check in self.on_answer:
            check(host, kind, took_s)

    def restarted(self, host: int) -> None:
        """Mark the simulated machine ``host`` as unfinished because it has started a new process.
        The run then waits for it.
        """
        self._finished.discard(host)

    def finished(self, host: int) -> None:
        """Record that the simulated machine ``host`` has done all its work. Stop the
        scheduler if all machines are done.

        A machine can restart and finish again, but the scheduler is stopped only once.
        """
        self._finished.add(host)
        if not self.is_finished and len(self._finished) == self.plan.hosts:
            self.scheduler.stopped = self.is_finished = True
