"""The engine in memory, with a record of all claims that it ever had, and with a shard that can hang."""

import math
import operator
import zlib
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from random import Random
from typing import Any, NamedTuple, cast

from holdfast.contract import Request
from holdfast.engines.memory import MemoryEngine
from holdfast.errors import OutcomeUnknown
from holdfast.model import Claim, ClaimStatus, Snapshot, Turnstile

from ..backends.memory_lives import MemoryWithLives, _NoticingLink
from ..checks.busy_is_true import Stay
from ..clocks import Clock
from ..environment import Environment
from ..scheduler import Process, Task

SHARDS = 3


def _shard_of(address: str) -> int:
    return zlib.crc32(address.encode()) % SHARDS


class _OnFrailShard(NamedTuple):
    """The body of a request for the shard that can hang."""

    execute: Callable[[], Any]

    def __call__(self) -> Any:
        return self.execute()


class _Engine(MemoryEngine):
    """An engine that marks the requests for the frail shard, and tells its server of each change of a claim."""

    server: Server

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Request[ClaimStatus]:
        self.server.last_claims[self.server.environment.scheduler.task] = claim.id
        return self._routed(turnstile, super().enter(turnstile, claim, nowait))

    def leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> Request[bool]:
        return self._routed(turnstile, super().leave(turnstile, claim_id, tombstone))

    def look(self, turnstile: Turnstile) -> Request[Snapshot]:
        return self._routed(turnstile, super().look(turnstile))

    def renew(self, items: Sequence[tuple[Turnstile, Claim]]) -> Iterable[Request[dict[str, ClaimStatus]]]:
        for is_frail in (False, True):
            if batch := [(turnstile, claim) for turnstile, claim in items if self._is_frail(turnstile) == is_frail]:
                turnstile, _ = batch[0]
                for request in super().renew(batch):
                    yield self._routed(turnstile, request)

    def _is_frail(self, turnstile: Turnstile) -> bool:
        return _shard_of(turnstile.address) == self.server.frail_shard

    def _routed[T](self, turnstile: Turnstile, request: Request[T]) -> Request[T]:
        if not self._is_frail(turnstile):
            return request
        return Request(request.op, _OnFrailShard(cast("Callable[[], Any]", request.body)))

    def _enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> ClaimStatus:
        status = super()._enter(turnstile, claim, nowait)
        self.server.record(turnstile.address, claim.id)
        return status

    def _renew(self, turnstile: Turnstile, claim: Claim) -> ClaimStatus:
        status = super()._renew(turnstile, claim)
        self.server.record(turnstile.address, claim.id)
        return status

    def _leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> bool:
        existed = super()._leave(turnstile, claim_id, tombstone)
        self.server.record(turnstile.address, claim_id)
        return existed


class Server(MemoryWithLives):
    """A server whose ``stays`` say, by address, when each claim was in its queue.

    A claim that the server has lost stays until it expires or its client asks, since its holder still has the lock.
    """

    Engine = _Engine

    def __init__(self, environment: Environment) -> None:
        super().__init__(environment)
        cast(_Engine, self._engine).server = self
        self.stays: dict[str, list[Stay]] = defaultdict(list)
        self.last_claims: dict[Task, str] = {}
        """The id of the claim that each task has sent last."""
        self.frail_shard: int | None = None
        self.shard_hangs_until = 0.0
        self._recorded_at = 0.0
        self._last_stays: dict[str, Stay] = {}

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        engine, _ = super().connect(host, clock, random, process, inbox)
        return engine, _Link(self, engine.continuity, host, clock, process, inbox)

    def record(self, address: str, claim_id: str) -> None:
        """Bring a claim's stay up to date. A stay lasts until the claim expires, unless a request changes that."""
        # After a stall, many requests are executed in one instant. Their order decides which stays overlap.
        now = self._recorded_at = max(self.environment.scheduler.now, math.nextafter(self._recorded_at, math.inf))
        queue = self._engine.queues.get(address)
        entry = queue.claims.get(claim_id) if queue else None
        until = self.clock.true(entry.ends_at) if entry else now
        stay = self._last_stays.get(claim_id)
        if stay is not None and stay.until > now:
            stay.until = until
        elif entry is not None:
            stay = self._last_stays[claim_id] = Stay(now, until, entry.claim.weight, claim_id)
            self.stays[address].append(stay)

    def admitted(self, addresses: Iterable[str]) -> list[Stay]:
        """Return the stays of the claims that are admitted at these addresses now."""
        queues = filter(None, map(self._engine.queues.get, addresses))
        return [self._last_stays[id] for queue in queues for id, entry in queue.claims.items() if entry.admitted]


class _Link(_NoticingLink):
    """A link whose requests for a hung shard are executed when the shard goes on, even if nobody waits any more."""

    _server: Server

    def shard_of(self, address: str) -> int:
        return _shard_of(address)

    def _hangs(self, request: Request[Any]) -> bool:
        return isinstance(request.body, _OnFrailShard) and self._scheduler.now < self._server.shard_hangs_until

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        if self._hangs(request):
            timeout_s = await self._outwait_shard([request], timeout_s)
        return await super().call(request, timeout_s)

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        hung = [request for request in requests if self._hangs(request)]
        if not hung:
            return await super().call_many(requests, timeout_s)
        give_up_at = self._scheduler.now + timeout_s
        replies = await super().call_many([request for request in requests if request not in hung], timeout_s)
        late_replies: list[T | Exception]
        try:
            left_s = await self._outwait_shard(hung, max(0.0, give_up_at - self._scheduler.now))
            late_replies = await super().call_many(hung, left_s)
        except OutcomeUnknown as error:
            late_replies = [error] * len(hung)
        return [(late_replies if request in hung else replies).pop(0) for request in requests]

    async def _outwait_shard(self, requests: Sequence[Request[Any]], timeout_s: float) -> float:
        """Wait until the shard goes on, and return what is left of the timeout. Raises `OutcomeUnknown` at its end."""
        scheduler = self._scheduler
        hangs_s = max(0.0, self._server.shard_hangs_until - scheduler.now)
        if hangs_s < timeout_s:
            await scheduler.rest(hangs_s)
            return timeout_s - hangs_s
        for request in requests:
            scheduler.at(scheduler.now + hangs_s, None, operator.call, request.body)
        await scheduler.rest(timeout_s)
        raise OutcomeUnknown(f"no answer from the shard within {timeout_s:.3f} s")
