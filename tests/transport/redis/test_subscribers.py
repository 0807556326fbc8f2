"""Closing the subscribers to several servers ends all their threads, whoever starts them meanwhile."""

from typing import Any
from unittest import mock

import pytest

from holdfast._transport.redis.nodes import subscribers as module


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
