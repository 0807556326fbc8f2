"""The connection to etcd that the tasks of an event loop share."""

from __future__ import annotations

import asyncio
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from holdfast.engines.etcd.connection import SharedEtcdConnection
from holdfast.engines.etcd.requests import KeyRange
from holdfast.engines.etcd.watches import KeyWatches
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


def test_a_new_connection_starts_only_the_watches_that_were_not_removed() -> None:
    async def main() -> None:
        connection = MagicMock(lost=asyncio.get_running_loop().create_future())
        watches = KeyWatches(Mock(connect=AsyncMock(return_value=connection), members=MagicMock()), Mock())
        watches._task = Mock()  # the test connects
        removed, _ = (watches.add(KeyRange(key), 1, Mock()) for key in (b"removed", b"kept"))
        watches.remove(removed)
        connection.lost.set_result(None)
        with pytest.raises(Unavailable):
            await watches._watch()
        assert [b"kept" in call.args[1] for call in connection.send.call_args_list] == [True]

    asyncio.run(main())
