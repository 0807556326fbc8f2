"""Barriers, latches and worker ids of the asyncio API."""

from datetime import timedelta

from .._util.clock import in_seconds
from ..core import barrier, latch
from ..core.barrier import Arrival, BarrierRules
from ..errors import timed_wait
from .lease import Lease
from .lifetime import AsyncClientBase


class Barrier:
    """A meeting point at which a fixed number of parties wait for each other. Made by `Client.barrier`.

    Each caller of `wait` is a party. When enough have arrived, they all go on, and later parties wait for the next
    round. The barrier stays on the engine until you call `drop`, so do that if its name contains an id or a date.

    - If a party dies before it arrives, the others wait for a replacement.
    - If a party dies while it waits, it is counted until its lease ends.
    - If a party is paused or cut off while its round opens, it follows later. If its lease ends first, it arrives
      again. If it has lost its lease and missed many rounds, it gets `LeaseLost`.

    A barrier works well with hundreds of parties on Redis, and with dozens on other engines, where each process lists
    the queue at every arrival. Parties that use the same client share much of that work.
    """

    __slots__ = ("__dict__", "_client", "_rules")

    def __init__(self, client: AsyncClientBase, rules: BarrierRules) -> None:
        self._client = client
        self._rules = rules

    async def wait(self, timeout_s: float | timedelta | None = None, *, party: str | None = None) -> int:
        """Wait until enough parties are waiting, and return the number of the round, counted from 1.

        Calls with the same ``party`` count once. Pass it, or a process that restarts before its old lease has ended is
        counted twice.

        Raises `AcquireTimeout` after ``timeout_s`` seconds, with a message that says who was there. No round counts
        this call then, unless the engine has two primaries: parties on the old primary may count it until its lease
        ends there.

        If the round was just opening at the timeout, the call returns normally. If another party hangs while it opens
        the round, the call raises `OutcomeUnknown`. After any exception but `AcquireTimeout`, as after a crash, a round
        that was just opening may count this call.
        """
        with timed_wait(self._client.session.runtime.now):
            return await Arrival(self._client.session, self._rules, party).wait(in_seconds(timeout_s))

    async def drop(self) -> bool:
        """Delete the record of the rounds, and return whether there were any.

        This first waits until the parties of past rounds have noticed that they may go on. For a dead party, it waits
        until that party's lease ends. A party that arrives afterwards finds a new, closed barrier.
        """
        return await barrier.drop(self._client.session, self._rules)


class Latch:
    """A gate that opens when enough parties have counted down, and stays open. Made by `Client.latch`.

    A party stays counted after its process ends. So if a restart must neither skip nor repeat a step, use a latch for
    each step instead of a `Barrier`. The latch stays on the engine until you call `drop`, so do that if its name
    contains an id or a date.

    A latch works well up to about 1,000 parties, because each count rewrites the record of all parties so far. Except
    on Redis, each waiting process reads that record after every count, so keep those processes few.
    """

    __slots__ = ("__dict__", "_client", "_rules")

    def __init__(self, client: AsyncClientBase, rules: latch.LatchRules) -> None:
        self._client = client
        self._rules = rules

    async def count_down(self, party: str) -> int:
        """Count the party with this name as done, and return how many are missing.

        A name counts once, so the call can be repeated after an error or a restart.
        """
        return await latch.count_down(self._client.session, self._rules, party)

    async def wait(self, timeout_s: float | timedelta | None = None) -> None:
        """Wait until the latch opens.

        Raises `AcquireTimeout` after ``timeout_s`` seconds. Raises `Misuse` within about five seconds if the latch is
        dropped, or if the engine loses it.
        """
        with timed_wait(self._client.session.runtime.now):
            await latch.wait(self._client.session, self._rules, in_seconds(timeout_s))

    async def remaining(self) -> int:
        """Return how many parties have not counted down."""
        return await latch.remaining(self._client.session, self._rules)

    async def reset(self) -> None:
        """Forget all counts, and close the latch for the next round. A `wait` during which the latch was open still
        returns.

        A late duplicate of an earlier count is counted for the new round. If that can happen, give each round its own
        latch.
        """
        await latch.reset(self._client.session, self._rules)

    async def drop(self) -> bool:
        """Delete the latch, and return whether it existed. If it has opened, its waiters first get a second to return.

        A `wait` that is still running then raises `Misuse`. A later one waits for a new latch of this name.
        """
        return await latch.drop(self._client.session, self._rules)


class WorkerId(Lease):
    """A lease on a number that no other live process has. `Client.worker_id` returns one.

    Its token is higher than that of the number's previous holder. Call `ensure_held` before each use of the number,
    because another process may have it once the lease is lost.
    """

    __slots__ = ()

    @property
    def number(self) -> int:
        """The number. Another process may get it as soon as the lease is not held."""
        return int(self.name.rpartition("/")[2])
