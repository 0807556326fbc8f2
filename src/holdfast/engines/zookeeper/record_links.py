"""The links that send each request either to a session's claims or to the `records`, which are loaded on demand."""

from __future__ import annotations  # noqa: TID253

from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from typing import TYPE_CHECKING, Any, override

from ..._insides.interruptions import raise_interruption
from ..._runtime.threads import drive
from ..._util import forks
from ..._util.clock import SHORTEST_TIMEOUT_S, monotonic
from ...contract import Request
from ...errors import HoldfastError
from ..common.full import Full
from .async_links import AsyncZooKeeperLink
from .links import ClaimOperation, ZooKeeperLink, ZooKeeperLinkBase
from .state import Operation

if TYPE_CHECKING:
    from ..document.engine import DocumentEngine


AT_ONCE = 8
"""How many requests of one batch go to the records in parallel."""

MAKE_ROOM_S = 1.0
"""How long a request that met a full quota spends at most on deleting expired records."""


@dataclass(frozen=True, slots=True)
class OnRecords:
    """The body of a request that the engine of the records has to ``build``."""

    build: Callable[[DocumentEngine], Request[Any]]
    in_session: Request[Any] | None = None
    """The same look or leave for a semaphore, if the address may be either a semaphore's or a rate limit's."""


class _Records:
    """The engine of one link's records, and its links for threads and for asyncio, which share one client."""

    def __init__(self, link: ZooKeeperLinkBase) -> None:
        with forks.importing():
            from ..document.engine import DocumentEngine
            from ..document.links import AsyncDocumentLink
            from .records import RecordStore

        store = RecordStore(link.session)
        self.engine = DocumentEngine(store)
        self.for_tasks = AsyncDocumentLink(store, "", link.inbox)
        self.for_threads = self.for_tasks.blocking
        # The releases of locks do not come here, but each call of `once` looks for its mark.
        self.for_threads.operations.cleans_after = "look"


class _WithRecords(ZooKeeperLinkBase):
    """What the two links below share."""

    _records: _Records | None = None

    @override
    async def _call[T](self, request: Request[T], timeout_s: float) -> T:
        body = request.body
        if not isinstance(body, OnRecords):
            return await super()._call(request, timeout_s)
        if body.in_session is not None:
            link = self._link_for(body.in_session)
            leave = body.in_session.body
            if not isinstance(leave, ClaimOperation):
                snapshot = await self._call(body.in_session, timeout_s)
                if snapshot.claims:
                    return request.parse(snapshot)
            elif not await link._is_recorded(leave, timeout_s):
                return request.parse(await link._call(body.in_session, timeout_s))
        if not self.session.ready.is_set():
            await self._connect([request], timeout_s)
        records = self._open_records()
        if self.state.deliver is not None:
            records.for_threads.listen(self.state.deliver, self.watcher.resync)
        built = replace(body.build(records.engine), give_up_at=request.give_up_at)
        return request.parse(await self._call_records(records, built, timeout_s))

    async def _is_recorded(self, leave: ClaimOperation, timeout_s: float) -> bool:
        if self.state.own_claim(leave.turnstile, leave.claim_id):
            return False
        with forks.importing():
            from .records import is_recorded

        def start(link: ZooKeeperLinkBase) -> Operation[bool]:
            return is_recorded(link.state, leave.turnstile, leave.claim_id)

        request: Request[bool] = Request("look", start)
        return await self._call(request, timeout_s)

    async def _make_room(self, timeout_s: float) -> None:
        """Delete expired records, which may be what fills the quota, so that a retry can succeed."""
        request: Request[None] = Request("sweep", OnRecords(lambda records: records.make_room()))
        try:
            await self._call(request, min(timeout_s, MAKE_ROOM_S))
        except HoldfastError as error:  # the caller is to hear of the quota
            raise_interruption(error)

    def _open_records(self) -> _Records:
        if self._records is None:
            new = _Records(self)  # outside the mutex, since it imports
            with self.state.lock:
                self._records = self._records or new
        return self._records

    async def _call_records[T](self, records: _Records, request: Request[T], timeout_s: float) -> T:
        raise NotImplementedError

    @override
    async def _call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        unsent = {at: request for at, request in enumerate(requests) if isinstance(request.body, OnRecords)}
        call_sessions = super()._call_many
        if not unsent:
            return await call_sessions(requests, timeout_s)
        others = {at: request for at, request in enumerate(requests) if at not in unsent}
        results: dict[int, T | Exception] = {}
        turns = iter(unsent.items())
        until = monotonic() + timeout_s

        async def send_others() -> None:
            replies = await call_sessions(list(others.values()), timeout_s)
            results.update(zip(others, replies, strict=True))

        async def send_records() -> None:
            for at, request in turns:
                try:
                    results[at] = await self._call(request, max(SHORTEST_TIMEOUT_S, until - monotonic()))
                except Exception as error:
                    results[at] = error

        await self._side_by_side([send_others(), *(send_records() for _ in range(min(AT_ONCE, len(unsent))))])
        return [results[at] for at in range(len(requests))]

    @override
    def _end_sessions(self) -> None:
        try:
            if self._records is not None:
                self._records.for_threads.close()  # this sweeps, for which it needs the session
                self._records.for_tasks.end_threads()
        finally:
            super()._end_sessions()

    @override
    def abandon(self) -> None:
        self._records = None
        super().abandon()


class LinkWithRecords(_WithRecords, ZooKeeperLink):
    """The engine's link for threads."""

    @override
    def call[T](self, request: Request[T], timeout_s: float) -> T:
        try:
            return super().call(request, timeout_s)
        except Full:
            drive(self._make_room(timeout_s))
            raise

    @override
    async def _call_records[T](self, records: _Records, request: Request[T], timeout_s: float) -> T:
        return records.for_threads.call(request, timeout_s)


class AsyncLinkWithRecords(_WithRecords, AsyncZooKeeperLink):
    """The engine's link for asyncio."""

    @override
    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        try:
            return await super().call(request, timeout_s)
        except Full:
            await self._make_room(timeout_s)
            raise

    @override
    async def _call_records[T](self, records: _Records, request: Request[T], timeout_s: float) -> T:
        return await records.for_tasks.call(request, timeout_s)

    def close_without_loop(self) -> None:
        self._end_sessions()
