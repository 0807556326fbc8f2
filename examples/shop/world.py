"""What surrounds the shop in run.py: its processes, and the payment provider and the carrier that they call."""

import asyncio
import inspect
import multiprocessing
import os
import random
import runpy
import signal
import sys
import time
from dataclasses import dataclass, field
from pathlib import Path

from aiohttp import web

from holdfast.lab.servers import free_port

PATIENCE_S = 120
# Forking from a process that has the libraries loaded saves each start a second of processor time.
FORKS = multiprocessing.get_context("forkserver")
FORKS.set_forkserver_preload(["aiohttp.web", "psycopg_pool", "holdfast.aio", "holdfast.lab.servers.postgres"])


async def until(what: str, condition):
    """Wait until ``condition()``, which may be async, returns something true, and return that."""
    give_up_at = time.monotonic() + PATIENCE_S
    while time.monotonic() < give_up_at:
        found = condition()
        if found := await found if inspect.isawaitable(found) else found:
            return found
        await asyncio.sleep(0.05)
    raise TimeoutError(f"waited {PATIENCE_S} s until {what}")


def _run(argv: list[str], environment: dict[str, str], log: Path) -> None:
    os.dup2(os.open(log, os.O_WRONLY | os.O_APPEND), 2)
    os.environ.update(environment)
    sys.argv = argv
    runpy.run_path(argv[0], run_name="__main__")


class Process:
    """One process of the shop."""

    def __init__(self, name: str, role: str, program: Path, environment: dict[str, str]) -> None:
        self.name, self.role, self.port = name, role, free_port()
        self.log = program.with_name(f"{name}.log")
        self.log.touch()
        argv = [str(program), role, *([] if role == "worker" else [str(self.port)])]
        self.os = FORKS.Process(target=_run, args=(argv, environment, self.log), daemon=True)
        self.os.start()

    def signal(self, number: int) -> None:
        if self.os.is_alive():
            os.kill(self.os.pid, number)


class Fleet:
    """The shop's processes. Those in `serving` are ready and not paused, as a load balancer would know them."""

    def __init__(self, program: Path, environment: dict[str, str], partners_url: str) -> None:
        self.program, self.environment, self.partners_url = program, environment, partners_url
        self.all: dict[str, Process] = {}
        self.serving: list[Process] = []

    async def start(self, role: str) -> None:
        name = f"{role}-{len(self.all) + 1}"
        url = f"{self.partners_url}/{name}"  # so that the partners know who calls
        environment = {**self.environment, "PAYMENTS_URL": url, "CARRIER_URL": url}
        process = self.all[name] = Process(name, role, self.program, environment)
        await until(f"{name} is ready", lambda: "shop: ready" in process.log.read_text() or not process.os.is_alive())
        self.serving.append(process)
        self.check()

    def check(self) -> None:
        for process in self.serving:
            if not process.os.is_alive():
                raise RuntimeError(f"{process.name} has crashed:\n{process.log.read_text()[-3000:]}")

    def web_url(self) -> str:
        """Return the address of any web process."""
        port = random.choice([process.port for process in self.serving if process.role == "web"])
        return f"http://127.0.0.1:{port}"

    def pause(self, process: Process) -> None:
        self.serving.remove(process)
        process.signal(signal.SIGSTOP)

    def resume(self, process: Process) -> None:
        process.signal(signal.SIGCONT)
        self.serving.append(process)

    async def end(self, process: Process, number: int) -> None:
        self.serving.remove(process)
        process.signal(number)
        await until(f"{process.name} has ended", lambda: not process.os.is_alive())
        if number == signal.SIGTERM and process.os.exitcode:
            raise RuntimeError(f"{process.name} has not stopped cleanly:\n{process.log.read_text()[-3000:]}")

    def close(self) -> None:
        for process in self.all.values():
            process.signal(signal.SIGKILL)
            process.os.join()


@dataclass
class Trap:
    """A request that a partner holds back. Its caller is at a known line of the shop until `release` is set."""

    caller: str = ""
    release: asyncio.Event = field(default_factory=asyncio.Event)


class Partners:
    """A carrier, and a payment provider that knows no idempotency keys: it books each request that it gets."""

    def __init__(self) -> None:
        self.charges: list[dict] = []
        self.charge_s = 0.0
        self.traps: dict[tuple[str, str], Trap] = {}
        self.app = web.Application()
        self.app.router.add_post("/{caller}/charges", self.charge)
        self.app.router.add_get("/{caller}/charges", self.list_charges)
        self.app.router.add_put("/{caller}/charges/{id}/refund", self.refund)
        self.app.router.add_post("/{caller}/quotes", self.quote)

    async def _pass(self, point: str, order: str, request: web.Request) -> None:
        if trap := self.traps.pop((point, order), None):
            trap.caller = request.match_info["caller"]
            await trap.release.wait()

    async def charge(self, request: web.Request) -> web.Response:
        charge = await request.json()
        await asyncio.sleep(self.charge_s)
        await self._pass("before the charge", charge["order"], request)
        charge |= {"id": len(self.charges), "refunded": False}
        self.charges.append(charge)
        await self._pass("after the charge", charge["order"], request)
        return web.json_response(charge["id"])

    async def list_charges(self, request: web.Request) -> web.Response:
        return web.json_response([charge for charge in self.charges if not charge["refunded"]])

    async def refund(self, request: web.Request) -> web.Response:
        self.charges[int(request.match_info["id"])]["refunded"] = True
        return web.json_response(None)

    async def quote(self, request: web.Request) -> web.Response:
        for order in (await request.json())["orders"]:
            await self._pass("at the carrier", order, request)
        return web.json_response("tomorrow")
