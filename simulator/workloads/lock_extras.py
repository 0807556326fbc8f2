"""Workloads for leases that are extended, for sets of locks, and for looks at a lock's holders and waiters."""

import contextlib
from typing import Any

from holdfast import aio
from holdfast.core.locks.waiting import Poll
from holdfast.errors import LeaseLost, Unavailable

from ..backends.documents import Documents, features_of
from ..checks.agreement import prompt_s
from ..host import Held, Host
from ..plan import KEYS, Plan
from .application import Application, Attempt, SimulatedClient, count_under, expect
from .base import do_work


class Extending(Application):
    """Holders extend leases that would end by themselves, some sticky or attached, and then finish or get stuck."""

    protocol = "extend"
    idles = False
    closes = 1.0  # an open client would keep its sticky locks
    favoured = ("lose", "cut there", "cut back")

    def claim_s(self, plan: Plan) -> float:
        return 2.5 * plan.ttl_s

    def patience_s(self, plan: Plan) -> float:
        return super().patience_s(plan) + plan.hosts * (plan.rounds + plan.tasks) * 30 * plan.ttl_s

    async def round(self, host: Host) -> bool:
        random, client, name, ttl_s = host.random, SimulatedClient(host), host.key(), host.ttl_s()
        limit: Any = random.choice(({"renew": False}, {"max_hold_s": ttl_s * random.choice((0.5, 1.5))}))
        is_sticky, text = host.plan.seed // 2 % 3 == 0, ""
        with Attempt(host, f"lock:{name}") as attempt:
            async with client.lock(name, ttl_s=ttl_s, sticky=is_sticky, **limit) as lease:
                with attempt.holding(lease) as held:
                    await self._work(host, held, lease, limit.get("max_hold_s", ttl_s))
                if not is_sticky and "max_hold_s" in limit and random.random() < 0.4:
                    text = await lease.detach()
        if text:
            with Attempt(host, f"lock:{name}") as second:
                async with await client.attach(text) as lease:
                    with second.holding(lease, token=False) as held:
                        await self._work(host, held, lease, max(limit["max_hold_s"], 2.5 * ttl_s))
        return attempt.acquired

    async def _work(self, host: Host, held: Held, lease: aio.Lease, first_s: float) -> None:
        """Extend a lease that lasts at most ``first_s`` more, up to three times. Sometimes wait for its end."""
        random, now = host.random, host.runtime.now
        ttl_s = held.claim_state.claim.ttl_s
        promised, latest = now() + lease.remaining_s, now() + first_s
        for _ in range(random.randrange(4)):
            seconds, was_lost = ttl_s * random.choice((0.1, 0.8, 2.5)), not lease.is_held
            promised, latest = max(promised, now() + seconds), max(latest, now() + seconds)
            with contextlib.suppress(Unavailable):
                await lease.extend(seconds)
                expect(host, not was_lost, "extend() brings back no lost lease")
            try:
                await host.runtime.sleep(max(0.0, promised - now()) * 0.9 * random.random())
                lease.ensure_held()
            except LeaseLost:
                expect(host, now() >= promised, "an extended lease lasts as long as was asked", key=held.key)
                raise
        await count_under(host, held)
        if random.random() < 0.4:
            await lease.wait_lost(max(0.0, latest - now()) + ttl_s / 10)
            expect(host, not lease.is_held, "a lease without progress ends", key=held.key)


