"""Injects faults, such as crashes and lost messages, into a simulated run, and ends them on schedule."""

from collections.abc import Callable, Sequence
from functools import partial

from .backends.base import Backend, nothing
from .checks.breaches import add_revived
from .environment import Environment
from .evictor import EVICTIONS, Operator
from .faults import SERVER, Fault
from .host import Host, Interrupted
from .network import Route
from .scheduler import Task


class Nemesis:
    """Starts and ends the faults of a simulated run on schedule. ``done`` counts the faults injected so far."""

    def __init__(self, environment: Environment, hosts: Sequence[Host], backend: Backend) -> None:
        self._environment, self._hosts, self._backend = environment, hosts, backend
        self._broken: dict[Fault, Callable[[], object]] = {}  # maps each active fault to a function that ends it
        self.done = 0

    def begin(self) -> None:
        """Schedule the start of each fault of the simulated run. Also schedule a call of `calm`
        for when the last fault ends.
        """
        scheduler, plan = self._environment.scheduler, self._environment.plan
        steps = self._environment.steps
        steps.strike = self._strike
        for fault in plan.faults:
            if fault.step and not fault.at:
                steps.arm(fault)  # before the hosts, which have been started, send their first requests
            else:
                scheduler.at(fault.at, None, steps.arm if fault.step else self._break, fault)
        scheduler.at(plan.calm_at, None, self.calm)

    def calm(self, _: object = None) -> None:
        """Heal all faults that still last, and inject no more."""
        if not self._environment.calm:
            self._environment.calm = True
            for fault in list(self._broken):
                self._heal(fault)
            self._environment.note("calm")

    def _strike(self, fault: Fault, host: int, task: Task | None) -> None:
        """Inject a fault whose step the ``task`` of a host has reached. From here on it is like any other."""
        now = self._environment.scheduler.now
        self._break(fault._replace(at=now, within_s=0.0, on=host if fault.on >= 0 else fault.on), task)

    def _break(self, fault: Fault, task: Task | None = None) -> None:
        """Inject a fault and schedule its end. Skip it if it does not apply, for example because
        its target is already down.
        """
        if self._environment.calm or fault in self._broken:
            return
        breaches = self._environment.breaches.threatened(fault, self._backend)
        heal = self._inject(fault, task)
        if heal is None:
            return
        add_revived(breaches, self._backend)
        self._environment.breaches.all += breaches
        self.done += 1
        self._environment.struck.append(fault)
        step = {"step": f"{fault.step}, {fault.moment}"} if fault.step else {}
        self._environment.note("fault", kind=fault.kind, of=_target(fault), until=fault.until, size=fault.size, **step)
        if fault.for_s:
            self._broken[fault] = heal
            self._environment.scheduler.at(fault.until, None, self._heal, fault)

    def _heal(self, fault: Fault) -> None:
        """End a fault, unless that has been done."""
        heal = self._broken.pop(fault, None)
        if heal is not None:
            heal()
            self._environment.note("healed", kind=fault.kind, of=_target(fault))

    def _inject(self, fault: Fault, task: Task | None) -> Callable[[], object] | None:
        """Inject a fault, and return a function that ends it.

        Return None if the fault does not apply, for example because its target is already down.
        """
        if fault.kind in EVICTIONS:
            operator = Operator(self._environment, self._backend, fault.kind)
            operator.start()
            return operator.stop
        if fault.on >= 0:
            return self._break_host(fault, self._hosts[fault.on], task)
        return self._backend.broken(SERVER - fault.on, fault)

    def _break_host(self, fault: Fault, host: Host, task: Task | None) -> Callable[[], object] | None:
        """Inject a fault into a simulated machine, and return the function that heals it."""
        process = host.process
        if process is None:
            return None
        match fault.kind:
            case "pause" | "suspend":
                if process.backlog is not None:
                    return None
                host.note("paused")
                self._environment.scheduler.pause(process)
                return partial(self._resume, host, host.clock.now() if fault.kind == "suspend" else None)
            case "kill":
                host.kill()
                return host.start
            case "interrupt":
                task = task or next(iter(host.exposed), None)
                if task is None or task not in host.exposed or process.backlog is not None:
                    return None
                task.interrupt(Interrupted())
                return nothing
            case "wall":
                host.clock.step_wall(fault.size)
                return nothing
            case "drift":
                host.clock.drift(fault.size)
                return host.clock.mend
            case _:
                return self._break_routes(fault, host)

    def _resume(self, host: Host, clock_stopped_at: float | None) -> None:
        """Resume a paused host. The clock of one that was suspended goes on from ``clock_stopped_at``."""
        if host.process is not None and host.process.backlog is not None:
            host.clock.leap(0.0 if clock_stopped_at is None else clock_stopped_at - host.clock.now())
            self._environment.scheduler.resume(host.process, host.random)
            host.note("resumed")

    def _break_routes(self, fault: Fault, host: Host) -> Callable[[], object] | None:
        """Disturb the network between a machine and some servers, and return the function that heals it."""
        servers = _servers(fault, self._environment.plan.nodes)
        requests = [self._environment.request_routes[host.index][at] for at in servers]
        replies = [self._environment.reply_routes[host.index][at] for at in servers]
        one_way = dict.fromkeys(("cut there", "mute", "late there"), requests)
        one_way |= dict.fromkeys(("cut back", "deaf", "late back"), replies)
        routes = one_way.get(fault.kind, [*requests, *replies])
        for route in routes:
            match fault.kind:
                case "cut there" | "cut back":
                    route.hold()
                case "double":
                    route.doubling = fault.size
                case "late there" | "late back":
                    route.late_until = fault.until
                case _:
                    route.loss = fault.size if fault.kind == "lose" else 1.0
        return partial(_mend, routes, fault.kind)


def _target(fault: Fault) -> str:
    """Return the name of the machine or server that a fault concerns."""
    return f"h{fault.on}" if fault.on >= 0 else f"s{SERVER - fault.on}"


def _servers(fault: Fault, nodes: int) -> list[int]:
    """Return the indexes of the servers whose connections to a client are affected by the network fault ``fault``.

    ``nodes`` is the number of servers. The fault's start time and duration serve as random bits, so the same fault
    always affects the same servers.
    """
    mask = int(fault.at * 1e6) % (2**nodes - 1) + 1 if nodes > 1 and fault.for_s * 1e6 % 2 < 1 else 2**nodes - 1
    return [at for at in range(nodes) if mask >> at & 1]


def _mend(routes: Sequence[Route], kind: str) -> None:
    """End a simulated network fault on each of ``routes``. ``kind`` names the fault: a cut, duplicated
    messages or lost messages.
    """
    for route in routes:
        if kind in ("cut there", "cut back"):
            route.mend()
        elif kind == "double":
            route.doubling = 0.0
        elif kind in ("lose", "mute", "deaf"):
            route.loss = 0.0
