"""Connecting to PostgreSQL with libpq, and waiting on sockets."""

from __future__ import annotations

import select
from typing import Any

import psycopg
from psycopg import pq

from ..._util.clock import monotonic
from ..._util.interruptions import raise_interruption
from ..._util.secret_url import hide_variables
from ...errors import HoldfastError, Misuse, Unavailable
from . import errors
from .target import Postgres


@hide_variables
def connect(target: Postgres, timeout_s: float) -> Any:
    """Return a ``PGconn`` to the first host that accepts a connection."""
    started = monotonic()
    hosts = target.attempts()
    failure: HoldfastError | None = None
    for number, conninfo in enumerate(hosts):
        left_s = started + timeout_s - monotonic()
        until = monotonic() + max(0.05, left_s / (len(hosts) - number))
        pg: Any = pq.PGconn.connect_start(conninfo)
        try:
            while True:
                if pg.status == pq.ConnStatus.BAD:
                    raise psycopg.OperationalError(pg.get_error_message())
                step = pg.connect_poll()
                if step == pq.PollingStatus.OK:
                    return pg
                if step == pq.PollingStatus.FAILED:
                    raise psycopg.OperationalError(pg.get_error_message())
                if not ready_sockets(until, pg.socket, writes=step == pq.PollingStatus.WRITING):
                    raise TimeoutError
        except (psycopg.Error, TimeoutError) as error:
            pg.finish()
            raise_interruption(error)
            text = "the server did not answer" if isinstance(error, TimeoutError) else str(error)
            failure = errors.not_connected(text, target.where, monotonic() - started)
        except BaseException:
            pg.finish()
            raise
    assert failure is not None
    raise failure


def libpq_connection(made: Any) -> Any:
    """Return the libpq connection inside what the user's connection factory has made.

    Raises `Misuse` if that is no psycopg connection or is in use, and `Unavailable` if it is closed.
    """
    if not isinstance(made, psycopg.Connection | psycopg.AsyncConnection):
        raise Misuse(f"the function that makes connections returned {type(made).__name__}, not a psycopg connection")
    pg: Any = made.pgconn
    if pg.status != pq.ConnStatus.OK:
        raise Unavailable("the connection factory that was passed to holdfast returned a closed connection")
    if pg.transaction_status != pq.TransactionStatus.IDLE or pg.pipeline_status != pq.PipelineStatus.OFF:
        raise Misuse(
            "your connection factory returned a connection that is already in use, in a transaction or "
            "pipeline: holdfast never joins your transactions, so the factory must open a new connection "
            "each time"
        )
    return pg


def ready_sockets(until: float, *sockets: int, writes: bool = False) -> set[int]:
    """Return the sockets that are ready as soon as any is, or none at the monotonic time ``until``."""
    left_s = max(0.0, until - monotonic())
    if not hasattr(select, "poll"):
        reads, writable, _ = select.select(sockets, sockets if writes else [], [], left_s)
        return {*reads, *writable}
    poll = select.poll()
    for socket in sockets:
        poll.register(socket, select.POLLIN | (select.POLLOUT if writes else 0))
    return {socket for socket, _ in poll.poll(left_s * 1000)}
