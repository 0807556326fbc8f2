"""Asks etcd for the status of this client's claims.

This is needed when watch events leave it open, for example after a broken connection. The claims are checked in
batches, so that even thousands need few calls.
"""

import asyncio
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from ..._util.chance import chance
from ..._util.clock import monotonic
from ..._util.contexts import in_empty_context
from ..._util.messages import get_logger
from ..._util.pauses import GrowingPause
from ...errors import HoldfastError
from ...model import State
from ..common.batches import by_size
from .calls import AsyncEtcdCalls
from .queue import ClaimQueue, QueuedClaim, queue_of
from .replies import KeyValue, TxnResponse, checked
from .requests import KeyRange, get, txn
from .state import LinkState, OwnClaim, now

RETRY_PAUSE = GrowingPause(0.02, 1.0)

log = get_logger("holdfast.etcd")

CALL_S = 5.0

MAX_READS = 100
"""The maximum number of reads in one etcd transaction. It stays below etcd's limit of 128 actions."""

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
    def action(self) -> bytes:
        return get(KeyRange(self.key), keys_only=not self.value)

    def is_met(self, kvs: Sequence[KeyValue]) -> bool:
        return bool(kvs) and (kvs[0].value == self.value if self.value else kvs[0].created == self.created)


def admission_conditions(
    own: OwnClaim, queued: QueuedClaim, queue: ClaimQueue, blocker: bytes, is_last_blocker: bool
) -> list[KeyCondition]:
    """Return the conditions that prove ``own`` admitted after the key ``blocker`` was deleted.

    The list is empty if only the whole queue can tell. ``queued`` is ``own`` as listed in ``queue``.
    """
    predecessor = queue.predecessor(queued)
    exists = KeyCondition(own.key, own.token)
    if is_last_blocker:
        return [exists]
    if predecessor is not None and predecessor.key == blocker:
        return [exists, KeyCondition(own.keys.last_released.key, value=b"%d" % predecessor.token)]
    return []


def waiting_conditions(own: OwnClaim, blockers: Sequence[QueuedClaim]) -> list[KeyCondition]:
    """Return the conditions that prove that ``own`` still waits."""
    conditions = [KeyCondition(own.key, own.token), *(KeyCondition(blocker.key, blocker.token) for blocker in blockers)]
    # Each condition takes one read of a transaction. With no conditions, the caller reads the whole queue.
    return conditions if len(conditions) <= MAX_READS else []


class ClaimCheck(NamedTuple):
    """The reads that tell the status of a claim."""

    own: OwnClaim
    # A shortcut that avoids reading the whole queue, or empty if there is none.
    conditions: Sequence[KeyCondition]
    # What the conditions prove if all are met. Without conditions, it is not used.
    state: State
    # The reads of the conditions' keys, or else of the queue.
    actions: list[bytes]


def check_for(own: OwnClaim, whole_queue: bool) -> ClaimCheck:
    """Return the check for ``own``. It reads only a few keys where possible, unless ``whole_queue`` is true."""
    admitted_if, own.admitted_if = own.admitted_if, ()  # they serve for one check only
    is_holder = own.keys.base in own.watches  # only a holder watches all keys of the turnstile
    if is_holder:
        return ClaimCheck(own, (), State.GONE, own.keys.listing)
    conditions = admitted_if or own.waits_if
    if conditions and not whole_queue:
        state = State.ADMITTED if admitted_if else State.WAITING
        return ClaimCheck(own, conditions, state, [condition.action for condition in conditions])
    # The claims behind a waiter do not matter to it.
    return ClaimCheck(own, (), State.GONE, [get(own.keys.claims, keys_only=True, created_until=own.token)])


class ClaimChecks:
    """A background checker of this client's claims.

    ``on_result`` gets each claim with its `State` if that is clear, and otherwise with its queue.
    """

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
        self._due: list[OwnClaim] = []  # claims whose check starts in the next iteration of the loop
        self._pending: set[OwnClaim] = set()  # claims that are due or being checked
        self._repeat: set[OwnClaim] = set()  # claims that changed while being checked
        self._tasks: set[asyncio.Task[None]] = set()
        self._limit = asyncio.Semaphore(MAX_REQUESTS)

    def check(self, own: OwnClaim) -> None:
        if own in self._pending:
            self._repeat.add(own)
        elif self._state.has(own):
            if not self._due:
                self._loop.call_soon(self._start)
            self._pending.add(own)
            self._due.append(own)

    def _start(self) -> None:
        due = self._due
        self._due = []
        for claims in _batches(due):
            task = in_empty_context(self._loop.create_task, self._check(claims))
            self._tasks.add(task)
            task.add_done_callback(self._tasks.discard)

    async def _check(self, claims: list[OwnClaim]) -> None:
        """Check the claims, and retry until the status of each is known."""
        failures = 0
        inconclusive: set[OwnClaim] = set()  # claims whose conditions were not met, so that their queue is read next
        while claims := list(self._remaining(claims)):
            batch = _batches(claims)[0]
            others = claims[len(batch) :]
            checks = [check_for(own, own in inconclusive) for own in batch]
            try:
                async with self._limit:
                    request = txn([], [action for check in checks for action in check.actions], reads=True)
                    (reply,) = await self._calls.exchange([request], monotonic() + CALL_S)
                responses = iter(checked(reply).responses)
                known = [self._report(check, [next(responses) for _ in check.actions], reply) for check in checks]
            except HoldfastError as error:
                log.debug("could not read the status of this client's claims from etcd, will retry: %s", error)
                await asyncio.sleep(RETRY_PAUSE.jittered_s(failures, chance.random()))
                failures += 1
                continue
            inconclusive.difference_update(batch)
            inconclusive.update(own for own, is_known in zip(batch, known, strict=True) if not is_known)
            self._pending.difference_update(own for own in batch if own not in inconclusive and own not in self._repeat)
            claims = [own for own in batch if own in self._pending] + others

    def _remaining(self, claims: list[OwnClaim]) -> Iterator[OwnClaim]:
        """Yield the claims that are still alive, and stop checking the others."""
        for own in claims:
            self._repeat.discard(own)
            if self._state.has(own) and now() < own.end:
                yield own
            else:
                self._pending.discard(own)

    def _report(self, check: ClaimCheck, responses: list[Any], reply: TxnResponse) -> bool:
        """Pass on the result of a check. Return False if its conditions are not met, which proves nothing."""
        if not check.conditions:
            try:
                self._on_result(check.own, queue_of(responses, check.own.keys, reply))
            except HoldfastError as error:
                # The application still sees this error, because the next renewal raises it again.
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


def _batches(claims: list[OwnClaim]) -> list[list[OwnClaim]]:
    """Split claims into batches whose reads fit one transaction. Reading a queue takes up to two reads."""
    return by_size(claims, lambda own: max(2, len(own.admitted_if), len(own.waits_if)), MAX_READS, MAX_READS)
