"""Run the programs of the folder ``hosted`` in real hosts, send them requests, and read their notes."""

import bisect
import contextlib
import itertools
import json
import os
import signal
import socket
import subprocess
import sys
import sysconfig
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import quote

import celery

from holdfast.lab.servers import eventually, free_port
from holdfast.lab.servers.redis import RedisServer

from .settings import Settings
from .waiting import PATIENCE_S

HOSTED = Path(__file__).parent / "hosted"
OPEN_ORDERS = 30
"""Requests go round this many orders, so a lock that a fault leaves busy is asked for again."""

type Note = dict[str, Any]


class Host:
    """A program that runs the service. ``orders`` and ``pages`` say when each request was due, by its number."""

    title: str

    def __init__(self, folder: Path, url: str, settings: Settings) -> None:
        self.orders: dict[int, float] = {}
        self.pages: dict[int, float] = {}
        self._folder = folder
        self._url = url
        self._settings = settings
        self._numbers = itertools.count()
        self._notes: list[Note] = []
        self._read_bytes = 0
        self._only_order = ""
        self._cleanup = contextlib.ExitStack()

    @contextlib.contextmanager
    def running(self) -> Iterator[Host]:
        """Start the host without waiting for it, and end it after the block."""
        self._folder.mkdir()
        (self._folder / "notes").touch()
        with self._cleanup:
            self._start()
            yield self

    def _start(self) -> None:
        raise NotImplementedError

    def _deliver(self, request: dict[str, Any]) -> None:
        raise NotImplementedError

    def _environment(self) -> dict[str, str]:
        variables = {name: value for name, value in os.environ.items() if not name.startswith("HOLDFAST_")}
        variables.update(self._settings.variables, HOLDFAST_URL=self._url)
        if "HOLDFAST_LIVENESS_DIR" in variables:
            variables["HOLDFAST_LIVENESS_DIR"] = str(self._folder.parent / "liveness")
        # gunicorn puts a socket into HOME, and a folder with a socket cannot be copied after a failure.
        variables["HOME"] = self._cleanup.enter_context(tempfile.TemporaryDirectory())
        variables["PYTHONPATH"] = os.pathsep.join(filter(None, [str(HOSTED), os.environ.get("PYTHONPATH")]))
        return variables

    def _spawn(self, program: str, *arguments: str) -> subprocess.Popen[bytes]:
        with (self._folder / "log").open("ab") as log:
            process = subprocess.Popen(
                [Path(sysconfig.get_path("scripts"), program), *arguments],
                cwd=self._folder,
                env=self._environment(),
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._cleanup.callback(self._end, process)
        return process

    def _end(self, process: subprocess.Popen[bytes]) -> None:
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()

    def _send(self, **request: Any) -> int:
        number = next(self._numbers)
        self._deliver({"number": number, **request})
        return number

    def tick(self, count: int, due: float) -> None:
        """Ask for a page and an order. All hosts ask for the same order at once, so they contend for its lock."""
        order = self._only_order or f"order-{count % OPEN_ORDERS}"
        self.pages[self._send()] = due
        self.orders[self._send(order=order, timeout_s=self._settings.timeout_s)] = due

    def notes(self, event: str) -> list[Note]:
        with (self._folder / "notes").open("rb") as file:
            file.seek(self._read_bytes)
            whole_lines = [line for line in file.read().splitlines(keepends=True) if line.endswith(b"\n")]
        self._read_bytes += sum(map(len, whole_lines))
        self._notes += map(json.loads, whole_lines)
        return [note for note in self._notes if note["event"] == event]

    def answered_at(self) -> dict[int, float]:
        return {note["number"]: note["at"] for note in self.notes("served")}

    def serves_after(self, moment: float) -> bool:
        """Return whether an order that was due after ``moment`` has been served, however late."""
        return any(self.orders.get(number, moment) > moment for number in self.answered_at())

    def occupy_a_worker(self, ttl_s: float) -> int:
        """Make a worker stay inside a lock, and return its process id."""
        number = self._send(order=self._folder.name, work_s=PATIENCE_S, ttl_s=ttl_s)

        def holders() -> list[int]:
            return [note["pid"] for note in self.notes("holding") if note["number"] == number]

        eventually(holders, PATIENCE_S, f"no worker of {self.title} takes the lock")
        return holders()[0]

    def kill_worker(self, pid: int) -> None:
        """Kill the occupied worker. All further orders need its lock, or the death would hardly show."""
        os.kill(pid, signal.SIGKILL)
        self._only_order = self._folder.name


class WebServer(Host):
    """An application server. In its ``command``, PORT stands for a free port."""

    command: tuple[str, ...]

    def _start(self) -> None:
        self._port = free_port()
        self._spawn(*(word.replace("PORT", str(self._port)) for word in self.command))

    def _deliver(self, request: dict[str, Any]) -> None:
        # The notes say what was served, so nobody waits for the response. A request that fails here has no note.
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self._port), 1) as connection:
            connection.sendall(f"GET /?{quote(json.dumps(request))} HTTP/1.0\r\n\r\n".encode())


class Gunicorn(WebServer):
    title = "gunicorn, 1 thread"
    command = ("gunicorn", "--bind=127.0.0.1:PORT", "--workers=3", "--preload", "orders:wsgi")


class ThreadedGunicorn(WebServer):
    title = "gunicorn, 4 threads"
    command = (*Gunicorn.command, "--threads=4")


class Uvicorn(WebServer):
    title = "uvicorn"
    command = ("uvicorn", "--host=127.0.0.1", "--port=PORT", "--workers=3", "--lifespan=off", "orders:asgi")


class Uwsgi(WebServer):
    title = "uWSGI"
    command = (
        "uwsgi", "--http-socket=127.0.0.1:PORT", "--master", "--processes=3", "--threads=2", "--need-app",
        f"--virtualenv={sys.prefix}", "--listen=1024", "--module=orders:wsgi",
    )  # fmt: skip


class Celery(Host):
    """Celery's prefork pool. Its broker is a Redis of its own, which no fault touches."""

    title = "Celery"

    def _start(self) -> None:
        broker = self._cleanup.enter_context(RedisServer(self._folder))
        self._app = self._cleanup.enter_context(celery.Celery(broker=broker.url, set_as_current=False))
        self._spawn("celery", "--app=tasks", f"--broker={broker.url}", "worker", "--concurrency=3", "--without-mingle")

    def _deliver(self, request: dict[str, Any]) -> None:
        self._app.send_task("serve", kwargs=request)


class Lead(Host):
    """`holdfast lead` and its standby. An order counts as answered as soon as the program runs."""

    title = "`holdfast lead`"

    def _start(self) -> None:
        command = ["holdfast", "lead", "scheduler", *self._settings.lead_options, "--", sys.executable]
        self._leads = [self._spawn(*command, str(HOSTED / "scheduler.py"), str(number)) for number in range(2)]

    def tick(self, count: int, due: float) -> None:
        self.orders[next(self._numbers)] = due

    def answered_at(self) -> dict[int, float]:
        running_at = sorted(note["at"] for note in self.notes("running"))
        following = {number: bisect.bisect(running_at, due) for number, due in self.orders.copy().items()}
        return {number: running_at[index] for number, index in following.items() if index < len(running_at)}

    def occupy_a_worker(self, ttl_s: float) -> int:
        return self._leads[self.notes("running")[-1]["lead"]].pid


HOSTS: dict[str, type[Host]] = {
    "gunicorn": Gunicorn,
    "gthread": ThreadedGunicorn,
    "uvicorn": Uvicorn,
    "uwsgi": Uwsgi,
    "celery": Celery,
    "lead": Lead,
}
