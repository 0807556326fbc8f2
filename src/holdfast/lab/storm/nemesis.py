"""Injects faults, chosen by a seed, into a storm, and heals them.

A member has at most one fault at a time. Afterwards it gets time to notice which leases it lost.
"""

import contextlib
import json
import random
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

from ..._util.clock import now
from ...errors import HoldfastError
from ...sync import Client
from ...sync.eviction import FoundClaim, evict, find_claims
from ..proxy import Way, every
from ..servers.redis import RedisServer
from .crew import MemberProcess, StormCrew
from .intended_effects import surely_waited
from .plan import FAULTS, StormPlan

STEPS_S = (-86400.0, -3600.0, -30.0, -1.0, 1.0, 30.0, 3600.0, 86400.0)
WAYS: tuple[Way, ...] = ("both", "both", "up", "down")

SHARED = ("evict", "restart", "flush")
"""The faults that hit the engine, not one member."""
AT_ONCE = ("cut", "step")
"""The faults that last only an instant, and need no healing."""
EVICTED = ("holders", "waiter", "waiter", "all")
HIT_A_HOLDER = 0.5
LAST_BYTES = 8192


def holds_something(journal: Path) -> bool:
    """Return whether a member holds a lock, judging by the end of its ``journal``."""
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


class _Healing(NamedTuple):
    """The ``step`` that ends a member's fault, and when it is due."""

    at: float
    member: str
    step: Callable[[], None]


