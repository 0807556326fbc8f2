"""Injects random faults into a running test, and heals them again. A random seed determines which faults are chosen.

Each worker process has at most one ongoing fault at a time. After that fault is healed, the process gets time to
notice which leases it lost.
"""

from __future__ import annotations

import contextlib
import json
import random
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any

from ...clock import now
from ...errors import HoldfastError
from ...status.evict import FoundClaim, evict, find_claims
from ...sync import Client
from ..proxy import Way, every
from ..servers.redis import RedisServer
from .crew import MemberProcess, StormCrew
from .excuses import surely_waited
from .plan import FAULTS, StormPlan

STEPS_S = (-86400.0, -3600.0, -30.0, -1.0, 1.0, 30.0, 3600.0, 86400.0)
WAYS: tuple[Way, ...] = ("both", "both", "up", "down")

SHARED = ("evict", "restart", "flush")
"""The faults that are injected on the server, and not into one worker process of the test."""
AT_ONCE = ("cut", "step")
"""The faults that hit a worker process for only an instant, such as a connection reset. The test does
not have to undo them later.
"""
EVICTED = ("holders", "waiter", "waiter", "all")
HIT_A_HOLDER = 0.5
LAST_BYTES = 8192


def holds_something(journal: Path) -> bool:
    """Return whether a test process currently holds a lock, judging by the last events in its log file ``journal``."""
    held: set[str] = set()
    with contextlib.suppress(OSError), journal.open("rb") as file:
        file.seek(max(0, file.seek(0, 2) - LAST_BYTES))
        for line in file.readlines()[1:]:
            with contextlib.suppress(ValueError):  # the process may be writing the last line right now
                event = json.loads(line)
                if event["what"] == "own":
                    held.add(event["id"])
                elif event["what"] == "lost":
                    held.discard(event["id"])
    return bool(held)


