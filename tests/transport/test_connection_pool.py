"""Calls get connections in the order of their coming, and only such whose last exchange was whole."""

import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator

import pytest

from holdfast import Misuse, Unavailable
from holdfast._transport import connection_pool
from holdfast._transport.connection_pool import IDLE_S, ConnectionPool, NoFreeConnection
from holdfast.lab.servers import eventually
from tests.support.interruption_points import SignalAt

PATIENCE_S = 60.0


class Connection:
    closed = False
    is_reusable = fresh = True
    idle_since = 0.0

    def is_fresh(self) -> bool:
        return self.fresh

    def close(self) -> None:
        self.closed = True


def itself(connection: Connection) -> Connection:
    return connection


class Borrower(threading.Thread):
    """A thread that keeps a connection until `end`."""

    def __init__(self, pool: ConnectionPool[Connection]) -> None:
        super().__init__(target=pool.lend, args=(self._keep, PATIENCE_S))
        self.has_one, self.may_end = threading.Event(), threading.Event()

    def _keep(self, connection: Connection) -> None:
        self._connection = connection
        self.has_one.set()
        self.may_end.wait(PATIENCE_S)

    @property
    def connection(self) -> Connection:
        assert self.has_one.wait(PATIENCE_S)
        return self._connection

    def end(self) -> Connection:
        self.may_end.set()
        self.join(PATIENCE_S)
        return self.connection


class Server:
    """A pool of two connections, and what it opened."""

    def __init__(self) -> None:
        self.opened: list[Connection] = []
        self.borrowers: list[Borrower] = []
        self.timeout_s = 0.0
        self.down = False
        self.pool: ConnectionPool[Connection] = ConnectionPool(2, self.connect, "nowhere")

    def connect(self, timeout_s: float) -> Connection:
        if self.down:
            raise Unavailable("the server is down")
        self.timeout_s = timeout_s
        self.opened.append(Connection())
        return self.opened[-1]

    def borrower(self) -> Borrower:
        """Start a thread that has a connection, or waits for one behind those that wait already."""
        before = len(self.pool._waiting)
        self.borrowers.append(borrower := Borrower(self.pool))
        borrower.start()
        eventually(lambda: borrower.has_one.is_set() or len(self.pool._waiting) > before)
        return borrower

    def lends_all_at_once(self) -> bool:
        return self.pool.lend(lambda one: self.pool.lend(itself, 0) is not one, 0)


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    monkeypatch.setattr(connection_pool, "RECHECK_S", 10 * PATIENCE_S)  # so that a missing wake-up shows
    yield (server := Server())
    for borrower in server.borrowers:
        borrower.end()


def test_an_idle_connection_is_used_again_and_a_new_one_opened_only_when_all_are_in_use(server: Server) -> None:
    one, two = server.borrower(), server.borrower()
    assert one.end() is server.pool.lend(itself, 1)
    assert server.opened == [one.connection, two.connection]


def test_connections_go_to_waiting_threads_in_the_order_of_their_coming(server: Server) -> None:
    one, two, *waiters = (server.borrower() for _ in range(5))
    for number, borrower in enumerate((two, one, waiters[0])):
        assert not any(later.has_one.is_set() for later in waiters[number:])
        assert borrower.end() is waiters[number].connection


def test_a_connection_whose_exchange_is_not_whole_is_closed_and_makes_room_for_a_new_one(server: Server) -> None:
    one, _, waiter = (server.borrower() for _ in range(3))
    one.connection.is_reusable = False
    assert one.end().closed
    assert waiter.connection is server.opened[2]


@pytest.mark.parametrize("kind", [KeyboardInterrupt, TimeoutError, Unavailable])
@pytest.mark.parametrize("is_whole", [True, False])
def test_the_exchange_and_not_the_kind_of_exception_decides_on_reuse(
    server: Server, kind: type[BaseException], is_whole: bool
) -> None:
    def fail(connection: Connection) -> None:
        connection.is_reusable = is_whole
        raise kind

    with pytest.raises(kind):
        server.pool.lend(fail, 1)
    assert (server.pool.lend(itself, 1) is server.opened[0]) is is_whole


def test_a_connection_that_could_not_be_opened_leaves_its_room_to_the_next(server: Server) -> None:
    server.down = True
    for _ in range(3):
        with pytest.raises(Unavailable, match="the server is down"):
            server.pool.lend(itself, 1)
    server.down = False
    assert server.lends_all_at_once()


