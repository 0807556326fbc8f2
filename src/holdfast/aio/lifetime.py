"""Opens and closes the sessions of an asyncio client, one for each event loop, also across forks."""

from __future__ import annotations

import asyncio
import contextlib
import sys
import weakref
from collections.abc import Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from .._runtime.asyncio_tasks import AsyncioRuntime, anyio_shield
from .._util import forks
from .._util.pickling import OneInProcess
from ..contract import Capabilities, Engine
from ..core.locks.options import check_patience
from ..core.locks.sticky import StickyLeases
from ..core.renewal.helper import RenewalHelper
from ..core.session import Session
from ..errors import Misuse
from ..hooks import Hook
from ..model import check_name
from ..sync import open_sessions, termination
from ..sync.lifetime import reduce_client, whoami
from . import stranded
from .tasks import runtime_of

if TYPE_CHECKING:
    from .._runtime.trio_tasks import TrioRuntime


class AsyncClientBase(OneInProcess):
    """The base of the asyncio `Client`."""

    def __init__(
        self,
        engine: Engine,
        *,
        patience_s: float = 5.0,
        hooks: Sequence[Hook] = (),
        owner: str | None = None,
        helper: Callable[[], RenewalHelper] | None = None,
        again: Callable[[], Any] | None = None,
    ):
        self._engine = engine
        self._patience_s = check_patience(patience_s)
        self._hooks = tuple(hooks)
        self._owner = check_name(owner, "client's owner") if owner else None
        self._helper = helper
        # This makes an equivalent client in a process that unpickles this one.
        self._again = again
        self._live: dict[Any, Session] = {}
        self._closed = False
        _clients.add(self)
        termination.watch(engine.capabilities)

    @property
    def capabilities(self) -> Capabilities:
        """The features and guarantees of the engine that this client uses, such as Redis or etcd."""
        return self._engine.capabilities

    @property
    def session(self) -> Session:
        """The `Session` of this client on the running event loop, opened at the first use.

        Raises `Misuse` after `aclose`.
        """
        forks.check()
        loop = _running_loop()
        return self._live.get(loop) or self._open(loop)

    def _open(self, loop: Any) -> Session:
        if self._closed:
            raise Misuse("this client was closed: call connect() to create a new one")
        # Threads with other event loops may add sessions meanwhile.
        for other, session in list(self._live.items()):
            if runtime_of(session).is_over() and self._live.pop(other, None) is not None:
                stranded.watch(session)
                if session.renewer.helper is not None:
                    session.renewer.helper.dismiss()
        session = self._new_session()
        session.renewer.helper = self._helper and self._helper()
        session.sticky_leases = StickyLeases(session)
        self._live[loop] = session
        open_sessions.add(session)
        termination.watch(self.capabilities)
        return session

    def _new_session(self) -> Session:
        runtime: AsyncioRuntime | TrioRuntime
        if isinstance(_running_loop(), asyncio.AbstractEventLoop):
            runtime = AsyncioRuntime(self._engine.async_link())
            if self.capabilities.scope == "fleet":  # the other links work on any loop
                runtime.new_link = self._engine.async_link
            on_stop = stranded.watch
        else:
            from .._runtime import trio_tasks

            runtime, on_stop = trio_tasks.TrioRuntime(self._engine.blocking_link()), stranded.lose_all
        session = Session(
            self._engine, runtime, patience_s=self._patience_s, owner=self._owner or whoami(), hooks=self._hooks
        )
        runtime.on_stop = partial(on_stop, session)
        return session

    async def _close(self) -> None:
        """Close this client's connections on the running event loop. Later use of the client raises `Misuse`."""
        forks.check()
        self._closed = True
        session = self._live.pop(_running_loop(), None)
        if session is not None:
            with anyio_shield():
                try:
                    await session.close()
                finally:
                    await runtime_of(session).close()

    def __reduce__(self) -> tuple[Any, ...]:
        """Support `pickle`: another process gets a client with the same settings. The leases stay with this client."""
        return reduce_client(self.capabilities, self._again, self._closed)

    def _after_fork(self) -> None:
        self._live = {}


def _running_loop() -> Any:
    """Return the running asyncio loop, or under trio the current ``TrioToken``."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        if (trio := sys.modules.get("trio")) is not None:
            with contextlib.suppress(RuntimeError):
                return trio.lowlevel.current_trio_token()
        raise


_clients: weakref.WeakSet[AsyncClientBase] = weakref.WeakSet()


def _after_fork() -> None:
    for client in list(_clients):
        client._after_fork()  # pyright: ignore[reportPrivateUsage]


forks.in_child(_after_fork)
