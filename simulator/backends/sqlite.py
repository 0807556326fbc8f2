"""The production SQLite engine, on one simulated machine. Each host of the run is a process there.

There is no network, and all processes read the same clocks. The faults are these:

- ``pause in a write``, ``kill in a write``: the next process to get the file's write lock is stopped or killed.
- ``pause before signals``, ``kill before signals``: the same between a commit and its first signal.
- ``lose signals``, ``disk errors``: some datagrams cannot be sent; some transactions fail, a few after their commit.
- ``compaction``: another program keeps the write lock, and shrinks the file.
- ``visitor``: a client of another namespace opens the file, lists its turnstiles and closes.
- ``sleep``: the machine is suspended, while its clocks go on.
- ``reboot``, ``power cut``: all processes die and the clock starts anew. A power cut also forgets the last tokens.
- ``forget``: somebody deletes the file, and perhaps the lock files and sockets.

Cells survive all of them: they stand for data in another database, which has not failed.
"""

import contextlib
from collections.abc import Callable, Iterator
from functools import partial
from random import Random
from typing import Any, ClassVar

from holdfast.core.renewal import renewer
from holdfast.engines.sqlite import cells
from holdfast.engines.sqlite.compaction import shrink
from holdfast.engines.sqlite.engine import CAPABILITIES, SqliteEngine
from holdfast.engines.sqlite.turnstile import TurnstileTransaction
from holdfast.errors import HoldfastError
from holdfast.lab.checkers import Verdict
from holdfast.model import Snapshot

from ..clocks import Clock
from ..constants import Choices
from ..environment import Environment
from ..faults import SIGNAL, Fault
from ..plan import Plan
from ..scheduler import Process, Task, Wake, suspended
from .base import Backend, Heal, nothing
from .sqlite_checks import EndedClaims
from .sqlite_link import Loop, SqliteLink, Thread
from .sqlite_machine import PATH, Machine

PREFIX = SqliteEngine(PATH).prefix

INSTEAD = dict.fromkeys(("lose", "double", "cut back", "mute"), "kill") | dict.fromkeys(
    ("cut there", "deaf", "late there", "late back", "suspend", "drift"), "pause"
)
"""What happens to a process in place of a fault of its network or of its own clock."""


