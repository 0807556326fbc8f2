"""What a client needs to keep locks in a SQLite file: transactions, notifications from other processes, and a file
that shows those processes that this one is alive.

The blocking client and the asyncio client both use this code.
"""

from __future__ import annotations

import contextlib
import functools
import sqlite3
import threading
from collections.abc import Callable, Iterable, Sequence
from typing import TypeVar

from ... import model
from ...clock import monotonic
from ...contract import Request
from ...errors import HoldfastError, Misuse, Unavailable
from ...messages import get_logger
from ...model import Signal, Turnstile
from .claims import ATTACHED
from .forking import NO_FILE
from .listener import MISSED, SignalListener
from .signals import SignalPort
from .system import Liveness, OperatingSystem
from .turnstile import TurnstileTransaction
from .watcher import ProcessWatcher

T = TypeVar("T")
Clock = Callable[[], float]

log = get_logger("holdfast.sqlite")

CLOSE_S = 1.0
"""How many seconds `close` waits if another transaction is blocking the SQLite file. After that, it leaves the clean-up
to the next process that opens the file.
"""


def in_transaction(op: str, body: Callable[[TurnstileTransaction], T]) -> Request[T]:
    """Return a request for the SQLite engine that runs the function ``body`` inside a transaction. The request's result
    is whatever ``body`` returns.
    """
    # `op` names the operation that the request performs, such as "renew".
    return Request(op, body, _unchanged)


def _unchanged(reply: T) -> T:
    return reply


