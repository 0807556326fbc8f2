"""A record whose users hesitate, so that faults and timeouts often fall between a decision and its write."""

from collections.abc import Awaitable, Callable

from holdfast.core.guarded_record import GuardedRecord, Record
from holdfast.core.session import Session
from holdfast.model import NEVER_S

from ..checks.breaches import Assumption
from ..host import Host


def slowed(host: Host, record: GuardedRecord, reads: list[float]) -> GuardedRecord:
    """Return ``record`` with pauses after some reads and decisions. The time of each read is added to ``reads``."""
    environment = host.environment

    async def hesitate(chance: float) -> None:
        if host.plan.seed % 4 and host.random.random() < chance:
            pause_s = 1.5 * host.plan.ttl_s * host.random.random()
            environment.breaches.delayed(Assumption.RUNNING, environment.scheduler.now + pause_s, host.name)
            await host.runtime.sleep(pause_s)

    class Slow(GuardedRecord):
        async def read_with_version(self, session: Session) -> tuple[Record, int]:
            found = await super().read_with_version(session)
            reads.append(environment.scheduler.now)
            await hesitate(0.05)
            return found

        async def update(
            self, session: Session, changes: Callable[[Record], Awaitable[Record]], give_up_at: float = NEVER_S
        ) -> Record:
            async def slowly(found: Record) -> Record:
                fields = await changes(found)
                await hesitate(0.3)
                return fields

            return await super().update(session, slowly, give_up_at)

    return Slow(*record)
