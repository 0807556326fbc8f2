"""Wakeup locks on PostgreSQL: a client wakes only the next one, and nobody waits in vain if one leaves early."""

import socket
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast._runtime.threads import ThreadMailbox
from holdfast.engines.postgres import wakeup_locks
from holdfast.engines.postgres.connecting import ready_sockets
from holdfast.engines.postgres.system import REAL, System
from holdfast.errors import HoldfastError
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.model import NUDGE, Signal
from tests.support.observer import Observer
from tests.support.peer import Peer
from tests.support.postgres_queues import PATIENCE_S, TTL_S, Queue, pass_through, queue_on
from tests.support.releases import PREVIOUS, launcher

pytestmark = pytest.mark.live


@pytest.fixture
def queue(
    postgres_session: PostgresServer,
    postgres_url: str,
    observer: Callable[[str], Observer],
    monkeypatch: pytest.MonkeyPatch,
) -> Iterator[Queue]:
    with queue_on(postgres_session, observer(postgres_url), monkeypatch) as queue:
        yield queue


def test_clients_use_wakeup_locks_and_give_them_back(queue: Queue) -> None:
    pass_through(queue.join())
    # A wakeup lock has one key, and the lock of a listening connection has two.
    assert queue.server.sql("SELECT count(*) FROM pg_locks WHERE locktype = 'advisory' AND objsubid = 1") == [(0,)]


def test_a_client_whose_connections_end_keeps_its_place(queue: Queue) -> None:
    leases = queue.join()
    queue.server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = 'third'")
    # The fourth one would wait for the third one's session.
    eventually(lambda: not any(queue.wakeup_locks()), PATIENCE_S)
    pass_through(leases)


def test_a_client_that_leaves_the_queue_holds_up_nobody(queue: Queue) -> None:
    leases = queue.join()
    queue.clients[2].client.close()
    with pytest.raises(HoldfastError, match="closed"):
        leases.pop(2).result(PATIENCE_S)
    pass_through(leases)


def test_a_client_that_waits_for_long_is_notified(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wakeup_locks, "WAIT_S", 0.01)
    leases = queue.join()
    eventually(lambda: not any(queue.wakeup_locks()), PATIENCE_S)
    pass_through(leases)


def test_a_client_whose_request_was_rolled_back_is_not_told_of_an_earlier_turn(queue: Queue) -> None:
    queue.server.sql(
        """
        CREATE SEQUENCE public.updates;
        CREATE FUNCTION public.fail_once() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
          IF nextval('public.updates') = 1 THEN RAISE deadlock_detected; END IF;
          RETURN NULL;
        END $$;
        CREATE TRIGGER fail_once BEFORE UPDATE ON holdfast.turnstile EXECUTE FUNCTION public.fail_once()
        """
    )
    try:
        queue.clients[-1].acquire().result(PATIENCE_S).release()
    finally:
        queue.server.sql("DROP FUNCTION public.fail_once CASCADE; DROP SEQUENCE public.updates")
    pass_through(queue.join())


def test_a_signal_handler_wakes_the_waiting_thread_that_it_runs_in(monkeypatch: pytest.MonkeyPatch) -> None:
    system = System()
    waits, mailbox, signal = wakeup_locks.WakeupWaits(Mock(), system), ThreadMailbox(), Signal(NUDGE, "claim")
    wait = waits._waits[""] = wakeup_locks.WakeupWait(REAL.thread_id())
    silent, other_end = socket.socketpair()
    wait.connection = Mock(fileno=silent.fileno(), closed=False)
    woken: list[bool] = []

    def interrupted_wait(until: float, *sockets: int) -> Any:
        mailbox.post(signal)  # as a handler does that closes the client; Python resumes the wait afterwards
        ready = ready_sockets(until, *sockets)
        woken.append(bool(ready))
        return ready

    monkeypatch.setattr(system, "ready_sockets", interrupted_wait)
    with silent, other_end, closing(waits):
        assert mailbox.read(waits, PATIENCE_S) == signal
    assert woken == [True]


def test_another_thread_gets_the_connection_from_a_waiter_which_keeps_its_place(queue: Queue) -> None:
    leases = queue.join()
    blocked = "SELECT pid FROM pg_stat_activity WHERE application_name = 'fourth' AND wait_event = 'advisory'"
    eventually(lambda: queue.server.sql(blocked), PATIENCE_S)
    ((pid,),) = queue.server.sql(blocked)
    queue.clients[-1].client.ping()
    # The ping has ended the wait, and has kept the connection. Its last query may be the waiter's next one already.
    assert not queue.server.sql(blocked)
    assert queue.server.sql("SELECT 1 FROM pg_stat_activity WHERE pid = %s", pid)
    eventually(lambda: queue.wakeup_locks() == [False, False, True, False], PATIENCE_S)
    pass_through(leases)


def test_clients_of_the_previous_release_stand_in_the_same_queue(queue: Queue) -> None:
    older = Peer("sync", queue.server.url, launcher=launcher(PREVIOUS))
    try:
        leases = [queue.after(client.acquire) for client in queue.clients[:2]]
        queue.after(lambda: older.order("acquire", "x", TTL_S))
        leases += [queue.after(client.acquire) for client in queue.clients[2:]]
        pass_through(leases[:2])
        older.answer()
        assert not leases[2].done()
        older.do("release")
        pass_through(leases[2:])
    finally:
        older.close()
