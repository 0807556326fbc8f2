"""Run the application in the folder ``hosted`` under a real host, send it jobs, and read its notes."""

import contextlib
import http.client
import itertools
import json
import os
import shlex
import signal
import subprocess
import sys
import sysconfig
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest

from holdfast.lab.servers import eventually, free_port
from tests.support import ROOT

HOSTED = ROOT / "tests" / "hosts" / "hosted"

type Note = dict[str, Any]


class Host:
    """A program that runs jobs. In ``command``, PORT stands for a free port, and BROKER for the URL of a Redis."""

    replaces_workers = True
    """Whether a worker that was killed is replaced by one that takes jobs."""

    def __init__(self, command: str, *, needs: str = "") -> None:
        self._command, self._needs = command, needs.split()

    @contextlib.contextmanager
    def running(self, folder: Path, url: str, broker: str) -> Iterator[None]:
        """Start the host in ``folder``, with the engine at ``url``, and wait until it has done a job."""
        self.folder, self.broker, self.port, self._numbers = folder, broker, free_port(), itertools.count()
        for module in self._needs:
            pytest.importorskip(module)
        program, *arguments = shlex.split(self._command.replace("PORT", str(self.port)).replace("BROKER", broker))
        path = os.pathsep.join(filter(None, [str(HOSTED), os.environ.get("PYTHONPATH")]))
        # Newer gunicorns put a socket into HOME.
        environment = {**os.environ, "HOLDFAST_URL": url, "BROKER": broker, "HOME": str(folder), "PYTHONPATH": path}
        (folder / "notes").touch()
        with (folder / "log").open("wb") as log:
            self.master = subprocess.Popen(
                [*_command_of(program), *arguments],
                cwd=folder, env=environment, stdin=subprocess.DEVNULL, stdout=log, stderr=log, start_new_session=True,
            )  # fmt: skip
        try:
            self.finish(self.send("first"))
            yield
        finally:
            for stall in folder.glob("stall-*"):
                stall.unlink()
            with contextlib.suppress(ProcessLookupError, PermissionError):
                os.killpg(self.master.pid, signal.SIGKILL)
            self.master.wait()
            print((folder / "notes").read_text(), self.log())  # pytest shows this if the test fails

    def send(self, lock: str, ttl_s: float = 600.0, *, stalled: bool = False, **options: Any) -> str:
        """Send a job that takes ``lock``, and return its name. A stalled job stays inside the lock until `resume`."""
        name = f"{lock}-{next(self._numbers)}"
        if stalled:
            (self.folder / f"stall-{name}").touch()
        self._deliver({"name": name, "lock": lock, "ttl_s": ttl_s}, **options)
        return name

    def _deliver(self, job: dict[str, Any]) -> None:
        draft = self.folder / f"{job['name']}.draft"
        draft.write_text(json.dumps(job))
        draft.rename(draft.with_suffix(".job"))

    def resume(self, name: str) -> None:
        (self.folder / f"stall-{name}").unlink()

    def notes(self, *events: str) -> list[Note]:
        whole_lines = (self.folder / "notes").read_text().split("\n")[:-1]
        return [note for note in map(json.loads, whole_lines) if note["event"] in events]

    def wait_for(self, event: str, name: str) -> Note:
        """Return the note of this event of a job, once it is there."""

        def found() -> list[Note]:
            assert self.master.poll() is None, "the host has ended"
            return [note for note in self.notes(event) if note["job"] == name]

        eventually(found, what=f"the job {name} never noted {event}")
        return found()[0]

    def finish(self, *names: str) -> None:
        """Wait until these jobs have ended without an error."""
        assert [self.wait_for("end", name)["error"] for name in names] == [None] * len(names)

    def log(self) -> str:
        return (self.folder / "log").read_text(errors="replace")

    def stop(self) -> None:
        """Stop the host in its orderly way."""
        self._ask_to_stop()
        self.master.wait(60)

    def _ask_to_stop(self) -> None:
        self.master.terminate()


class Script(Host):
    """A program that takes its jobs from files, and ends by itself."""

    replaces_workers = False

    def _ask_to_stop(self) -> None:
        (self.folder / "stop").touch()


class Server(Host):
    """An application server. Its jobs are requests for ``paths``, in turn."""

    def __init__(self, command: str, *, needs: str = "", paths: tuple[str, ...] = ("/",)) -> None:
        super().__init__(command, needs=needs)
        self._paths = itertools.cycle(paths)

    def request(self, path: str, job: dict[str, Any]) -> http.client.HTTPConnection:
        """Send a request as soon as the server listens, and return the connection without reading the response."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=120)

        def connects() -> bool:
            assert self.master.poll() is None, "the host has ended"
            with contextlib.suppress(ConnectionRefusedError):
                connection.connect()
            return connection.sock is not None

        eventually(connects)
        connection.request("GET", f"{path}?{urlencode(job)}")
        return connection

    def _deliver(self, job: dict[str, Any]) -> None:
        connection = self.request(next(self._paths), job)

        def read() -> None:
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                connection.getresponse().read()

        threading.Thread(target=read, daemon=True).start()


class Celery(Host):
    def _deliver(self, job: dict[str, Any], task: str = "run", **options: Any) -> None:
        import celery

        with celery.Celery(broker=self.broker, set_as_current=False) as app, app.connection_for_write() as connection:
            app.send_task(task, kwargs=job, task_id=job["name"], connection=connection, **options)


class Dramatiq(Host):
    replaces_workers = False

    def _deliver(self, job: dict[str, Any], **options: Any) -> None:
        import redis
        from dramatiq import Message
        from dramatiq.brokers.redis import RedisBroker

        with redis.Redis.from_url(self.broker) as client:
            RedisBroker(client=client, middleware=[]).enqueue(Message("default", "run", (), job, options))


class Rq(Host):
    def _deliver(self, job: dict[str, Any], **options: Any) -> None:
        import redis
        import rq

        with redis.Redis.from_url(self.broker) as client:
            rq.Queue(connection=client).enqueue("job.run", kwargs=job, **options)


def _command_of(program: str) -> list[str]:
    if program != "uwsgi":
        return [sys.executable, "-W", "ignore", "-m", program]
    path = Path(sysconfig.get_path("scripts"), "uwsgi")
    if not path.exists():
        pytest.skip("uWSGI is not installed; it needs a C compiler and Python.h (pip install uwsgi)")
    return [str(path), "--virtualenv", sys.prefix]


def is_running(pid: int) -> bool:
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    return True
