"""A busy event loop does not make a store send more requests."""

import asyncio
import socket

from holdfast.store.data.requests import Round
from holdfast.store.transport.async_links import AsyncRoundProgress
from holdfast.store.transport.node_health import NodeHealth
from holdfast.store.transport.round_progress import RoundProgress
from holdfast.store.transport.servers import NodeServers


def test_a_reply_that_arrives_during_a_long_iteration_of_the_loop_is_not_late() -> None:
    now = [0.0]
    health = NodeHealth(["a"], now=lambda: now[0], random=lambda: 0.5)

    async def main() -> None:
        loop = asyncio.get_running_loop()
        progress = AsyncRoundProgress(Round({}, bool, 0.1), NodeServers("s", health, asynchronous=True), 2.0)
        progress.sent("a")
        reply: asyncio.Future[bytes] = loop.create_future()
        reply.add_done_callback(lambda _: progress.received("a", reply.result()))
        client, node = socket.socketpair()
        with client, node:
            loop.add_reader(client, lambda: reply.set_result(client.recv(5)))
            # The reply arrives in the iteration that runs the round's timer, after the loop has polled its sockets.
            now[0] = 0.2
            loop.call_soon(node.send, b"value")
            await progress.wait()
            loop.remove_reader(client)
        assert progress.answers == {"a": b"value"}

    with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        runner.run(main())


def test_a_spare_that_loses_to_a_slow_node_no_longer_counts_as_quick() -> None:
    now = [0.0]
    health = NodeHealth(["a", "spare"], now=lambda: now[0], random=lambda: 0.5)
    progress = RoundProgress(Round({}, bool, 0.1, overtime=lambda _: {"spare": ()}), health, 2.0)
    progress.sent("a")
    now[0] = 0.2
    assert progress.overtime()
    assert health.choose_spares(["spare"], is_overdue=False)
    progress.sent("spare")
    progress.received("a", [b"value"])
    progress.finish(lambda _: 0.0)
    assert not health.choose_spares(["spare"], is_overdue=False)
