"""The rate limits of the asyncio API."""

from datetime import timedelta
from typing import override

from .._util.clock import in_seconds
from ..core import rate_limit
from ..core.rate_limit import RateLimitRules
from .lifetime import AsyncClientBase


class RateLimit:
    """A limit on the calls that all processes together make in a period of time. Made by `Client.rate_limit`.

    Use `wait` to slow callers down, as for another service's API. Use `take` to refuse them, as for logins.

    The window slides: the limit holds in any period of ``per_s`` seconds, even if processes crash. Refused calls do
    not count. The limit can be exceeded if the server loses its data, or if its clock steps forward. Network delays
    and slow hooks can make calls arrive closer together than they were allowed, so lengthen ``per_s`` by the longest
    delay that you expect.

    A call with a ``weight`` counts as that many calls. The weight is a whole number from 1 to the limit's ``calls``.
    Any other raises `Misuse`. Light calls do not overtake a heavy call that waits. If a heavy waiter crashes, it keeps
    its place for about a minute at most. A crashed waiter of weight 1 may count as a call.

    **Cost.** A rate limit suits thousands of calls a minute, but not the traffic of a public web server. A successful
    `take` needs these requests, and more if clients conflict or unused names are cleaned up:

    - Redis, PostgreSQL and SQLite: one request.
    - ZooKeeper: one request while only this client uses the limit, and otherwise three. The first call of a new or
      long unused limit takes up to nine, because it creates the record.
    - etcd: five round trips, or four for the first call.
    - Document stores, such as MySQL: up to three reads and writes, or up to six for the first call.

    `wait` is at least two requests.

    On etcd, ZooKeeper and document stores, each call reads all calls of the period. Keep ``calls`` at 500 or less
    there, and under 200 if callers come in spikes. A limit above 500 logs a warning, which you can ignore if
    weights keep the number of calls that low. On Kubernetes, Consul and DynamoDB, a limit fails at roughly 1,000 to
    1,500 calls in a period, because they must fit into one document.
    """

    __slots__ = ("__dict__", "_client", "_rules")

    def __init__(self, client: AsyncClientBase, rules: RateLimitRules) -> None:
        self._client = client
        self._rules = rules

    async def wait(self, timeout_s: float | timedelta | None = None, *, weight: int = 1) -> None:
        """Wait until the rate limit allows one more call, and count that call against the limit.

        A client's callers are served in order of arrival, and clients take turns.

        Raises `RateLimited` after ``timeout_s`` seconds; by default there is no timeout.

        With ``max_waiters``, it raises `RateLimited` at once if that many callers of this client already wait. Waiters
        are counted as for a semaphore with ``calls`` permits: see `TooManyWaiters`. The refused calls share their
        ``retry_after_s``. Twice a second, one of them asks the engine for it, and waits up to 0.25 s for the answer.
        """
        await rate_limit.wait(self._client.session, self._rules, in_seconds(timeout_s), weight)

    async def take(self, *, weight: int = 1, timeout_s: float | timedelta | None = None) -> bool:
        """Count a call and return True if the limit allows one now. Otherwise return False, without waiting.

        To apply two limits, ask the one with the shorter period first, because a call that the second refuses has
        already counted for the first. To limit failed logins, call this before you check the password, so that parallel
        guesses cannot all pass, and call `reset` after a successful login.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds, which must be above 0. The
        default is the client's ``patience_s``. A call with ``timeout_s`` ends on time even if the server is frozen,
        because it cleans up in the background. Until that has succeeded, the failed call may count against the limit.
        """
        return await rate_limit.take(self._client.session, self._rules, weight, in_seconds(timeout_s))

    async def retry_after_s(self, *, weight: int = 1) -> float:
        """Return in how many seconds the limit allows a call, unless others come first. This counts no call.

        The estimate assumes that no waiter gives up, so it can be several periods long.
        """
        return await rate_limit.retry_after_s(self._client.session, self._rules, weight)

    async def remaining(self) -> int:
        """Return how many calls the limit allows now, which is 0 while callers wait. This counts no call."""
        return await rate_limit.remaining(self._client.session, self._rules)

    async def reset(self) -> None:
        """Forget the calls that all processes have made so far. Callers that wait are then served in order.

        Raises `Unavailable` if the engine does not answer. Some of the calls may have been forgotten then.

        This sends a request for each call that it forgets, in batches.
        """
        await rate_limit.reset(self._client.session, self._rules)

    @override
    def __repr__(self) -> str:
        return f"<RateLimit {self._rules.turnstile.name}: {self._rules.turnstile.capacity} in {self._rules.per_s:g} s>"
