"""Work that runs once, for the asyncio API."""

from __future__ import annotations

import functools
import inspect
import re
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, ParamSpec, TypeVar

from ..core import once as recipes
from ..core.locks import lease as leases
from ..core.locks.names import call_namer, decorate_inside, is_method_object
from ..core.locks.options import LockSpec
from ..core.once import Run
from ..core.session import Session
from ..errors import Misuse
from .lifetime import AsyncClientBase
from .lock import Lock, _Call  # pyright: ignore[reportPrivateUsage]
from .tasks import check_function

P = ParamSpec("P")
R = TypeVar("R")


class _OnceBase:
    def __init__(self, client: AsyncClientBase, spec: LockSpec, new_run: Callable[[Session, str], Run]) -> None:
        self._client, self._spec, self._new_run = client, spec, new_run

    async def _run(self, spec: LockSpec, function: Callable[[], Any]) -> Any:
        session = self._client.session
        run = self._new_run(session, spec.turnstile.name)
        if not await run.is_done():
            async with _Call(Lock(self._client, spec)) as lease:
                if lease is not None and await run.begin(leases.claim_state_of(session, lease)):
                    result = await function()
                    if inspect.iscoroutine(result):
                        result.close()
                        raise Misuse(f"the function returned {result!r}, which has not run: run it inside the function")
                    await run.finish(result)
        return run.result

    async def _call(self, function: Any, /, *args: Any, **kwargs: Any) -> Any:
        name = self._spec.turnstile.name
        if re.search(r"\{[A-Za-z_][\w.]*[}\[!:]", name):
            raise Misuse(f"only a decorator fills the placeholder in {name!r}: for call(), use an f-string")
        return await self._run(self._spec, functools.partial(check_function(function), *args, **kwargs))

    def _decorate(self, function: Any) -> Any:
        if is_method_object(function):
            return decorate_inside(self._decorate, function)
        function = check_function(function)
        namer = call_namer(self._spec.turnstile.name, function)

        @functools.wraps(function)
        async def once(*args: Any, **kwargs: Any) -> Any:
            spec = self._spec if namer is None else self._spec.named(namer(*args, **kwargs))
            return await self._run(spec, functools.partial(function, *args, **kwargs))

        return once


class Once(_OnceBase):
    """Work that runs once for a key. Made by `Client.once`."""

    async def call(self, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> R:
        """Call ``function`` unless the key has a result, and return the result: JSON of up to 4,096 bytes.

        Raises `NoResult` if the key has had its run but has no result, and `OutcomeUnknown` if the function has run but
        that could not be recorded.
        """
        result: R = await self._call(function, *args, **kwargs)
        return result

    def __call__(self, function: Callable[P, Awaitable[R]]) -> Callable[P, Coroutine[Any, Any, R]]:
        """Decorate a function, so that it goes through `call`. ``{argument}`` in the key is that argument's value."""
        return self._decorate(function)  # type: ignore[no-any-return]

    async def forget(self) -> bool:
        """Let the key run again. Return whether anything was recorded."""
        return await recipes.forget(self._client.session, self._spec.turnstile.name)


class OncePer(_OnceBase):
    """Work that runs once in each period. Made by `Client.once_per`."""

    async def call(self, function: Callable[P, Awaitable[R]], /, *args: P.args, **kwargs: P.kwargs) -> R | None:
        """Call ``function`` and return its result, or return None if this period has had its run.

        Raises `OutcomeUnknown` if the function has run but that could not be recorded.
        """
        result: R | None = await self._call(function, *args, **kwargs)
        return result

    def __call__(self, function: Callable[P, Awaitable[R]]) -> Callable[P, Coroutine[Any, Any, R | None]]:
        """Decorate a function, so that it goes through `call`. ``{argument}`` in the name is that argument's value."""
        return self._decorate(function)  # type: ignore[no-any-return]
