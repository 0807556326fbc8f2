"""The links to Redis work on a loop whose tasks start at once, as with ``asyncio.eager_task_factory``."""

import asyncio
import types
from collections.abc import Coroutine, Generator
from typing import Any

import pytest

from holdfast._transport.async_opener import AsyncOpener
from holdfast._transport.redis.nodes import async_connections
from holdfast._transport.redis.target import target_at
from holdfast.engines.quorum.nodes import QuorumNodes
from holdfast.engines.redis.async_links import AsyncRedisLink
from holdfast.engines.redis.engine import RedisEngine
from holdfast.engines.redis.verifier import ReplyVerifier
from holdfast.errors import Unavailable
from holdfast.model import Claim, State, Turnstile


def start_eagerly(patch: pytest.MonkeyPatch, eager_name: str) -> None:
    """Run the first step of each task with this name before `create_task` returns."""
    create_task = asyncio.create_task

    @types.coroutine
    def resumed(coroutine: Any, awaited: object) -> Generator[object, None, Any]:
        yield awaited
        return (yield from coroutine)

    async def rest(coroutine: Any, awaited: object) -> Any:
        return await resumed(coroutine, awaited)

    def create(coroutine: Coroutine[Any, Any, Any], *, name: str | None = None) -> asyncio.Future[Any]:
        if name != eager_name:
            return create_task(coroutine, name=name)
        try:
            return create_task(rest(coroutine, coroutine.send(None)))
        except StopIteration as end:
            done = asyncio.get_running_loop().create_future()
            done.set_result(end.value)
            return done

    patch.setattr(asyncio, "create_task", create)


@pytest.mark.live
def test_a_request_that_waits_for_replicas_gets_its_own_reply(redis_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    start_eagerly(monkeypatch, "holdfast-redis-batch")
    engine = RedisEngine(redis_url, "eager-tasks")
    arbiter: Any = types.SimpleNamespace(replicas=0, replicas_with=len)
    turnstile = Turnstile("lock", "x", 1)

    async def enter_and_leave() -> None:
        verifier = ReplyVerifier(engine._markers, arbiter)
        link = AsyncRedisLink(target_at(redis_url, True), engine.changed_channel, verifier)
        try:
            status = await link.call(engine.enter(turnstile, Claim("a", 1, 60.0, "", "owner", b""), False), 60.0)
            assert status.state is State.ADMITTED
            assert await link.call(engine.leave(turnstile, "a", True), 60.0)
        finally:
            await link.close()

    asyncio.run(enter_and_leave())


def test_a_node_is_tried_again_after_a_connection_has_failed_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    start_eagerly(monkeypatch, "holdfast-connect")
    attempts: list[float] = []

    async def unreachable(opener: object, target: object, timeout_s: float) -> None:
        attempts.append(timeout_s)
        raise Unavailable("the network is unreachable")

    monkeypatch.setattr(AsyncOpener, "open", unreachable)

    async def connect_twice() -> None:
        nodes = QuorumNodes([target_at("redis://127.0.0.1:1", True)])  # no connection is opened to it
        connections = async_connections.AsyncNodeConnections(nodes)
        await connections.connect(0, 1.0)
        await connections.connect(0, 2.0)

    asyncio.run(connect_twice())
    assert attempts == [1.0, 2.0]
