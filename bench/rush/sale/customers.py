"""Send orders over a pool of connections, as a load balancer does.

These are bare sockets, because an HTTP library would take more processor time than the shop.
"""

import contextlib
import math
import random
import selectors
import socket
import struct
import time
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

ORDER = b"POST /orders HTTP/1.1\r\nHost: shop\r\nContent-Length: 0\r\n\r\n"
PROBE = b"GET /missing HTTP/1.1\r\nHost: shop\r\n\r\n"
END_OF_ANSWER = b"}"
"""Each answer of the shop is one flat JSON object."""
START_S = 60.0
LAST_ANSWERS_S = 2.0
"""How long answers are awaited after the last order."""

_RESET_AT_CLOSE = struct.pack("ii", 1, 0)


@dataclass(slots=True)
class Order:
    """One request. The times are those of `time.monotonic`."""

    due: float
    answered: float = math.inf
    response: bytes = b""

    @property
    def status(self) -> int | None:
        return None if self.answered == math.inf else int(self.response.split(maxsplit=2)[1])


class Customers:
    """The connections to a shop, and all orders that were due on them."""

    def __init__(self, connections: Sequence[socket.socket], selector: selectors.BaseSelector) -> None:
        self.orders: list[Order] = []
        self._idle = deque(connections)
        self._busy: dict[socket.socket, Order] = {}
        self._selector = selector
        for connection in connections:
            selector.register(connection, selectors.EVENT_READ, connection)

    def order_in_turn(self, callers: int, end: float, last_answers_s: float = LAST_ANSWERS_S) -> None:
        """Keep so many orders under way until ``end``."""
        while (now := time.monotonic()) < end:
            for _ in range(callers - len(self._busy)):
                self._send(now)
            self._receive(end - now)
        self._await_last_answers(last_answers_s)

    def order_at_random(self, per_s: float, end: float) -> None:
        """Send orders at this rate until ``end``, however many are unanswered."""
        due = time.monotonic()
        while due < end:
            now = time.monotonic()
            while due <= now and due < end:
                self._send(due)
                due += random.expovariate(per_s)
            self._receive(due - time.monotonic())
        self._await_last_answers(LAST_ANSWERS_S)

    def _await_last_answers(self, timeout_s: float) -> None:
        end = time.monotonic() + timeout_s
        while self._busy and (now := time.monotonic()) < end:
            self._receive(end - now)

    def _send(self, due: float) -> None:
        """Send an order. It stays unanswered if no connection is idle."""
        order = Order(due)
        self.orders.append(order)
        if self._idle:
            connection = self._idle.popleft()
            self._busy[connection] = order
            connection.sendall(ORDER)

    def _receive(self, timeout_s: float) -> None:
        for key, _ in self._selector.select(timeout_s):
            connection = key.data
            data = _read(connection)
            order = self._busy[connection]
            order.response += data
            if data.endswith(END_OF_ANSWER):
                order.answered = time.monotonic()
                del self._busy[connection]
                self._idle.append(connection)


@contextlib.contextmanager
def connected(ports: Sequence[int], count: int) -> Iterator[Customers]:
    """Spread ``count`` connections over the workers, and yield once the workers have accepted them all."""
    with contextlib.ExitStack() as stack:
        connections = []
        for number in range(count):
            address = ("127.0.0.1", ports[number % len(ports)])
            connection = stack.enter_context(socket.create_connection(address, START_S))
            # Otherwise the closed connections of a few trials would use up the local ports.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _RESET_AT_CLOSE)
            connections.append(connection)
        for newest in connections[-len(ports) :]:
            newest.sendall(PROBE)
            while not _read(newest).endswith(END_OF_ANSWER):
                pass
        for connection in connections:
            connection.settimeout(None)  # a timeout costs a further system call for each read and write
        yield Customers(connections, stack.enter_context(selectors.DefaultSelector()))


def _read(connection: socket.socket) -> bytes:
    data = connection.recv(4096)
    if not data:
        raise ConnectionError("a worker of the shop has closed a connection")
    return data
