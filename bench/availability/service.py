"""A service as its supervisor and its load balancer see it: workers that start and end, and get requests in turn."""

import contextlib
import itertools
import multiprocessing
import os
import signal
import threading
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from multiprocessing.connection import Connection

from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually

from ..common import serving
from . import stock
from .contenders import Contender
from .engines import Server
from .tally import Step
from .worker import Kind, Notice, Reply, serve

WORKERS = 3
PATIENCE_S = 30.0

# With these imports done, a new worker costs the other trials little processor time.
_PRELOADED = [
    __name__,
    "holdfast.sync.client",
    *(f"holdfast.engines.{name}.engine" for name in ("redis", "postgres", "zookeeper")),
]


class Worker:
    """A running worker process. The times of its replies go into ``answered_at``, by the number of the request."""

    def __init__(self, program: Callable[[Connection], None], answered_at: dict[int, float]) -> None:
        self.notices = set[Notice]()
        self.steps: list[Step] = []
        self._answered_at = answered_at
        self._sending = threading.Lock()
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(_PRELOADED)
        self._pipe, theirs = context.Pipe()
        self._process = context.Process(target=program, args=[theirs], daemon=True)
        with theirs:
            self._process.start()
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    def _read(self) -> None:
        with contextlib.suppress(EOFError, OSError):
            while True:  # until the process ends
                message = self._pipe.recv()
                if isinstance(message, Reply):
                    self._answered_at[message.number] = message.at
                elif isinstance(message, Step):
                    self.steps.append(message)
                else:
                    self.notices.add(message)

    def send(self, request: tuple[int, Kind] | None) -> None:
        with self._sending, contextlib.suppress(OSError):  # a request to a killed worker is lost
            self._pipe.send(request)

    def wait_for(self, notice: Notice) -> None:
        eventually(lambda: notice in self.notices, PATIENCE_S, f"a worker has not reported {notice.name}")

    @contextlib.contextmanager
    def paused(self) -> Iterator[None]:
        assert self._process.pid is not None
        os.kill(self._process.pid, signal.SIGSTOP)
        try:
            yield
        finally:
            os.kill(self._process.pid, signal.SIGCONT)

    def end(self, *, gracefully: bool = False) -> None:
        self.notices.clear()  # so it gets no further requests
        if gracefully:
            self.send(None)
            self._reader.join(PATIENCE_S)
        self._process.kill()
        self._reader.join()
        with self._sending:
            self._pipe.close()


class Service:
    """The workers of one contender, and their server."""

    def __init__(self, contender: Contender, server: Server, *, elects: bool) -> None:
        self.contender = contender
        self.server = server
        self.proxy = TcpProxy(server.port) if contender.guard else None
        """In a trial of safety, the first worker reaches the server through this proxy."""
        self.workers: list[Worker] = []
        self.answered_at: dict[int, float] = {}
        self._program = partial(serve, contender=contender, folder=server.folder, elects=elects)
        self._numbers = itertools.count()
        self._turns = Counter[Kind]()

    def add_worker(self) -> Worker:
        url = self.server.url
        if self.proxy and not self.workers:
            url = url.replace(f":{self.server.port}", f":{self.proxy.port}")
        worker = Worker(partial(self._program, url=url), self.answered_at)
        self.workers.append(worker)
        worker.wait_for(Notice.READY)
        return worker

    def replace(self, worker: Worker, *, gracefully: bool = False) -> Worker:
        """End a worker, by default with SIGKILL. Return its successor once that is ready."""
        self.workers.remove(worker)
        worker.end(gracefully=gracefully)
        return self.add_worker()

    def workers_with(self, notice: Notice) -> list[Worker]:
        return [worker for worker in self.workers.copy() if notice in worker.notices]

    def request(self, kind: Kind, workers: list[Worker] | None = None) -> int:
        """Send a request to the next of ``workers``, by default of all that are ready. Return the request's number."""
        number = next(self._numbers)
        if workers is None:
            workers = self.workers_with(Notice.READY)
        if workers:
            self._turns[kind] += 1
            workers[self._turns[kind] % len(workers)].send((number, kind))
        return number


@contextlib.contextmanager
def running(contender: Contender, *, elects: bool = False) -> Iterator[Service]:
    """Start a server and its workers. Yield the service once each worker has had the lock."""
    with serving(contender.engine.server) as server:
        if contender.guard:
            with stock.for_bench(contender.guard, server) as row:
                row.create()
        service = Service(contender, server, elects=elects)
        try:
            numbers = {service.request(Kind.LOCKING, [service.add_worker()]) for _ in range(WORKERS)}
            eventually(lambda: numbers <= service.answered_at.keys(), PATIENCE_S, f"{contender.title} does not serve")
            if elects:
                eventually(lambda: service.workers_with(Notice.ELECTED), PATIENCE_S, f"{contender.title} has no leader")
            yield service
        finally:
            for worker in service.workers:
                worker.end()
            if service.proxy:
                service.proxy.close()
