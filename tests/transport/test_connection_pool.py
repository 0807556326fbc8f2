"""Threads get connections from the pool in the order of their requests."""

from __future__ import annotations

import threading
from typing import Any

import pytest

from holdfast import Misuse, Unavailable
from holdfast._transport.connection_pool import IDLE_S, ConnectionPool, NoFreeConnection
from holdfast.lab.servers import eventually


class Connection:
    closed = False
    fresh = True
    idle_since = 0.0

    def is_fresh(self) -> bool:
        return self.fresh

    def close(self) -> None:
        self.closed = True


class Server:
    """A pool of two connections, and what it opened."""

    def __init__(self) -> None:
        self.opened: list[Connection] = []
        self.timeout_s = 0.0
        self.down = False
        self.pool: ConnectionPool[Connection] = ConnectionPool(2, self.connect, "nowhere")

    def connect(self, timeout_s: float) -> Connection:
        if self.down:
            raise Unavailable("the server is down")
        self.timeout_s = timeout_s
        self.opened.append(Connection())
        return self.opened[-1]

    def waiter(self, served: list[Any]) -> threading.Thread:
        """Start a thread that waits for a connection behind those that wait already."""
        before = len(self.pool._waiting)
        thread = threading.Thread(target=lambda: served.append(self.pool.take(60)))
        thread.start()
        eventually(lambda: len(self.pool._waiting) == before + 1)
        return thread


@pytest.fixture
def server() -> Server:
    return Server()


def test_an_idle_connection_is_used_again_and_a_new_one_opened_only_when_all_are_in_use(server: Server) -> None:
    one, two = server.pool.take(1), server.pool.take(1)
    server.pool.give_back(one)
    assert server.pool.take(1) is one
    assert server.opened == [one, two]


def test_connections_go_to_waiting_threads_in_the_order_of_their_coming(server: Server) -> None:
    one, two = server.pool.take(1), server.pool.take(1)
    served: list[Any] = []
    threads = [server.waiter(served) for _ in range(3)]
    for number, connection in enumerate((two, one, two)):
        server.pool.give_back(connection)
        threads[number].join(60)
    assert served == [two, one, two]


def test_a_discarded_connection_makes_room_for_a_new_one(server: Server) -> None:
    one, _ = server.pool.take(1), server.pool.take(1)
    served: list[Any] = []
    thread = server.waiter(served)
    server.pool.discard(one)
    thread.join(60)
    assert served == [server.opened[2]]
    assert one.closed


def test_a_connection_that_could_not_be_opened_leaves_its_room_to_the_next(server: Server) -> None:
    server.down = True
    for _ in range(3):
        with pytest.raises(Unavailable, match="the server is down"):
            server.pool.take(1)
    server.down = False
    server.pool.take(1)
    server.pool.take(1)


def test_who_waits_too_long_gets_an_error_and_leaves_the_queue(server: Server) -> None:
    one, _ = server.pool.take(1), server.pool.take(1)
    with pytest.raises(NoFreeConnection, match=r"all 2 connections of this process to nowhere were in use for 0\.0 s"):
        server.pool.take(0.01)
    server.pool.give_back(one)
    assert server.pool.take(1) is one


def test_who_must_not_wait_gets_one_more_connection_which_is_closed_afterwards(server: Server) -> None:
    server.pool.take(1)
    server.pool.take(1)
    extra = server.pool.take(1, waits=False)
    server.pool.give_back(extra)
    assert extra.closed
    assert len(list(server.pool)) == 2


@pytest.mark.parametrize("waits", [True, False])
def test_a_call_whose_time_is_over_gives_no_negative_timeout_to_a_socket(server: Server, waits: bool) -> None:
    server.pool.take(-0.5, waits=waits)
    assert server.timeout_s > 0


def test_a_connection_that_was_idle_for_long_is_checked(server: Server) -> None:
    one = server.pool.take(1)
    server.pool.give_back(one)
    one.idle_since -= 2 * IDLE_S
    one.fresh = False
    assert server.pool.take(1) is not one
    assert one.closed


def test_a_connection_that_was_idle_for_long_may_be_replaced_and_leaves_its_room(server: Server) -> None:
    pool = ConnectionPool(1, server.connect, "nowhere", refresh=lambda idle, timeout_s: server.connect(timeout_s))
    one = pool.take(1)
    pool.give_back(one)
    one.idle_since -= 2 * IDLE_S
    two = pool.take(1)
    assert (one.closed, two.closed) == (True, False)
    pool.give_back(two)
    assert pool.take(1) is two


def test_a_connection_that_cannot_be_replaced_is_closed_and_leaves_its_room(server: Server) -> None:
    pool = ConnectionPool(1, server.connect, "nowhere", refresh=lambda idle, timeout_s: server.connect(timeout_s))
    one = pool.take(1)
    pool.give_back(one)
    one.idle_since -= 2 * IDLE_S
    server.down = True
    with pytest.raises(Unavailable, match="the server is down"):
        pool.take(1)
    assert one.closed
    server.down = False
    assert not pool.take(1).closed


def test_one_that_broke_closes_the_idle_ones_too(server: Server) -> None:
    one, two = server.pool.take(1), server.pool.take(1)
    server.pool.give_back(one)
    two.closed = True
    server.pool.give_back(two)
    assert one.closed
    assert not list(server.pool)


def test_a_closed_pool_opens_nothing_and_closes_what_comes_back(server: Server) -> None:
    one, two = server.pool.take(1), server.pool.take(1)
    server.pool.give_back(one)
    server.pool.close()
    assert one.closed
    server.pool.give_back(two)
    assert two.closed
    with pytest.raises(Misuse, match="closed"):
        server.pool.take(1)


def test_idle_connections_are_checked_at_any_time_and_those_that_broke_are_closed(server: Server) -> None:
    good, broken = server.pool.take(1), server.pool.take(1)
    server.pool.give_back(good)
    server.pool.give_back(broken)
    broken.fresh = False
    server.pool.check_idle()
    assert (good.closed, broken.closed) == (False, True)
    assert server.pool.take(1) is good