class Nemesis:
    """The fault injector of a storm."""

    def __init__(self, plan: StormPlan, crew: StormCrew, client: Client, keys: list[str]) -> None:
        self.plan = plan
        self.crew = crew
        self.client = client
        self.keys = keys
        self.chance = random.Random(plan.seed)
        self.counts: Counter[str] = Counter()
        self._faults = [fault for fault in plan.faults if keys or fault != "evict"]
        # Each fault comes once before chance decides, so that a short storm has them all.
        self._not_yet_injected = self.chance.sample(self._faults, len(self._faults))
        self._healings: list[_Healing] = []
        self._recovers_until: dict[str, float] = {}

    def run(self) -> None:
        """Inject faults at random times until the test ends."""
        until = now() + self.plan.seconds
        next_at = 0.0
        while (at := now()) < until:
            self.crew.check()
            self._run_due_steps(at)
            if self._faults and at >= next_at:
                next_at = at + self.chance.uniform(*self.plan.every_s)
                self._inject()
            time.sleep(0.01)

    def _inject(self) -> None:
        faults = self._faults
        if self._not_yet_injected:
            fault = self._not_yet_injected[-1]
        else:
            (fault,) = self.chance.choices(faults, [FAULTS[name].weight for name in faults])
        away = {healing.member for healing in self._healings}
        free = [member for member in self.crew.members if member.name not in away and self._has_recovered(member)]
        if fault in SHARED:
            self._engine_faults()[fault]()
        elif free and (len(away) < self.plan.away_at_once or fault in AT_ONCE):
            self._member_faults()[fault](self._victim(free))
        else:
            return
        self.counts[fault] += 1
        if self._not_yet_injected:
            self._not_yet_injected.pop()

    def _engine_faults(self) -> dict[str, Callable[[], None]]:
        return {"evict": self._evict, "restart": self._restart, "flush": self._flush}

    def _member_faults(self) -> dict[str, Callable[[MemberProcess], None]]:
        return {
            "kill": self._kill,
            "leave": self._leave,
            "pause": self._pause,
            "step": self._step,
            "cut": self._cut,
            "silence": self._silence,
            "slow": self._slow,
        }

    def _victim(self, free: list[MemberProcess]) -> MemberProcess:
        """Choose one of ``free``; half of the time a holder, if there is one."""
        hit = self.chance.random() < HIT_A_HOLDER
        holders = [member for member in free if hit and holds_something(self.crew.folder / f"{member.name}.jsonl")]
        return self.chance.choice(holders or free)

    def heal(self) -> None:
        """End all faults that are still in effect."""
        self._run_due_steps(float("inf"))

    def _run_due_steps(self, at: float) -> None:
        for healing in sorted(self._healings, key=lambda healing: healing.at):
            if healing.at <= at:
                self._healings.remove(healing)
                healing.step()

    def _after(self, delay_s: float, member: MemberProcess, step: Callable[[], None]) -> None:
        self._healings.append(_Healing(now() + delay_s, member.name, step))

    def _let_recover(self, member: MemberProcess) -> None:
        # A kill that came too soon would keep the member from noticing and recording which leases it lost.
        self._recovers_until[member.name] = now() + self.crew.target.expiry_s

    def _has_recovered(self, member: MemberProcess) -> bool:
        return self._recovers_until.get(member.name, 0.0) < now()

    def _fault_length_s(self) -> float:
        """Draw the length of a fault. It is usually long enough for a lease to expire."""
        return self.chance.uniform(0.5, 2.0) * self.crew.target.expiry_s

    def _fault(self, kind: str, of: str, **more: Any) -> None:
        self.crew.write("fault", kind=kind, of=of, **more)

    def _healed(self, kind: str, member: MemberProcess) -> None:
        self.crew.write("healed", kind=kind, of=member.name)
        self._let_recover(member)

    def _kill(self, member: MemberProcess) -> None:
        self._fault("kill", member.name)
        self.crew.kill(member)
        self._after(self.chance.uniform(0.1, 3.0), member, lambda: self._replace(member, "kill"))

    def _replace(self, member: MemberProcess, kind: str) -> None:
        self.crew.write("healed", kind=kind, of=member.name)
        self.crew.start()

    def _leave(self, member: MemberProcess) -> None:
        # An orderly exit counts as a fault too: a member that takes too long is killed, and may still hold locks then.
        self._fault("leave", member.name)
        member.send("finish")
        self._after(self.crew.target.expiry_s, member, lambda: self._restart_after_exit(member))

    def _restart_after_exit(self, member: MemberProcess) -> None:
        self.crew.kill(member)
        self._replace(member, "leave")

    def _pause(self, member: MemberProcess) -> None:
        self.crew.write("paused", who=member.name)
        member.pause()
        self._after(self._fault_length_s(), member, lambda: self._resume(member))

    def _resume(self, member: MemberProcess) -> None:
        member.resume()
        self.crew.write("resumed", who=member.name)
        self._let_recover(member)

    def _step(self, member: MemberProcess) -> None:
        by_s = self.chance.choice(STEPS_S)
        self._fault("step", member.name, by_s=by_s)
        member.send(f"step {by_s}")

    def _cut(self, member: MemberProcess) -> None:
        self._fault("cut", member.name)
        for proxy in member.proxies:
            proxy.cut()
        self._healed("cut", member)

    def _silence(self, member: MemberProcess) -> None:
        way: Way = self.chance.choice(WAYS)
        self._fault("silence", member.name, way=way)
        for proxy in member.proxies:
            proxy.silence(every, way)
        self._after(self._fault_length_s(), member, lambda: self._let_flow("silence", member))

    def _slow(self, member: MemberProcess) -> None:
        delay_s = round(self.chance.uniform(0.02, 0.4), 3)
        self._fault("slow", member.name, delay_s=delay_s)
        for proxy in member.proxies:
            proxy.slow(delay_s)
        self._after(self._fault_length_s(), member, lambda: self._let_flow("slow", member))

    def _let_flow(self, kind: str, member: MemberProcess) -> None:
        for proxy in member.proxies:
            proxy.heal()
        self._healed(kind, member)

    def _evict(self) -> None:
        """Evict the holders of a random lock, one of its waiters, or all its claims."""
        key = self.chance.choice(self.keys)
        whom = self.chance.choice(EVICTED)
        at = now()
        kind, _colon, name = key.partition(":")
        chosen: list[FoundClaim] = []
        waited: list[str] = []
        with contextlib.suppress(HoldfastError):  # the servers may be down
            found = find_claims(self.client, kind, name, include_waiting=True)
            holders = [entry for entry in found if entry.claim.admitted]
            waiters = [entry for entry in found if not entry.claim.admitted]
            if whom == "all":
                chosen += found
            else:
                chosen += [self.chance.choice(waiters)] if whom == "waiter" and waiters else holders
            before = [entry.claim for entry in found]
            fair = self.client.session.engine.capabilities.fair
            for claim in evict(self.client, chosen):
                after = [entry.claim for entry in find_claims(self.client, kind, name, include_waiting=True)]
                if surely_waited(claim, chosen[0].turnstile.capacity, before, after, fair=fair):
                    waited.append(claim.id)
        may_have_held = [entry.claim.id for entry in chosen if entry.claim.id not in waited]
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