def test_who_waits_too_long_gets_an_error_and_leaves_the_queue(server: Server) -> None:
    one, _ = server.borrower(), server.borrower()
    with pytest.raises(NoFreeConnection, match=r"all 2 connections of this process to nowhere were in use for 0\.0 s"):
        server.pool.lend(itself, 0.01)
    assert one.end() is server.pool.lend(itself, 0)


def test_who_must_not_wait_gets_one_more_connection_which_is_closed_afterwards(server: Server) -> None:
    server.borrower()
    server.borrower()
    assert server.pool.lend(itself, 1, waits=False).closed
    assert len(list(server.pool)) == 2


@pytest.mark.parametrize("waits", [True, False])
def test_a_call_whose_time_is_over_gives_no_negative_timeout_to_a_socket(server: Server, waits: bool) -> None:
    server.pool.lend(itself, -0.5, waits)
    assert server.timeout_s > 0


def test_a_connection_that_was_idle_for_long_is_checked(server: Server) -> None:
    one = server.pool.lend(itself, 1)
    one.idle_since -= 2 * IDLE_S
    one.fresh = False
    assert server.pool.lend(itself, 1) is not one
    assert one.closed


def test_a_connection_that_was_idle_for_long_may_be_replaced_and_leaves_its_room(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection_pool, "IDLE_S", 3600.0)
    pool = ConnectionPool(1, server.connect, "nowhere", refresh=lambda idle, timeout_s: server.connect(timeout_s))
    one = pool.lend(itself, 1)
    one.idle_since -= 7200
    two = pool.lend(itself, 1)
    assert (one.closed, two.closed) == (True, False)
    assert pool.lend(itself, 1) is two


def test_a_connection_that_cannot_be_replaced_is_closed_and_leaves_its_room(server: Server) -> None:
    pool = ConnectionPool(1, server.connect, "nowhere", refresh=lambda idle, timeout_s: server.connect(timeout_s))
    one = pool.lend(itself, 1)
    one.idle_since -= 2 * IDLE_S
    server.down = True
    with pytest.raises(Unavailable, match="the server is down"):
        pool.lend(itself, 1)
    assert one.closed
    server.down = False
    assert not pool.lend(itself, 1).closed


def test_one_that_broke_closes_the_idle_ones_too(server: Server) -> None:
    one, two = server.borrower(), server.borrower()
    one.end()
    two.connection.closed = True
    two.end()
    assert one.connection.closed
    assert not list(server.pool)


def test_a_closed_pool_opens_nothing_and_closes_what_comes_back(server: Server) -> None:
    one, two = server.borrower(), server.borrower()
    one.end()
    server.pool.close()
    assert one.connection.closed
    assert two.end().closed
    with pytest.raises(Misuse, match="closed"):
        server.pool.lend(itself, 1)


def test_idle_connections_are_checked_at_any_time_and_those_that_broke_are_closed(server: Server) -> None:
    good, broken = [borrower.end() for borrower in (server.borrower(), server.borrower())]
    broken.fresh = False
    server.pool.check_idle()
    assert (good.closed, broken.closed) == (False, True)
    assert server.pool.lend(itself, 1) is good


def interrupt(server: Server) -> None:
    raise KeyboardInterrupt


def borrow(server: Server) -> None:
    for borrower in server.borrowers:
        borrower.may_end.set()
    server.pool.lend(itself, PATIENCE_S)


@pytest.mark.parametrize("handler", [interrupt, borrow])
def test_an_interruption_anywhere_costs_no_room_and_leaves_nobody_waiting(
    handler: Callable[[Server], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The call waits for its turn, and another one waits behind it."""
    monkeypatch.setattr(connection_pool, "RECHECK_S", 0.01)

    def is_interrupted_at(number: int) -> bool:
        server = Server()
        one, _ = server.borrower(), server.borrower()

        def new_queue() -> connection_pool.ThreadQueue[None]:
            one.may_end.set()
            return connection_pool.ThreadQueue()

        server.pool._new_queue = new_queue
        with contextlib.suppress(KeyboardInterrupt), SignalAt(number, lambda: handler(server)) as signal:
            server.pool.lend(lambda _: server.borrower(), PATIENCE_S)
        for borrower in server.borrowers:
            borrower.end()
        assert server.lends_all_at_once(), signal.where
        return bool(signal.where)

    assert next(number for number in itertools.count() if not is_interrupted_at(number)) > 10
