"""`Seat`, which plays one client process in the contract tests, and helpers for waiting and for asyncio."""

from __future__ import annotations  # noqa: TID253

import asyncio
import threading
import time
from collections.abc import Callable, Coroutine, Iterator, Sequence
from typing import Any

from ..._util.clock import monotonic
from ...contract import Engine, Request
from ...model import (
    ADMITTED,
    WANTED,
    CellReply,
    CellSnapshot,
    Change,
    Claim,
    ClaimStatus,
    Fence,
    Page,
    Signal,
    Snapshot,
    State,
    Turnstile,
)

CALL_S = 30.0
"""The timeout of each request. It is generous, because the server may be starved on a busy machine."""

LEARNS_LATE = ("zookeeper", "etcd")
"""The engines on which a new holder may learn that it is wanted only at its first renewal."""


def eventually(condition: Callable[[], object], timeout_s: float = 60.0, what: str = "") -> None:
    """Wait until ``condition()`` is true. Raises `AssertionError` after ``timeout_s`` seconds.

    The timeout is generous, so that a busy machine fails no test.
    """
    until = monotonic() + timeout_s
    while not condition():
        assert monotonic() < until, what or "the condition never came true"
        time.sleep(0.005)


class Loop:
    """An event loop in a thread of its own, to use asyncio connections in plain tests."""

    def __init__(self) -> None:
        self.loop = asyncio.new_event_loop()
        self.thread = threading.Thread(target=self.loop.run_forever, daemon=True)
        self.thread.start()

    async def link(self, engine: Engine) -> Any:
        """Return a link that was created inside the event loop."""
        return engine.async_link()

    def run[T](self, task: Coroutine[Any, Any, T]) -> T:
        """Run a coroutine on the loop, and return its result."""
        return asyncio.run_coroutine_threadsafe(task, self.loop).result(2 * CALL_S)

    def close(self) -> None:
        self.loop.call_soon_threadsafe(self.loop.stop)
        self.thread.join()
        self.loop.close()


class Seat:
    """A client with a short method for each request to ``engine``. It records the signals that it receives.

    With ``loop``, it uses an asyncio link on that event loop, and otherwise a blocking one.
    """

    def __init__(self, engine: Engine, loop: Loop | None = None) -> None:
        self.engine = engine
        self.loop = loop
        self.signals: list[Signal] = []
        self.looks = 0
        self.link: Any = engine.blocking_link() if loop is None else loop.run(loop.link(engine))

    def _do(self, result: Any) -> Any:
        return result if self.loop is None else self.loop.run(result)

    def call[T](self, request: Request[T]) -> T:
        return self._do(self.link.call(request, CALL_S))  # type: ignore[no-any-return]

    def call_many[T](self, requests: Sequence[Request[T]]) -> list[T | Exception]:
        return self._do(self.link.call_many(requests, CALL_S))  # type: ignore[no-any-return]

    def listen(self) -> bool:
        def resync() -> None:
            self.looks += 1

        return self._do(self.link.listen(self.signals.append, resync, CALL_S))  # type: ignore[no-any-return]

    def watch(self, turnstile: Turnstile) -> None:
        self._do(self.link.watch(turnstile, CALL_S))

    def unwatch(self, turnstile: Turnstile) -> None:
        self._do(self.link.unwatch(turnstile))

    def close(self) -> None:
        self._do(self.link.close())

    def claim(self, id: str, weight: int = 1, ttl_s: float = 30.0, owner: str = "me", payload: bytes = b"") -> Claim:
        return Claim(id, weight, ttl_s, self.link.inbox, owner, payload)

    def enter(self, turnstile: Turnstile, claim: Claim | str, nowait: bool = False) -> ClaimStatus:
        claim = self.claim(claim) if isinstance(claim, str) else claim
        return self.call(self.engine.enter(turnstile, claim, nowait))

    def leave(self, turnstile: Turnstile, claim: Claim | str, tombstone: bool = False) -> bool:
        return self.call(self.engine.leave(turnstile, claim if isinstance(claim, str) else claim.id, tombstone))

    def renew(self, turnstile: Turnstile, claim: Claim | str) -> ClaimStatus:
        claim = self.claim(claim) if isinstance(claim, str) else claim
        replies = self.call_many(list(self.engine.renew([(turnstile, claim)])))
        (reply,) = replies
        assert isinstance(reply, dict), reply
        return reply[claim.id]

    def state(self, turnstile: Turnstile, claim: Claim | str) -> State:
        return self.renew(turnstile, claim).state

    def look(self, turnstile: Turnstile) -> Snapshot:
        return self.call(self.engine.look(turnstile))

    def admitted(self, turnstile: Turnstile) -> list[str]:
        return [claim.id for claim in self.look(turnstile).admitted]

    def waiting(self, turnstile: Turnstile) -> list[str]:
        return [claim.id for claim in self.look(turnstile).waiting]

    def list(self, prefix: str = "") -> Sequence[Turnstile]:
        """Return the turnstiles of all pages whose address starts with ``prefix``, sorted by it."""
        found = {listed.turnstile.address: listed.turnstile for page in self.pages(prefix) for listed in page.found}
        return [found[address] for address in sorted(found) if address.startswith(prefix)]

    def pages(self, prefix: str = "") -> Iterator[Page]:
        """Yield the pages of the listing under ``prefix``."""
        page = self.call(self.engine.page(prefix))
        yield page
        while page.next:
            page = self.call(self.engine.page(prefix, page.next))
            yield page

    def open(self, cell: str, fence: Fence) -> CellReply:
        return self.call(self.engine.open(cell, fence))

    def put(
        self,
        cell: str,
        fence: Fence,
        version: int,
        op_id: str,
        value: bytes | None = None,
        changes: Sequence[Change] = (),
    ) -> CellReply:
        return self.call(self.engine.put(cell, fence, version, op_id, value, changes))

    def read(self, cell: str, keys: Sequence[str] | None = None, with_value: bool = True) -> CellSnapshot:
        return self.call(self.engine.read(cell, keys, with_value))

    def hears(self, kind: str, key: str) -> None:
        eventually(lambda: Signal(kind, key) in self.signals, what=f"no {kind} {key} among {self.signals}")

    def is_admitted_and_knows_that_it_is_wanted(self, turnstile: Turnstile, id: str) -> bool:
        """Wait until the claim ``id`` is admitted. Return whether the engine told this client that others wait."""
        self.hears(ADMITTED, id)
        if self.engine.capabilities.engine in LEARNS_LATE:
            return self.renew(turnstile, id).wanted
        # WANTED must come before ADMITTED, or the new holder would at first believe that nobody waits.
        told = [signal.kind for signal in self.signals if signal.key == id]
        return WANTED in told[: told.index(ADMITTED)]
