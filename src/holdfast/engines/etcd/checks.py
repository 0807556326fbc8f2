"""Asks etcd whether this client's lock requests are granted, still waiting or gone.

This is needed when etcd's watch events leave the answer open, for example after a broken connection. All requests that
are in doubt are checked together in batches, so even thousands of them need few calls to etcd.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from ...chance import chance
from ...clock import monotonic
from ...errors import HoldfastError
from ...messages import get_logger
from ...model import State
from .calls import AsyncEtcdCalls
from .queue import ClaimQueue, QueuedClaim, queue_of
from .replies import KeyValue, TxnResponse, checked
from .requests import KeyRange, get, txn
from .state import LinkState, OwnClaim, now

log = get_logger("holdfast.etcd")

CALL_S = 5.0

MAX_READS = 100
"""The maximum number of reads in one etcd transaction. It stays below etcd's limit of 128 operations."""

MAX_REQUESTS = 8
"""How many requests are sent at the same time. Further ones wait, to spare a slow server."""


class KeyCondition(NamedTuple):
    """A condition on an etcd key: the key must exist and contain ``value``.

    If no ``value`` is given, the key must instead have been created at the revision ``created``.
    """

    key: bytes
    created: int = 0
    value: bytes = b""

    @property
    def operation(self) -> bytes:
        """The serialized etcd request for reading the key ``self.key``."""
        return get(KeyRange(self.key), keys_only=not self.value)

    def is_met(self, kvs: Sequence[KeyValue]) -> bool:
        """Return whether this condition holds: its etcd key exists, and has the expected value or creation revision.
        ``kvs`` is the result of reading that key.
        """
        return bool(kvs) and (kvs[0].value == self.value if self.value else kvs[0].created == self.created)


def admission_conditions(
    own: OwnClaim, queued: QueuedClaim, queue: ClaimQueue, blocker: bytes, is_last_blocker: bool
) -> list[KeyCondition]:
    """Return the conditions to check in etcd after a client ahead of us has left a lock's ``queue``. If all are true,
    we now hold the lock. An empty list means that only reading the whole queue can tell.

    - ``own``: our lock request, as tracked in this process.
    - ``queued``: the same request, as listed in ``queue``.
    - ``blocker``: the etcd key of the client that left.
    - ``is_last_blocker``: whether we were waiting for that client alone.
    """
    predecessor = queue.predecessor(queued)
    exists = KeyCondition(own.key, own.token)
    if is_last_blocker:
        return [exists]
    if predecessor is not None and predecessor.key == blocker:
        return [exists, KeyCondition(own.keys.last_released.key, value=b"%d" % predecessor.token)]
    return []


def waiting_conditions(own: OwnClaim, blockers: Sequence[QueuedClaim]) -> list[KeyCondition]:
    """Return a list of conditions on etcd keys. If all are met, this client is still waiting for a lock.

    ``own`` is the client's entry in the lock's queue. ``blockers`` are the entries ahead of it that it waits for.
    """
    conditions = [KeyCondition(own.key, own.token), *(KeyCondition(one.key, one.token) for one in blockers)]
    # Each condition takes one read, and an etcd transaction allows only so many. If there are too many, return an empty
    # list, which tells the caller to read the lock's whole queue instead.
    return conditions if len(conditions) <= MAX_READS else []


class ClaimCheck(NamedTuple):
    """The etcd reads needed to find out whether a client holds a lock, is still waiting for it, or
    has dropped out of its queue.
    """

    # This client's request for the lock. We want to know whether it has been granted.
    own: OwnClaim
    # A shortcut that avoids reading the lock's whole queue: conditions on a few etcd keys, such as "this key still
    # exists". Empty if there is no shortcut.
    conditions: Sequence[KeyCondition]
    # What the `conditions` prove if all are true: either that the client holds the lock, or that it is still waiting.
    state: State
    # The serialized etcd reads to send. They fetch the keys named in `conditions`, or the lock's queue
    # if there are no conditions.
    operations: list[bytes]


def check_for(own: OwnClaim, whole_queue: bool) -> ClaimCheck:
    """Prepare the etcd reads that show whether a lock request is granted or still waiting. ``own`` is this
    client's record of the request.

    Where possible, only a few keys are read. Pass ``whole_queue=True`` to always read the lock's queue.
    """
    admitted_if, own.admitted_if = own.admitted_if, ()
    is_holder = own.keys.base in own.watches
    conditions = () if whole_queue or is_holder else admitted_if or own.waits_if
    if conditions:
        state = State.ADMITTED if conditions is admitted_if else State.WAITING
        return ClaimCheck(own, conditions, state, [condition.operation for condition in conditions])
    if is_holder:
        return ClaimCheck(own, (), State.GONE, own.keys.listing)
    return ClaimCheck(own, (), State.GONE, [get(own.keys.claims, keys_only=True, created_until=own.token)])


