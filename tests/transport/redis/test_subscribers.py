"""Subscribers end when they are closed, whoever starts them meanwhile, and pause while their server is down."""

import asyncio
from typing import Any
from unittest import mock

import pytest

from holdfast._transport.redis.nodes import subscribers as module
from holdfast._transport.redis.nodes.async_subscribers import AsyncSubscriber
from holdfast.errors import Unavailable
from tests.support.slow_server import VirtualLoop


def test_a_start_after_the_close_opens_no_connection(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RedisConnection", connect := mock.Mock(side_effect=OSError))
    subscribers = module.NodeSubscribers[str]({"a": mock.Mock()}, module.NodeSubscription[str]())
    subscribers.close()
    subscribers.start()
    subscribers.threads["a"].join(60)
    assert not subscribers.threads["a"].is_alive()
    assert not connect.called


def test_two_starts_at_once_start_one_subscriber_and_the_close_stops_it(monkeypatch: pytest.MonkeyPatch) -> None:
    subscribers = module.NodeSubscribers[str]({"a": mock.Mock()}, module.NodeSubscription[str]())
    made: list[mock.Mock] = []

    def make(*arguments: Any) -> mock.Mock:
        made.append(subscriber := mock.Mock())
        if len(made) == 1:
            subscribers.start()
        return subscriber

    monkeypatch.setattr(module, "Subscriber", make)
    subscribers.start()
    subscribers.close()
    assert [(one.start.call_count, one.stop.call_count) for one in made] == [(0, 0), (1, 1)]


def test_ending_a_pause_causes_one_attempt_at_once_and_no_more() -> None:
    attempts_at: list[float] = []

    async def refuse(timeout_s: float) -> Any:
        attempts_at.append(asyncio.get_running_loop().time())
        raise Unavailable("connection refused")

    async def main() -> None:
        subscriber = AsyncSubscriber(mock.Mock(interrupted=mock.Mock(return_value=2.0)), "a", refuse)
        subscriber.start()
        await asyncio.sleep(2.5)
        subscriber.end_pause()
        subscriber.end_pause()
        await asyncio.sleep(3.0)
        await subscriber.close()

    asyncio.run(main(), loop_factory=VirtualLoop)
    assert attempts_at == pytest.approx([0.0, 2.0, 2.5, 4.5], abs=0.01)
