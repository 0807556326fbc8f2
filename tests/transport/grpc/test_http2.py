"""Our HTTP/2 client against the server of the package `h2`, which refuses whatever breaks the protocol."""

import random
import struct
from collections import defaultdict

import pytest
from h2 import events
from h2.config import H2Configuration
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.settings import SettingCodes, Settings

from holdfast._transport.grpc.call import Http2Call
from holdfast._transport.grpc.http2 import Http2Connection
from holdfast.engines.etcd.connection import etcd_metadata

PATH = b"/etcdserverpb.KV/Txn"


class Pair:
    """Both ends of a connection. The bytes reach our end in pieces of random sizes."""

    def __init__(self, window: int = 65535, streams: int = 100, seed: int = 0) -> None:
        self.client = Http2Connection(b"etcd:2379", tls=False, metadata_for=etcd_metadata)
        self.server = H2Connection(H2Configuration(client_side=False))
        limits = {SettingCodes.INITIAL_WINDOW_SIZE: window, SettingCodes.MAX_CONCURRENT_STREAMS: streams}
        self.server.local_settings = Settings(client=False, initial_values=limits)
        self.server.initiate_connection()
        self.headers: dict[int, dict[bytes, bytes]] = {}
        self.bodies: dict[int, bytes] = defaultdict(bytes)
        self.complete: list[int] = []
        self.events: list[events.Event] = []
        self.random = random.Random(seed)
        self.settle()

    def settle(self) -> None:
        while True:
            sent = bytes(self.client.out)
            self.client.out.clear()
            for event in self.server.receive_data(sent):
                self.events.append(event)
                if isinstance(event, events.RequestReceived):
                    self.headers[event.stream_id] = dict(event.headers)
                elif isinstance(event, events.DataReceived):
                    self.bodies[event.stream_id] += event.data
                    self.server.acknowledge_received_data(event.flow_controlled_length, event.stream_id)
                elif isinstance(event, events.StreamEnded):
                    self.complete.append(event.stream_id)
            data = self.server.data_to_send()
            if not sent and not data:
                return
            while data:
                size = self.random.choice((1, 8, 9, 100, 20_000))
                self.client.receive(data[:size])
                data = data[size:]

    def call(self, message: bytes = b"request", login: bytes = b"") -> Http2Call:
        call = Http2Call()
        self.client.start(call, PATH, login)
        self.client.send(call, message, last=True)
        return call

    def echo(self, stream: int) -> None:
        body = self.bodies[stream]
        self.server.send_headers(stream, [(":status", "200"), ("content-type", "application/grpc")])
        while body:
            size = self.random.randint(1, 16_000)
            self.server.send_data(stream, body[:size], pad_length=self.random.choice((None, 0, 255)))
            body = body[size:]
        self.server.send_headers(stream, [("grpc-status", "0"), ("grpc-message", "")], end_stream=True)


@pytest.mark.parametrize(("window", "streams"), [(500, 1), (65535, 3), (1 << 20, 100)])
def test_calls_keep_to_the_servers_limits_and_get_their_own_replies(window: int, streams: int) -> None:
    pair = Pair(window, streams)
    messages = [pair.random.randbytes(size) for size in (0, 1, 16379, 16380, 70_000, 5, 40_000, 495)]
    calls = [pair.call(message) for message in messages]
    for _ in calls:
        pair.settle()
        pair.echo(pair.complete.pop(pair.random.randrange(len(pair.complete))))
    pair.settle()
    assert [(call.ended, call.status, call.messages) for call in calls] == [(True, 0, [one]) for one in messages]


@pytest.mark.parametrize("size", [1, 127, 16_000, 40_000])
def test_a_request_has_the_headers_of_grpc_and_a_login_of_any_size(size: int) -> None:
    pair = Pair()
    call = pair.call(b"abc", login=b"t" * size)
    pair.settle()
    assert pair.headers[call.id] == {
        b":method": b"POST", b":scheme": b"http", b":authority": b"etcd:2379", b":path": PATH, b"te": b"trailers",
        b"content-type": b"application/grpc", b"hasleader": b"true", b"token": b"t" * size,
    }  # fmt: skip
    assert pair.bodies[call.id] == struct.pack(">BI", 0, 3) + b"abc"


def test_a_window_that_changes_during_a_call_is_kept() -> None:
    pair = Pair(window=0)
    call = pair.call(bytes(3000))
    for window in (1000, 10):
        pair.server.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: window})
    pair.settle()
    pair.server.update_settings({SettingCodes.INITIAL_WINDOW_SIZE: 4000})
    pair.settle()
    assert pair.complete == [call.id]


@pytest.mark.parametrize("text", ["no leader", "\\" * 7000], ids=["short", "in several frames"])
def test_an_error_that_is_repeated_is_read_each_time(text: str) -> None:
    """A server that was allowed a dynamic table would send only an index the second time."""
    pair = Pair()
    for _ in range(2):
        call = pair.call()
        pair.settle()
        fields = [(":status", "200"), ("grpc-status", "14"), ("grpc-message", text)]
        pair.server.send_headers(call.id, fields, end_stream=True)
        pair.settle()
        assert (call.ended, call.status, call.text) == (True, 14, text)


def test_calls_that_are_cancelled_refused_or_never_seen_end_as_such() -> None:
    pair = Pair()
    cancelled, refused, broken, answered, unseen = (pair.call() for _ in range(5))
    pair.client.cancel(cancelled)
    pair.settle()
    resets = [(one.stream_id, one.error_code) for one in pair.events if isinstance(one, events.StreamReset)]
    assert resets == [(cancelled.id, ErrorCodes.CANCEL)]
    pair.server.reset_stream(refused.id, ErrorCodes.REFUSED_STREAM)
    pair.server.reset_stream(broken.id, ErrorCodes.INTERNAL_ERROR)
    pair.echo(answered.id)
    pair.server.close_connection(last_stream_id=answered.id)
    pair.client.receive(pair.server.data_to_send())
    assert pair.client.closing
    assert [call.not_done for call in (refused, broken, answered, unseen) if call.ended] == [True, False, False, True]


def test_pings_are_answered_in_both_directions() -> None:
    pair = Pair()
    pair.client.ping()
    pair.server.ping(b"12345678")
    pair.settle()
    assert [one.ping_data for one in pair.events if isinstance(one, events.PingReceived)] == [b"holdfast"]
    assert [one.ping_data for one in pair.events if isinstance(one, events.PingAckReceived)] == [b"12345678"]