class Several(Application):
    """Tasks acquire overlapping sets of three locks, which each lists in its own order."""

    protocol = "several"
    interrupted_hooks = 0.03

    def patience_s(self, plan: Plan) -> float:
        return 2 * super().patience_s(plan)

    async def round(self, host: Host) -> bool:
        plan, random, now = host.plan, host.random, host.runtime.now
        names = random.sample(KEYS, random.choice((1, 2, 2, 3)))
        options: dict[str, Any] = {
            "ttl_s": host.ttl_s(),
            "timeout_s": random.choice((None, None, None, 0.0, 3 * plan.ttl_s * random.random())),
            **random.choice(({}, {}, {"renew": False}, {"max_hold_s": plan.ttl_s}, {"strategy": Poll(plan.ttl_s / 5)})),
        }
        locks = SimulatedClient(host).locks(names, **options)
        with contextlib.ExitStack() as stack:
            attempts = {name: stack.enter_context(Attempt(host, f"lock:{name}")) for name in names}
            async with locks as leases:
                with contextlib.ExitStack() as holding:
                    expect(host, sorted(leases) == sorted(names), "a set has all its locks")
                    held = [holding.enter_context(attempts[name].holding(leases[name])) for name in names]
                    if "max_hold_s" in options:
                        ends = [one.claim_state.validity.hold_until - now() for one in held]
                        expect(host, min(ends) > 0.99 * plan.ttl_s, "max_hold_s counts from the last lock")
                    await count_under(host, random.choice(held))
            expect(host, not any(lease.is_held for lease in leases.values()), "all leases end with their block")
        return all(attempt.acquired for attempt in attempts.values())


class Claimants(Application):
    """Holders look at their own lock or semaphore, and compare what they see with what they know."""

    protocol = "claimants"
    work_shares = (0.1, 0.4, 1.0, 2.0)

    def capacity(self, plan: Plan) -> int:
        return 2 if self.backend.capabilities.weighted and plan.seed % 4 == 0 else 1

    async def round(self, host: Host) -> bool:
        plan, client, name, now = host.plan, SimulatedClient(host), host.key(), host.runtime.now
        permits, payload = self.capacity(plan), host.new_id().encode()
        options: dict[str, Any] = {"ttl_s": host.ttl_s(), "payload": payload}
        lock = client.lock(name, **options) if permits == 1 else client.semaphore(name, permits, **options)
        with Attempt(host, lock._spec.turnstile.address) as attempt:
            await lock.waiters()  # a client's first request may take seconds, which are no wait in the queue
            asked_at, about = now(), {"key": attempt.key, "since": host.environment.scheduler.now}
            async with lock as lease:
                with attempt.holding(lease):
                    got_at = now()
                    waited_s = got_at - asked_at
                    # The engine does not see the wait inside the process, before the claim is sent.
                    sent_at = host.session.first_sent_at[lease._claim_state.claim.id]
                    queued_s = min(waited_s, host.environment.scheduler.now - sent_at)
                    if isinstance(host.backend, Documents):  # a caller can lose races for seconds before it is queued
                        queued_s = min(queued_s, host.backend.server.stored_for_s(lease._claim_state.claim.id))
                    await do_work(host)
                    looked_at, holders, seen_at, waiters = now(), await lock.holders(), now(), await lock.waiters()
                    expect(host, len(holders) <= permits, "a look shows no more holders than fit")
                    expect(host, not any(one.held_s for one in waiters), "a waiter has not held the lock")
                    mine = [one for one in holders if one.token == lease._claim_state.token]
                    is_seen = [(one.owner, one.payload) for one in mine] == [(host.name, payload)]
                    expect(host, is_seen, "a holder finds itself among the holders", **about)
                    slack_s = prompt_s(plan, host.backend) + UNNOTED_S + (seen_at - asked_at) / 50 + _skew_s(host)
                    for one in mine:
                        is_right = looked_at - got_at - slack_s <= one.held_s <= seen_at - got_at + slack_s
                        is_right &= queued_s - slack_s <= one.waited_s <= waited_s + slack_s
                        expect(host, is_right, "held and waiting time are apart", seen=repr(one), **about)
        return attempt.acquired


def _skew_s(host: Host) -> float:
    """Return by how much the hosts' dates differ, if the engine has no exact clock and so has to go by theirs."""
    if not isinstance(host.backend, Documents) or features_of(host.plan).clock == "time":
        return 0.0
    dates: list[float] = [other.clock.wall() for other in host.environment.hosts]
    return max(dates) - min(dates)


UNNOTED_S = 0.1
"""PostgreSQL counts a shorter wait as held."""
