"""Opens and closes the sessions of an asyncio client, one for each event loop."""

from __future__ import annotations

import asyncio
import contextlib
from functools import partial
from typing import Any, cast

from .._runtime.asyncio_tasks import AsyncioRuntime, anyio_shield
from .._util import forks
from .._util.clock import monotonic
from .._util.modules import imported
from ..core.renewal.renewer import Renewer
from ..core.session import Session
from ..errors import Misuse
from ..sync import last_release
from ..sync.common_client import CommonClient
from . import stranded
from .tasks import TaskRuntime, runtime_of


class AsyncClientBase(CommonClient):
    """The base of the asyncio `Client`."""

    _blocks = False

    def _forget_sessions(self) -> None:
        self._live: dict[Any, Session] = {}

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
        session = self._live[loop] = self._set_up(self._new_session())
        runtime_of(session).on_cancelled = partial(stranded.recover, session.renewer)
        return session

    def _new_session(self) -> Session:
        if not isinstance(_running_loop(), asyncio.AbstractEventLoop):
            with forks.importing():
                from .._runtime.trio_tasks import TrioRuntime

            return self._session_on(TrioRuntime(self._engine.blocking_link()))
        runtime = AsyncioRuntime(self._engine.async_link())
        if self.capabilities.scope == "fleet":  # the other links work on any loop
            runtime.new_link = self._engine.async_link
        return self._session_on(runtime)

    async def _close(self) -> None:
        """Close this client's connections on the running event loop. Later use of the client raises `Misuse`."""
        forks.check()
        self._closed = True
        session = self._live.pop(_running_loop(), None)
        if session is None:
            return
        runtime = runtime_of(session)
        closer, until = runtime.strand(), monotonic() + last_release.TELL_S
        with anyio_shield():
            async with contextlib.AsyncExitStack() as last:
                last.push_async_callback(runtime.close)
                last.push_async_callback(session.close, closer)
                for told in last_release.tell_of_close(session, closer):
                    while told.locked() and monotonic() < until:
                        await runtime.sleep(0.001)

    @staticmethod
    def _close_dropped(renewer: Renewer) -> None:
        runtime = cast(TaskRuntime, renewer.runtime)

        async def close() -> None:
            await renewer.close()
            await runtime.close()

        if not renewer.closing and not runtime.is_over():
            runtime.notify(close)


def _running_loop() -> Any:
    """Return the running asyncio loop, or under trio the current ``TrioToken``."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        if (trio := imported("trio")) is not None:
            with contextlib.suppress(RuntimeError):
                return trio.lowlevel.current_trio_token()
        raise
