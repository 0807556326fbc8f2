"""The connection to etcd that the tasks of an event loop share."""

import asyncio
from unittest.mock import AsyncMock, MagicMock, Mock

import pytest

from holdfast.engines.etcd.connection import SharedEtcdConnection
from holdfast.engines.etcd.requests import KeyRange
from holdfast.engines.etcd.watches import KeyWatches
from holdfast.errors import OutcomeUnknown, Unavailable


def test_a_request_on_a_lost_connection_fails_at_once() -> None:
    async def main() -> None:
        connection = SharedEtcdConnection(Mock(names=["here"], login=b""), 0)
        connection.connection_made(Mock())
        connection.connection_lost(None)  # before a task that waited for the connection has resumed
        exchange = asyncio.create_task(connection.exchange([Mock(path=b"/call", messages=[b""])], 60.0))
        await asyncio.sleep(0)
        assert isinstance(exchange.result()[0], (OutcomeUnknown, Unavailable))

    asyncio.run(main())


@pytest.mark.parametrize("is_alive", [False, True])
def test_a_silent_member_is_left_early_and_a_slow_one_has_all_the_time(is_alive: bool) -> None:
    """A login takes etcd so long that a third of a call's time may not be enough."""

    async def main() -> None:
        connection = SharedEtcdConnection(Mock(names=["here"], login=b""), 0)
        connection.connection_made(Mock())
        exchange = asyncio.create_task(connection.exchange([Mock(path=b"/call", messages=[b""])], 600.0, 0.001))
        await asyncio.sleep(0)
        if is_alive:
            connection.data_received(b"\0\0\0\x04\0\0\0\0\0")  # an empty SETTINGS frame
        await asyncio.wait([exchange], timeout=0.1 if is_alive else 60)
        assert exchange.done() != is_alive
        exchange.cancel()

    asyncio.run(main())


def test_a_new_connection_starts_only_the_watches_that_were_not_removed() -> None:
    async def main() -> None:
        connection = MagicMock(lost=asyncio.get_running_loop().create_future())
        watches = KeyWatches(Mock(connect=AsyncMock(return_value=connection), members=MagicMock()), Mock())
        watches._task = asyncio.current_task()  # the test connects
        removed, _ = (watches.add(KeyRange(key), 1, Mock()) for key in (b"removed", b"kept"))
        watches.remove(removed)
        connection.lost.set_result(None)
        with pytest.raises(Unavailable):
            await watches._watch()
        assert [b"kept" in call.args[1] for call in connection.send.call_args_list] == [True]

    asyncio.run(main())


def test_a_member_is_left_when_the_connection_of_the_watches_breaks() -> None:
    async def main() -> None:
        connection = MagicMock(lost=asyncio.get_running_loop().create_future())
        connection.lost.set_result(None)
        members = MagicMock(current=0)
        connect = AsyncMock(side_effect=[connection, asyncio.CancelledError])
        with pytest.raises(asyncio.CancelledError):
            await KeyWatches(Mock(connect=connect, members=members), Mock())._run()
        members.failed.assert_called_once_with(0, "the connection of the watches broke")

    asyncio.run(main())


def test_a_new_watch_connects_again_after_all_tasks_were_cancelled() -> None:
    async def main() -> None:
        connects = asyncio.Queue()

        async def connect(attempts: object) -> None:
            connects.put_nowait(attempts)
            await asyncio.Event().wait()

        watches = KeyWatches(MagicMock(connect=connect), asyncio.get_running_loop())
        for key in (b"first", b"second"):
            watches.add(KeyRange(key), 0, Mock())
            await asyncio.wait_for(connects.get(), 20.0)
            for task in (tasks := asyncio.all_tasks() - {asyncio.current_task()}):
                task.cancel()
            await asyncio.wait(tasks)
        await watches.close()
        watches.add(KeyRange(b"late"), 0, Mock())
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())