class Sqlite(Backend):
    """The SQLite engine's own transactions, signals and checks for dead processes."""

    name = "sqlite"
    capabilities = CAPABILITIES
    one_connection = False
    faults = (
        *("pause in a write", "kill in a write", "pause before signals", "kill before signals"),
        *("lose signals", "disk errors", "compaction", "visitor", "sleep", "reboot", "power cut", "wall"),
    )
    wild_faults = ("forget",)
    steps = tuple(step for step in Backend.steps if step != SIGNAL)  # its signals have faults of their own
    constants: ClassVar[Choices] = {
        "engines.sqlite.claims.CHECKED_AHEAD": (1, 2),
        "engines.sqlite.claims.OLD_TOMBSTONES": (1,),
        "engines.sqlite.compaction.FREE_BYTES": (0,),
        "engines.sqlite.engine.RENEW_BATCH": (1, 2),
        "engines.sqlite.liveness.MAX_STALE_CHECKS": (0, 1),
        "engines.sqlite.signals.FULL": (2, 3),
        "engines.sqlite.signals.PER_DATAGRAM": (1, 2),
        "engines.sqlite.turnstile.PAGE": (1, 2),
        "engines.sqlite.watcher.CHECKS_PER_TICK": (1,),
        "engines.sqlite.watcher.TICK_S": (0.005, 0.05),
    }

    def __init__(self, environment: Environment) -> None:
        self._environment = environment
        self._machine = machine = Machine(environment)
        environment.host_clocks[:] = [machine.clock] * len(environment.host_clocks)
        self._checks = EndedClaims(machine, environment.plan, environment.struck)
        self._parked: list[Callable[[], None]] = []
        self._last_tokens = [0]
        # After its socket has overflowed, a client checks all its claims, but only so often.
        self.notice_s = environment.plan.tasks // renewer.CHECKED_CLAIMS * renewer.CHECK_PAUSE_S
        if environment.plan.has("power cut"):
            machine.after_commit.append(self._note_last_token)

    @classmethod
    def fitted(cls, plan: Plan) -> Plan:
        faults = [one._replace(kind=INSTEAD[one.kind], size=0.0) if one.kind in INSTEAD else one for one in plan.faults]
        if plan.has("forget", "power cut"):
            # Once the last token is lost, only the wall clock makes the next one higher.
            faults = [one for one in faults if not (one.kind == "wall" and one.size < 0)]
        return plan.but(faults=tuple(faults), tame=not plan.has("forget"))

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        engine, link = self._client(process, inbox, "", host)
        return self._checks.check_replies(engine), link

    def _client(self, process: Process, name: str, namespace: str, host: int) -> tuple[SqliteEngine, SqliteLink]:
        machine = self._machine
        inbox = name if name not in machine.processes else f"{name}-{len(machine.processes)}"
        engine = machine.engine(process, inbox, namespace)
        Task(machine.scheduler, process, self._outlive(inbox))
        loop = Loop(machine, process, self._anyone_dead, self._parked)
        return engine, SqliteLink(machine, engine.process(), loop, self._environment.host_steps[host])

    async def _outlive(self, inbox: str) -> None:
        """Wait for the end of a process, and then do what the kernel does."""
        machine = self._machine
        try:
            Wake(machine.scheduler.task)
            await suspended()
        finally:
            if isinstance(machine.writer, Thread) and machine.writer.process.dead:
                machine.unlock()
            self._checks.died(inbox)
            while self._parked:
                self._parked.pop()()

    def waits_for(self, host: int) -> bool:
        writer = self._machine.writer
        return isinstance(writer, Thread) and writer.process is self._environment.hosts[host].process

    def _anyone_dead(self) -> bool:
        machine = self._machine
        return any(process.dead and machine.held_by(inbox) for inbox, process in machine.lock_files.items())

    # -- what the checks see

    def queues(self) -> Iterator[Snapshot]:
        machine = self._machine
        if not machine.is_in_use:
            return
        tx = TurnstileTransaction(
            machine.db,
            prefix=PREFIX,
            inbox="",
            now=machine.uptime(),
            tokens_us=float,
            check_alive=machine.is_alive,
            clients=list,
        )
        machine.db.execute("BEGIN")
        try:
            found = [tx.look(turnstile) for turnstile in self._environment.turnstiles.values()]
        finally:
            machine.db.rollback()
        yield from found

    def cell(self, name: str) -> bytes | None:
        machine = self._machine
        return None if machine.opened_in is None else cells.read(machine.db, PREFIX + name, (), True).value

    def verdicts(self) -> list[Verdict]:
        return [self._checks.verdict]

    def close(self) -> None:
        self._machine.db.close()

    # -- faults

    def broken(self, number: int, fault: Fault) -> Heal | None:
        machine = self._machine
        match fault.kind:
            case "pause in a write" | "kill in a write":
                return self._lie_in_wait("on_begin", fault)
            case "pause before signals" | "kill before signals":
                return self._lie_in_wait("on_send", fault)
            case "lose signals":
                machine.send_errors = machine.random.choice((0.3, 1.0))
                return partial(setattr, machine, "send_errors", 0.0)
            case "disk errors":
                machine.disk_errors = machine.random.choice((0.3, 0.6, 1.0))
                return partial(setattr, machine, "disk_errors", 0.0)
            case "compaction" if machine.writer is None:
                machine.writer = fault
                shrink(machine.db)
                return machine.unlock
            case "visitor":
                process = Process()
                client = self._client(process, "visitor", "elsewhere", self._environment.plan.hosts)
                Task(machine.scheduler, process, self._visit(*client))
                return nothing
            case "sleep":
                return _together([self._pause(inbox) for inbox in machine.processes])
            case "reboot" | "power cut":
                return self._reboot(forgets=fault.kind == "power cut")
            case "forget" if machine.is_in_use and machine.writer is None:
                self._delete_file()
                return nothing
            case "wall":
                machine.clock.step_wall(fault.size)
                return nothing
            case _:
                return None

    def _lie_in_wait(self, moment: str, fault: Fault) -> Heal | None:
        """Stop the process that next reaches ``moment``, and kill it there if the fault says so."""
        machine, heals = self._machine, list[Heal]()
        if getattr(machine, moment) is not None:
            return None

        def strike(inbox: str) -> None:
            setattr(machine, moment, None)
            heals.append(self._pause(inbox))
            if fault.kind.startswith("kill"):
                machine.scheduler.at(machine.scheduler.now, None, kill, inbox)

        def kill(inbox: str) -> None:
            if heals:
                heals.append(self._kill(inbox))

        def heal() -> None:
            if getattr(machine, moment) is strike:
                setattr(machine, moment, None)
            while heals:
                heals.pop()()

        setattr(machine, moment, strike)
        return heal

    def _host_of(self, process: Process) -> Any:
        return next((host for host in self._environment.hosts if host.process is process), None)

    def _pause(self, inbox: str) -> Heal:
        machine = self._machine
        process = machine.processes[inbox]
        if process.dead or process.backlog is not None:
            return nothing
        host = self._host_of(process)
        if host is not None:
            host.note("paused")
        machine.scheduler.pause(process)

        def resume() -> None:
            machine.scheduler.resume(process, machine.random)
            if host is not None and not process.dead:
                host.note("resumed")

        return resume

    def _kill(self, inbox: str) -> Heal:
        process = self._machine.processes[inbox]
        if process.dead:
            return nothing
        host = self._host_of(process)
        if host is None:
            self._machine.scheduler.kill(process)
            return nothing
        host.kill()
        start: Heal = host.start
        return start

    async def _visit(self, engine: SqliteEngine, link: SqliteLink) -> None:
        with contextlib.suppress(HoldfastError):
            await link.call(engine.page(self._machine.random.choice(("", "lock:"))), 1.0)
            await link.close()

    def _note_last_token(self) -> None:
        self._last_tokens += self._machine.db.execute("SELECT last_token FROM meta").fetchone()

    def _reboot(self, *, forgets: bool) -> Heal:
        machine = self._machine
        heal = _together([self._kill(inbox) for inbox in machine.processes])
        if forgets and machine.opened_in is not None:
            # The first client after a boot ends all leases, so the last token is all that can show the loss.
            del self._last_tokens[machine.random.randrange(len(self._last_tokens)) + 1 :]
            machine.db.execute("UPDATE meta SET last_token = ?", self._last_tokens[-1:])
        if machine.random.random() < 0.5:
            machine.lock_files.clear()  # they were never synced
        machine.boots += 1
        machine.booted_at = machine.clock.now()
        return heal

    def _delete_file(self) -> None:
        machine = self._machine
        machine.inode += 1
        for table in ("claim", "turnstile", "tombstone", "watch", "size"):
            machine.db.execute(f"DELETE FROM {table}")
        machine.db.execute("UPDATE meta SET last_token = 0")
        if machine.random.random() < 0.5:
            machine.lock_files.clear()
            machine.sockets.clear()


def _together(heals: list[Heal]) -> Heal:
    return lambda: [heal() for heal in heals]