class SqliteProcess:
    """One client of a SQLite file: its connection, its lock file, and its socket for notifications."""

    # `prefix` is prepended to every name stored in the database. `clock` returns the time in seconds. `tokens_us`
    # returns the time in microseconds, from which new fencing tokens are derived. If the database file is missing and
    # `creates` is false, it is treated as empty instead of being created.

    def __init__(
        self, system: OperatingSystem, prefix: str, clock: Clock, tokens_us: Clock, creates: bool = True
    ) -> None:
        self.inbox = system.new_inbox()
        self._system = system
        self._path = system.path
        self._prefix = prefix
        self._clock = clock
        self._tokens_us = tokens_us
        self._folder = system.folder
        self._database = system.database(creates)
        # Do not take this mutex in the main thread, where a signal handler could deadlock on it. Pass any function that
        # takes the mutex to `uninterrupted`, which runs it in a helper thread. The only exception is in `close`.
        self._opening = threading.Lock()
        self._liveness_lock: Liveness | None = None
        self._socket: SignalPort | None = None
        self._watched: set[str] = set()
        self._file = NO_FILE
        self._closed = False
        self._is_alive = system.liveness_check()
        self.listener = SignalListener(ProcessWatcher(self._is_alive), lambda: self._closed, self._on_dead)

    @property
    def lifeline(self) -> int | None:
        return None if self._liveness_lock is None else self._liveness_lock.fd

    @property
    def is_open(self) -> bool:
        return self._socket is not None and self._database.is_open

    # The following methods run requests on the SQLite file.

    def call(self, request: Request[T], timeout_s: float, *, wait: bool = True) -> T:
        signal_socket = self._socket or self._open(timeout_s)
        reply = self._run(request.body, timeout_s, signal_socket, wait=wait)
        if signal_socket is not None and self._database.file != self._file:
            self._system.uninterrupted(functools.partial(self._move_to_new_file, signal_socket))
        return request.parse(reply)

    def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        until = monotonic() + timeout_s
        replies: list[T | Exception] = []
        for request in requests:
            try:
                replies.append(self.call(request, max(0.0, until - monotonic())))
            except HoldfastError as error:
                replies.append(error)
        return replies

    def _run(
        self,
        body: Callable[[TurnstileTransaction], T],
        timeout_s: float,
        signal_socket: SignalPort | None,
        *,
        wait: bool = True,
    ) -> T:
        """Call ``body`` in a SQLite transaction, and return its result.

        ``body`` may queue lock notifications for other clients. They are sent through ``signal_socket`` after the
        commit. If ``signal_socket`` is None, they are not sent.
        """
        tx: TurnstileTransaction | None = None

        def work(db: sqlite3.Connection) -> T | Misuse:
            nonlocal tx
            tx = self._new_transaction(db)
            try:
                return body(tx)
            except Misuse as refusal:
                # Return the error instead of raising it, so that the transaction still commits: it may have deleted
                # expired entries from lock queues.
                return refusal

        try:
            reply = self._database.run(work, timeout_s, wait=wait)
            if tx is not None and signal_socket is not None and (tx.watches or tx.outbox):
                self._after_commit(tx, signal_socket)
        except BaseException:
            if tx is not None and signal_socket is not None and tx.outbox:
                self._after_failure(tx, signal_socket)
            raise
        if isinstance(reply, Misuse):
            raise reply
        return reply

    def _new_transaction(self, db: sqlite3.Connection) -> TurnstileTransaction:
        return TurnstileTransaction(
            db, self._prefix, self.inbox, self._clock(), self._tokens_us, self._is_alive, self._system.clients
        )

    # The following methods notify other clients after a transaction has ended.

    def _after_commit(self, tx: TurnstileTransaction, signal_socket: SignalPort) -> None:
        """Carry out the side effects of the SQLite transaction ``tx``, now that it has committed.

        Send its notifications, such as "you now hold the lock". Also update which other processes this
        client monitors for crashes.
        """
        watcher = self.listener.watcher
        for address, waiter, inboxes in tx.watches:
            if inboxes is None:
                watcher.forget(waiter)
            elif waiter.kind != model.CHANGED or waiter.key in self._watched:
                watcher.expect(address, waiter, inboxes)
                self.listener.resume()
        for inbox, sent in tx.outbox.items():
            if not self._send(signal_socket, inbox, sent):
                self._unwatch_for(inbox, [signal.key for signal in sent if signal.kind == model.CHANGED])

    def _after_failure(self, tx: TurnstileTransaction, signal_socket: SignalPort) -> None:
        """Tell the clients affected by the failed transaction ``tx`` to check their locks again.

        The transaction may have been committed despite the error. The notifications are sent through ``signal_socket``.
        """
        for inbox, sent in tx.outbox.items():
            self._send(
                signal_socket,
                inbox,
                [s if s.kind in (model.CHANGED, ATTACHED) else Signal(model.NUDGE, s.key) for s in sent],
            )

    def _send(self, signal_socket: SignalPort, inbox: str, sent: Sequence[Signal]) -> bool:
        """Send lock notifications to a client. Return False if that client's process has ended.

        ``inbox`` is the recipient's id, and ``sent`` is the list of notifications.
        """
        if inbox == self.inbox:
            for signal in sent:
                self.listener.deliver(signal)
            return True
        try:
            return signal_socket.send(inbox, sent)
        except OSError as error:
            log.debug(
                "a notification about a lock was not sent to the client with id %s, which may learn of the "
                "change late: %s",
                inbox,
                error,
            )
            return True

    def _unwatch_for(self, inbox: str, addresses: Iterable[str]) -> None:
        """Unsubscribe a dead client from notifications about some locks. Do nothing if the database is busy.

        ``inbox`` is the id of the client, and ``addresses`` are the names of the locks.
        """

        def work(db: sqlite3.Connection) -> None:
            for address in addresses:
                self._new_transaction(db).unwatch(address, inbox)

        with contextlib.suppress(Unavailable):
            self._database.run(work, 0.0, wait=False)

    # The next two methods start and stop notifications about clients that join or leave a group. The argument
    # `turnstile` identifies the group.

    def watch(self, turnstile: Turnstile) -> Request[None]:
        self._watched.add(turnstile.address)
        return in_transaction("watch", lambda tx: tx.watch(turnstile.address))

    def unwatch(self, turnstile: Turnstile) -> Request[None]:
        self._watched.discard(turnstile.address)
        self.listener.watcher.forget(Signal(model.CHANGED, turnstile.address))
        return in_transaction("unwatch", lambda tx: tx.unwatch(turnstile.address, self.inbox))

    def opened(self, timeout_s: float) -> SignalPort:
        """Open the SQLite file if necessary, and return this client's socket for lock notifications.

        Processes that share the file notify each other through such sockets. The first call creates the socket.
        ``timeout_s`` limits the wait if the file is busy.
        """
        signal_socket = self._socket or self._open(timeout_s)
        if signal_socket is None:
            raise Unavailable(f"there is no file {self._path}: check the path of the SQLite database")
        if not self._system.has_folder():
            # This transaction creates the file and its folder.
            self.call(in_transaction("listen", lambda tx: None), timeout_s)
        return signal_socket

    def _open(self, timeout_s: float) -> SignalPort | None:
        return self._system.uninterrupted(functools.partial(self._open_locked, timeout_s))

    def _open_locked(self, timeout_s: float) -> SignalPort | None:
        with self._opening:
            if self._socket is not None:
                return self._socket
            if self._closed:
                raise Unavailable(f"this client's connection to {self._path} is closed")
            self._database.run(_no_work, timeout_s)
            if self._database.is_stand_in:
                return None
            try:
                if self._liveness_lock is None:
                    self._liveness_lock = self._system.show_alive(self.inbox)
                signal_socket = self._system.signal_port(self.inbox)
                self._file = self._database.file
                with contextlib.suppress(Unavailable):
                    self._clean_up_dead(None, timeout_s, signal_socket)
            except OSError as error:
                raise Unavailable(f"{self._folder} cannot be used: {error.strerror}") from error
            self._socket = signal_socket
            return signal_socket

    def _move_to_new_file(self, signal_socket: SignalPort) -> None:
        """Recreate this client's helper files if they are missing because someone deleted the SQLite database
        and a new one was created.

        There are two such files. One is the socket on which the client receives notifications. The other is a file that
        it keeps locked with flock, to show other processes that it is alive.

        Nothing is done if the database file is the same as at the last call.
        """
        with self._opening:
            if self._file == self._database.file:
                return
            self._file = self._database.file
            try:
                if self._liveness_lock is not None and not self._liveness_lock.exists:
                    self._liveness_lock.close(remove=False)
                    self._liveness_lock = self._system.show_alive(self.inbox)
                if signal_socket.receiver is not None and not signal_socket.exists:
                    self.listener.rebind(signal_socket)
            except OSError as error:
                log.warning(
                    "the folder %s, which holds this client's lock file and notification socket, cannot be used: %s",
                    self._folder,
                    error.strerror,
                )
        for address in list(self._watched):
            self._run(functools.partial(TurnstileTransaction.watch, turnstile_address=address), CLOSE_S, signal_socket)

    def _on_dead(self, inboxes: list[str], timeout_s: float) -> None:
        """Clean up after dead processes that this client waits for. If that fails, they are reported again."""
        signal_socket = self._socket
        if signal_socket is not None:
            with contextlib.suppress(HoldfastError, OSError):
                self._clean_up_dead(inboxes, timeout_s, signal_socket)

    def _clean_up_dead(self, among: list[str] | None, timeout_s: float, signal_socket: SignalPort) -> None:
        found = False
        try:
            for inbox in self._system.dead_processes(among):
                self._clean_up_after(inbox, timeout_s, signal_socket)
                found = True
        finally:
            # A process may have died between a commit and its signals.
            for inbox in self._system.clients() if found else ():
                self._send(signal_socket, inbox, [Signal(MISSED)])

    def _clean_up_after(self, inbox: str, timeout_s: float, signal_socket: SignalPort) -> None:
        """Release all locks of the dead process whose client id is ``inbox``, and delete the socket on which
        it received notifications.
        """
        self._run(lambda tx: tx.remove_claims_of([inbox]), timeout_s, signal_socket)
        self._system.remove_signal_port(inbox)

    def close(self) -> None:
        self._closed = True
        self.listener.resume()
        if self._database.is_used_by_this_thread:
            # This call comes from a signal handler that has interrupted a database call. Close the client in this
            # thread, because another thread would wait for the interrupted call forever.
            self._close_locked()
        else:
            self._system.uninterrupted(self._close_locked)

    def _close_locked(self) -> None:
        with self._opening:
            signal_socket, self._socket = self._socket, None
            if self._liveness_lock is not None and signal_socket is not None:
                try:
                    self._clean_up_after(self.inbox, CLOSE_S, signal_socket)
                except HoldfastError:
                    # Our locks could not be released. The next process that opens the database will release them.
                    self._liveness_lock.close(remove=False)
                else:
                    self._liveness_lock.close(remove=True)
                signal_socket.close()
            self._database.close(CLOSE_S)


def _no_work(_: sqlite3.Connection) -> None:
    return None