class ClaimChecks:
    """A background checker that asks etcd whether this client's lock requests are granted, still waiting, or gone."""

    # `on_result(request, answer)` is called for each lock request that was checked. `answer` is the request's
    # `State` if that is already clear. Otherwise `answer` is the lock's whole queue, and the callback must
    # work out the state itself.

    def __init__(
        self,
        state: LinkState,
        calls: AsyncEtcdCalls,
        loop: asyncio.AbstractEventLoop,
        on_result: Callable[[OwnClaim, State | ClaimQueue], None],
    ) -> None:
        self._state = state
        self._calls = calls
        self._loop = loop
        self._on_result = on_result
        self._due: list[OwnClaim] = []
        # These lock requests are waiting for a check of their status in etcd, or are being checked now.
        self._pending: set[OwnClaim] = set()
        self._repeat: set[OwnClaim] = set()  # lock requests that changed while being checked, and need another check
        self._tasks: set[asyncio.Task[None]] = set()
        self._limit = asyncio.Semaphore(MAX_REQUESTS)

    def check(self, own: OwnClaim) -> None:
        """Ask etcd in the background whether this client's lock request ``own`` has been granted."""
        if own in self._pending:
            self._repeat.add(own)
        elif self._state.has(own):
            if not self._due:
                self._loop.call_soon(self._start)
            self._pending.add(own)
            self._due.append(own)

    def _start(self) -> None:
        due, self._due = self._due, []
        for claims in _batches(due):
            task = self._loop.create_task(self._check(claims))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _check(self, claims: list[OwnClaim]) -> None:
        """Ask etcd whether each of these lock requests is granted, still waiting or gone, and
        retry until all are known.
        """
        pause_s, inconclusive = 0.02, set[OwnClaim]()
        while claims := list(self._remaining(claims)):
            batch = next(_batches(claims))
            others = claims[len(batch) :]
            checks = [check_for(own, own in inconclusive) for own in batch]
            try:
                async with self._limit:
                    request = txn([], [operation for check in checks for operation in check.operations], reads=True)
                    (reply,) = await self._calls.exchange([request], monotonic() + CALL_S)
                responses = iter(checked(reply).responses)
                known = [self._report(check, [next(responses) for _ in check.operations], reply) for check in checks]
            except HoldfastError as error:
                log.debug("could not read the status of this client's lock requests from etcd, will retry: %s", error)
                await asyncio.sleep(pause_s * chance.uniform(0.5, 1))
                pause_s = min(1.0, pause_s * 2)
                continue
            inconclusive.difference_update(batch)
            inconclusive.update(own for own, is_known in zip(batch, known, strict=True) if not is_known)
            self._pending.difference_update(own for own in batch if own not in inconclusive and own not in self._repeat)
            claims = [own for own in batch if own in self._pending] + others

    def _remaining(self, claims: list[OwnClaim]) -> Iterator[OwnClaim]:
        for own in claims:
            self._repeat.discard(own)
            if self._state.has(own) and now() < own.end:
                yield own
            else:
                self._pending.discard(own)

    def _report(self, check: ClaimCheck, responses: list[Any], reply: TxnResponse) -> bool:
        if not check.conditions:
            try:
                self._on_result(check.own, queue_of(responses, check.own.keys, reply))
            except HoldfastError as error:
                # Only log this error. The application will still see it, because the next renewal of
                # the lease raises it again.
                log.debug(
                    "cannot read the queue of %s from etcd to check this client's place in it: %s",
                    check.own.keys.turnstile.address,
                    error,
                )
        elif not all(condition.is_met(found.kvs) for condition, found in zip(check.conditions, responses, strict=True)):
            return False
        else:
            check.own.seen = reply.revision
            self._on_result(check.own, check.state)
        return True

    async def close(self) -> None:
        for task in self._tasks:
            task.cancel()
        if self._tasks:
            await asyncio.wait(self._tasks)


def _batches(claims: list[OwnClaim]) -> Iterator[list[OwnClaim]]:
    batch: list[OwnClaim] = []
    reads = 0
    for own in claims:
        needs = max(2, len(own.admitted_if), len(own.waits_if))
        if batch and reads + needs > MAX_READS:
            yield batch
            batch, reads = [], 0
        batch.append(own)
        reads += needs
    yield batch
