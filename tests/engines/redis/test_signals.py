"""The channels of a connection follow the watches, and count as confirmed only while the server sends on them."""

import threading
from typing import Any

import pytest

from holdfast._transport.operations import run
from holdfast._transport.redis.protocol import ErrorReply, pack
from holdfast.engines.redis.signals import Channels
from holdfast.errors import Unavailable


def subscribed() -> Channels:
    channels = Channels({b"inbox": ""})
    run(channels.subscribe(), lambda commands: [0])
    assert channels.changes() == pack("SUBSCRIBE", "inbox")
    assert not channels.is_confirmed()
    channels.notice([b"subscribe", b"inbox", 1])
    assert channels.is_confirmed()
    return channels


def test_a_late_confirmation_does_not_count_for_the_next_watch() -> None:
    channels = subscribed()
    channels.add(b"x", "group:x")
    assert channels.changes() == pack("SUBSCRIBE", "x")
    channels.remove(b"x")
    assert channels.changes() == pack("UNSUBSCRIBE", "x")
    channels.notice([b"subscribe", b"x", 2])
    channels.add(b"x", "group:x")
    assert channels.confirmed == {b"inbox"}


def test_a_new_connection_subscribes_again_without_repeating_the_check_of_permissions() -> None:
    channels = subscribed()
    assert channels.changes() == b""
    assert list(channels.subscribe()) == []
    assert channels.changes() == pack("SUBSCRIBE", "inbox")
    assert not channels.is_confirmed()


@pytest.mark.parametrize(("reply", "verb"), [(0, "SSUBSCRIBE"), (ErrorReply("ERR unknown command"), "SUBSCRIBE")])
def test_a_subscription_is_sharded_if_the_server_can_do_that(reply: object, verb: str) -> None:
    channels = Channels({b"x": "group:x"}, sharded=True)
    run(channels.subscribe(), lambda commands: [reply])
    assert channels.changes() == pack(verb, "x")


@pytest.mark.parametrize("reply", [[b"sunsubscribe", b"x", 0], ErrorReply("MOVED 1 127.0.0.1:1")])
def test_a_slot_that_moves_ends_the_connection(reply: object) -> None:
    with pytest.raises(Unavailable, match="hash slot moved"):
        Channels({b"x": "group:x"}, sharded=True).notice(reply)


def test_a_signal_handler_that_interrupts_a_removal_does_not_hold_up_the_subscriber() -> None:
    sent: list[bytes] = []

    class Interrupted(dict[bytes, str]):
        def pop(self, *arguments: Any) -> Any:
            super().pop(*arguments)
            subscriber = threading.Thread(target=lambda: sent.append(channels.changes()))
            subscriber.start()
            subscriber.join(60)
            assert sent == [pack("UNSUBSCRIBE", "x")]

    channels = Channels(Interrupted({b"inbox": "", b"x": "group:x"}))
    channels.changes()
    channels.remove(b"x")
    assert sent
