"""The link of a simulated client to the SQLite engine. It does what `AsyncSqliteLink` does, in virtual time."""

from collections.abc import Callable, Sequence
from functools import partial
from typing import Any, cast

from holdfast.contract import LISTEN_S, Deliver, Request
from holdfast.engines.sqlite.file_locks import FileBusy
from holdfast.engines.sqlite.process import SqliteProcess
from holdfast.errors import HoldfastError
from holdfast.model import Turnstile

from ..scheduler import Process, Wake, suspended
from ..steps import HostSteps
from .single_server import Failure
from .sqlite_machine import Machine, Receiver


class Thread:
    """A thread that waits for the write lock, keeps it for a moment, and then does its ``work`` and commits.

    If its process is killed in that moment, the work never happens, which is all that a rollback means. The thread
    goes on when the task that waits for it is interrupted, as one of an executor does.
    """

    def __init__(
        self, machine: Machine, inbox: str, work: Callable[[], Any], timeout_s: float, wake: Wake, steps: HostSteps
    ) -> None:
        self._machine, self._inbox, self._work, self._wake, self._steps = machine, inbox, work, wake, steps
        self.process = machine.processes[inbox]
        self._on_commit = steps.request(0, self.process, self._commit)
        self._until = machine.clock.now() + timeout_s
        self._waits = self._begun = False
        self._began_at = 0.0
        self._try_soon()

    def _try_soon(self) -> None:
        self._machine.scheduler.at(self._machine.soon(), self.process, self._try)

    def _try(self, _: None) -> None:
        machine = self._machine
        if self._begun:
            return
        if machine.writer is None:
            machine.writer, self._begun, self._began_at = self, True, machine.clock.now()
            machine.scheduler.at(machine.scheduler.now + machine.shortest_s / 4, self.process, self._on_commit)
            if machine.on_begin is not None:
                machine.on_begin(self._inbox)
        elif machine.clock.now() >= self._until:
            self._begun = True
            self._wake(Failure(FileBusy("another process is in a transaction")))
        else:
            machine.wait_to_write.append(self._try_soon)
            if not self._waits:
                self._waits = True
                machine.clock.at(self._until, self.process, self._try)

    def _commit(self, _: None) -> None:
        machine = self._machine
        machine.unlock()
        machine.began_at = self._began_at
        try:
            outcome = self._work()
        except HoldfastError as error:
            outcome = Failure(error)
        finally:
            machine.began_at = None
        machine.scheduler.at(machine.soon(), self.process, self._steps.reply(0, self.process, self._wake), outcome)


class Loop:
    """The part of an event loop that `SignalListener` uses.

    Its timers only check for dead processes, fifty times a second. They wait in ``parked`` while ``anyone_dead`` says
    that they would find nothing, so that idle hours cost no steps.
    """

    def __init__(
        self, machine: Machine, process: Process, anyone_dead: Callable[[], bool], parked: list[Callable[[], None]]
    ) -> None:
        self._machine, self._process, self._anyone_dead, self._parked = machine, process, anyone_dead, parked

    def add_reader(self, receiver: Receiver, callback: Callable[..., object], *args: Any) -> None:
        receiver.read_by(partial(callback, *args))

    def remove_reader(self, receiver: Receiver) -> None:
        receiver.read_by(None)

    def call_soon_threadsafe(self, callback: Callable[[], object]) -> None:
        self._machine.scheduler.at(self._machine.soon(), self._process, _call, callback)

    def call_later(self, delay_s: float, callback: Callable[..., object], *args: Any) -> None:
        if self._anyone_dead():
            self._call_in(delay_s, partial(callback, *args))
        else:
            self._parked.append(
                lambda: self._call_in(delay_s * self._machine.random.random(), partial(callback, *args))
            )

    def _call_in(self, delay_s: float, callback: Callable[[], object]) -> None:
        self._machine.scheduler.at(self._machine.scheduler.now + delay_s, self._process, _call, callback)


def _call(callback: Callable[[], object]) -> None:
    callback()


class SqliteLink:
    """Runs the calls of a production `SqliteProcess`, each in a simulated thread."""

    def __init__(self, machine: Machine, client: SqliteProcess, loop: Loop, steps: HostSteps) -> None:
        self._steps = steps
        self.inbox = client.inbox
        self._machine, self._client, self._loop = machine, client, loop

    async def in_thread[T](self, work: Callable[[], T], timeout_s: float) -> T:
        """Call ``work`` once the file's write lock is free. Raises `FileBusy` if that takes over ``timeout_s``."""
        Thread(self._machine, self.inbox, work, timeout_s, Wake(self._machine.scheduler.task), self._steps)
        outcome = await suspended()
        if outcome.__class__ is Failure:
            raise outcome.error
        return cast(T, outcome)

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        return await self.in_thread(partial(self._client.call, request, 0.0), timeout_s)

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        now = self._machine.clock.now
        until = now() + timeout_s
        replies: list[T | Exception] = []
        for request in requests:
            try:
                replies.append(await self.call(request, until - now()))
            except HoldfastError as error:
                replies.append(error)
        return replies

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        client = self._client
        if client.listener.is_bound:
            return False
        port = client.opened(0.0) if client.is_open else await self.in_thread(partial(client.opened, 0.0), timeout_s)
        receiver = client.listener.bind(port, deliver, resync)
        return receiver is not None and client.listener.run_on(cast(Any, self._loop), receiver)

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        await self.call(self._client.watch(turnstile), timeout_s)

    async def unwatch(self, turnstile: Turnstile) -> None:
        await self.call(self._client.unwatch(turnstile), LISTEN_S)

    async def close(self) -> None:
        self._client.listener.leave(cast(Any, self._loop))
        await self.in_thread(self._client.close, LISTEN_S)