class Nemesis:
    """The fault injector of a test. It causes random faults, such as killed processes, while the
    test's processes use locks.
    """

    def __init__(self, plan: StormPlan, crew: StormCrew, client: Client, keys: list[str]) -> None:
        self.plan, self.crew, self.client, self.keys = plan, crew, client, keys
        self.chance = random.Random(plan.seed)
        self.counts: Counter[str] = Counter()
        self._faults = [fault for fault in plan.faults if keys or fault != "evict"]
        self._first = self.chance.sample(self._faults, len(self._faults))
        # The scheduled ends of injected faults, each as (time, name of the affected worker process, function to call).
        self._later: list[tuple[float, str, Callable[[], None]]] = []
        self._recovers_until: dict[str, float] = {}

    def run(self) -> None:
        """Inject faults at random times until the test ends."""
        until, next_at = now() + self.plan.seconds, 0.0
        while (at := now()) < until:
            self.crew.check()
            self._run_due_steps(at)
            if self._faults and at >= next_at:
                next_at = at + self.chance.uniform(*self.plan.every_s)
                self._inject()
            time.sleep(0.01)

    def _inject(self) -> None:
        """Inject a randomly chosen fault, such as a killed process, into the running test."""
        faults = self._faults
        (fault,) = self._first[-1:] or self.chance.choices(faults, [FAULTS[name].weight for name in faults])
        away = {name for _, name, _ in self._later}
        free = [member for member in self.crew.members if member.name not in away and self._has_recovered(member)]
        if fault in SHARED:
            getattr(self, f"_{fault}")()
        elif free and (len(away) < self.plan.away_at_once or fault in AT_ONCE):
            getattr(self, f"_{fault}")(self._victim(free))
        else:
            return
        self.counts[fault] += 1
        if self._first:
            self._first.pop()

    def _victim(self, free: list[MemberProcess]) -> MemberProcess:
        """Choose a random process as the target of the next injected fault.

        ``free`` lists the candidates: the processes that have no fault at present. With a probability of 50 %, the
        choice is limited to those that hold a lock, if there are any.
        """
        hit = self.chance.random() < HIT_A_HOLDER
        holders = [member for member in free if hit and holds_something(self.crew.folder / f"{member.name}.jsonl")]
        return self.chance.choice(holders or free)

    def heal(self) -> None:
        """End all faults that are still in effect."""
        self._run_due_steps(float("inf"))

    def _run_due_steps(self, at: float) -> None:
        """Run the scheduled callbacks that are due by the time ``at``. Each one ends an injected fault, for example by
        resuming a paused process.
        """
        for step in sorted(self._later, key=lambda step: step[0]):
            if step[0] <= at:
                self._later.remove(step)
                step[2]()

    def _after(self, delay_s: float, member: MemberProcess, step: Callable[[], None]) -> None:
        """Schedule the end of a fault that was injected into the worker process ``member``: call
        ``step()`` in ``delay_s`` seconds.
        """
        self._later.append((now() + delay_s, member.name, step))

    def _let_recover(self, member: MemberProcess) -> None:
        """Exempt the test process ``member`` from further faults until it has had time to renew its leases, or to
        notice that it has lost them.
        """
        # A process needs time after a fault to notice and record which locks it has lost. Killing it
        # too soon would prevent that.
        self._recovers_until[member.name] = now() + self.crew.target.expiry_s

    def _has_recovered(self, member: MemberProcess) -> bool:
        return self._recovers_until.get(member.name, 0.0) < now()

    def _fault_length_s(self) -> float:
        """Return a random duration in seconds for an injected fault. It is usually long
        enough for a lease to expire.
        """
        return self.chance.uniform(0.5, 2.0) * self.crew.target.expiry_s

    def _fault(self, kind: str, of: str, **more: Any) -> None:
        """Write to a fault-injection test's event log that a fault of this ``kind`` begins. The argument ``of`` is the
        fault's target, such as a process name.
        """
        self.crew.write("fault", kind=kind, of=of, **more)

    def _healed(self, kind: str, member: MemberProcess) -> None:
        """Write to the test's event log that an injected fault of this ``kind`` has ended. The affected process
        ``member`` is then spared further faults for a while.
        """
        self.crew.write("healed", kind=kind, of=member.name)
        self._let_recover(member)

    # The following methods inject faults into a single worker process.

    def _kill(self, member: MemberProcess) -> None:
        """Inject a fault: kill the test process ``member``, and schedule the start of a
        replacement after a random delay.
        """
        self._fault("kill", member.name)
        self.crew.kill(member)
        self._after(self.chance.uniform(0.1, 3.0), member, lambda: self._replace(member, "kill"))

    def _replace(self, member: MemberProcess, kind: str) -> None:
        """Replace a process that an injected fault has ended."""
        self.crew.write("healed", kind=kind, of=member.name)
        self.crew.start()

    def _leave(self, member: MemberProcess) -> None:
        """Tell the test's worker process ``member`` to release its locks and exit. This is the fault called "leave"."""
        # Even this orderly exit is recorded as a fault, because the process is killed if it takes too long, and
        # may still hold locks then.
        self._fault("leave", member.name)
        member.send("finish")
        self._after(self.crew.target.expiry_s, member, lambda: self._restart_after_exit(member))

    def _restart_after_exit(self, member: MemberProcess) -> None:
        """Restart the worker process ``member``, which was told to exit. Kill it first if it has not exited yet."""
        self.crew.kill(member)
        self._replace(member, "leave")

    def _pause(self, member: MemberProcess) -> None:
        """Pause a process (SIGSTOP), and let it continue after a while."""
        self.crew.write("paused", who=member.name)
        member.pause()
        self._after(self._fault_length_s(), member, lambda: self._resume(member))

    def _resume(self, member: MemberProcess) -> None:
        member.resume()
        self.crew.write("resumed", who=member.name)
        self._let_recover(member)

    def _step(self, member: MemberProcess) -> None:
        """Make the wall clock of the worker process ``member`` jump forward or back, by a random
        amount from a second to a day.
        """
        by_s = self.chance.choice(STEPS_S)
        self._fault("step", member.name, by_s=by_s)
        member.send(f"step {by_s}")

    # The following methods inject faults into the network connections of a single test process.

    def _cut(self, member: MemberProcess) -> None:
        """Inject a network fault: reset all TCP connections between the test's worker process
        ``member`` and the lock servers.
        """
        self._fault("cut", member.name)
        for proxy in member.proxies:
            proxy.cut()
        self._healed("cut", member)

    def _silence(self, member: MemberProcess) -> None:
        """Block the network traffic of a process for a while, in one direction or both."""
        way: Way = self.chance.choice(WAYS)
        self._fault("silence", member.name, way=way)
        for proxy in member.proxies:
            proxy.silence(every, way)
        self._after(self._fault_length_s(), member, lambda: self._let_flow("silence", member))

    def _slow(self, member: MemberProcess) -> None:
        """Delay the network traffic of a process for a while."""
        delay_s = round(self.chance.uniform(0.02, 0.4), 3)
        self._fault("slow", member.name, delay_s=delay_s)
        for proxy in member.proxies:
            proxy.slow(delay_s)
        self._after(self._fault_length_s(), member, lambda: self._let_flow("slow", member))

    def _let_flow(self, kind: str, member: MemberProcess) -> None:
        """End an injected network fault of the test process ``member``, so that its traffic flows normally again."""
        for proxy in member.proxies:
            proxy.heal()
        self._healed(kind, member)

    # The following faults affect the lock servers or their data, rather than a single client process.

    def _evict(self) -> None:
        """Inject a fault by forcibly removing clients from a randomly chosen lock: its holders, one of
        its waiters, or all of them.
        """
        key, whom, at = self.chance.choice(self.keys), self.chance.choice(EVICTED), now()
        kind, _colon, name = key.partition(":")
        chosen: list[FoundClaim] = []
        waited: list[str] = []
        with contextlib.suppress(HoldfastError):  # the servers may be down
            found = find_claims(self.client, kind, name, include_waiting=True)
            holders = [one for one in found if one.claim.admitted]
            waiters = [one for one in found if not one.claim.admitted]
            if whom == "all":
                chosen += found
            else:
                chosen += [self.chance.choice(waiters)] if whom == "waiter" and waiters else holders
            before, fair = [one.claim for one in found], self.client.session.engine.capabilities.fair
            for claim in evict(self.client, chosen):
                after = [one.claim for one in find_claims(self.client, kind, name, include_waiting=True)]
                if surely_waited(claim, chosen[0].turnstile.capacity, before, after, fair=fair):
                    waited.append(claim.id)
        may_have_held = [one.claim.id for one in chosen if one.claim.id not in waited]
        self._fault("evict", key, at=at, until=now(), claims=may_have_held, waited=waited)

    def _restart(self) -> None:
        """Kill a server, and start it again with the data that it had saved."""
        server = self.chance.choice(self.crew.target.servers)
        port = server.port
        self._fault("restart", f"server {port}")
        server.kill()
        time.sleep(self.chance.uniform(0.0, 1.0))
        server.start()
        if server.port != port:
            # A server that does not come up is tried on another port, where no member would find it.
            raise HoldfastError(
                f"the server did not come back on its port {port} after a restart: the port was taken, or the machine "
                "is too busy; try again, or leave out the fault 'restart'"
            )
        self.crew.write("healed", kind="restart", of=f"server {port}")
        for member in self.crew.members:
            self._let_recover(member)

    def _flush(self) -> None:
        """Delete all data on the Redis servers."""
        for server in self.crew.target.servers:
            assert isinstance(server, RedisServer)
            at = now()
            server.command("FLUSHALL")
            self.crew.write("fault", kind="flush", of=f"server {server.port}", at=at, until=now())
