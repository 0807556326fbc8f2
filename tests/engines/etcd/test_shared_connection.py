"""The connection to etcd that the tasks of an event loop share."""

from __future__ import annotations

import asyncio
from unittest.mock import Mock

from holdfast.engines.etcd.connection import SharedEtcdConnection
from holdfast.errors import OutcomeUnknown, Unavailable


def test_a_request_on_a_lost_connection_fails_at_once() -> None:
    async def main() -> None:
        connection = SharedEtcdConnection(Mock(current=0, names=["here"], login=b""))
        connection.connection_made(Mock())
        connection.connection_lost(None)  # before a task that waited for the connection has resumed
        exchange = asyncio.create_task(connection.exchange([Mock(path=b"/call", messages=[b""])], 60.0))
        await asyncio.sleep(0)
        assert isinstance(exchange.result()[0], (OutcomeUnknown, Unavailable))

    asyncio.run(main())
