"""Calls an application's provider of Redis credentials with the context variables that it expects."""

from contextvars import copy_context
from typing import Any

from ..._util import forks
from ..._util.contexts import on_top_of


class ProviderInContext:
    """A credential provider of redis-py that also sees the variables which were set when the client was made.

    Background tasks open most connections. They start in an empty context, where the provider would find no secrets.
    """

    def __init__(self, provider: Any) -> None:
        self._provider = provider
        self._context = copy_context()

    def get_credentials(self) -> Any:
        return on_top_of(self._context).run(self._provider.get_credentials)

    async def get_credentials_async(self) -> Any:
        with forks.importing():
            import asyncio

        # A coroutine can have another context only as a task of its own.
        return await on_top_of(self._context).run(asyncio.ensure_future, self._provider.get_credentials_async())
