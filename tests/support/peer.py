"""Another process that uses locks. A test sends it commands, and may kill, pause and resume it.

``python peer.py API URL OPTIONS`` reads one JSON list per line, [operation, argument…], and answers each with one JSON
line. OPTIONS are those of `connect`, as JSON.
"""

import contextlib
import ctypes
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

if __name__ == "__main__":
    sys.path[0] = str(Path(__file__).parents[2])

from holdfast import errors
from holdfast.contract import Request
from holdfast.engines import resolve
from holdfast.model import Claim, Turnstile
from tests.support.blocking import connect


class Peer:
    """The test's end of it."""

    def __init__(self, api: str, url: str, *, launcher: Sequence[str] = (), **options: Any) -> None:
        self.url = url
        command = [*launcher, sys.executable, __file__, api, url, json.dumps(options)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, bufsize=1)

    def do(self, *order: Any) -> Any:
        """What it answers; raises what it raised."""
        self.order(*order)
        return self.answer()

    def write(self, name: str, ttl_s: float | None, cell: str, text: str) -> int:
        """Take the lock and write under it; gives the token. Again where a busy machine lost so short a lease."""
        for _ in range(20):
            token: int = self.do("acquire", name, ttl_s)
            with contextlib.suppress(errors.LeaseLost, errors.StaleToken):
                self.do("open", cell)
                self.do("put", text)
                return token
        raise AssertionError("each lease was lost before anything was written under it")

    def order(self, *order: Any) -> None:
        assert self.process.stdin
        self.process.stdin.write(json.dumps(order) + "\n")

    def answer(self) -> Any:
        assert self.process.stdout
        error, value = json.loads(self.process.stdout.readline())
        if error:
            name, *bases = error
            # A private class, as that for a lost write, stands for all its public bases.
            kind = getattr(errors, name, None) or type(name, tuple(getattr(errors, base) for base in bases), {})
            raise kind(value)
        return value

    def signal(self, number: signal.Signals) -> None:
        self.process.send_signal(number)

    def close(self) -> None:
        self.process.kill()
        self.process.communicate()


class Orders:
    """The other end: one lease, one open cell."""

    def __init__(self, api: str, url: str, options: str) -> None:
        self.url = url
        self.client = connect(api, url, **json.loads(options))
        self.lease: Any = None
        self.opened: Any = None
        self.partitions: Any = None
        self.permits: list[Any] = []

    def pid(self) -> int:
        return os.getpid()

    def home(self) -> str:
        """Where the holdfast is that this process runs."""
        return errors.__file__

    def evaluate(self, expression: str) -> Any:
        """Return the value of an expression, in which ``hf`` is the client and ``peer`` this object."""
        return eval(expression, {"hf": self.client, "peer": self})

    def acquire(self, name: str, ttl_s: float | None = None) -> int:
        options = {} if ttl_s is None else {"ttl_s": ttl_s}
        self.lease = self.client.lock(name, **options).acquire()
        return self.lease.token

    def take_permit(self, name: str, permits: int, ttl_s: float, timeout_s: float | None = None) -> int:
        """Take one of so many permits, beside those that it has."""
        self.permits.append(self.client.semaphore(name, permits, ttl_s=ttl_s).acquire(timeout_s=timeout_s))
        return self.permits[-1].token

    def return_permit(self) -> None:
        """Release the permit that it took first."""
        self.permits.pop(0).release()

    def campaign(self, name: str, payload: str, ttl_s: float | None = None) -> int:
        self.lease = self.client.election(name, ttl_s).campaign(payload.encode())
        return self.lease.token

    def hand_over(self, name: str, to: str | None = None, timeout_s: float | None = None) -> str:
        return self.client.election(name).hand_over(to, timeout_s=timeout_s).owner

    def call_within_limit(self, name: str, calls: int, per_s: float) -> None:
        self.client.rate_limit(name, calls, per_s).wait()

    def join(self, name: str, payload: str, ttl_s: float | None = None) -> int:
        self.lease = self.client.group(name).join(payload.encode(), ttl_s)
        return self.lease.token

    def members(self, name: str) -> list[str]:
        return sorted(member.payload.decode() for member in self.client.group(name).members())

    def share(self, name: str, count: int, ttl_s: float | None = None) -> None:
        self.partitions = self.client.partitions(name, count, ttl_s).join()

    def owned(self) -> list[int]:
        with ThreadPoolExecutor(1) as thread:  # an iteration keeps the partitions until its thread ends
            return thread.submit(sorted, self.partitions.owned).result()

    def decline(self, partition: int) -> None:
        self.partitions.owned[partition].decline()

    def change_weight(self, weight: int) -> None:
        self.partitions.change_weight(weight)

    def report_loads(self, loads: list[float]) -> None:
        owned = self.partitions.owned
        for partition, load in enumerate(loads):
            if partition in owned:
                owned[partition].report_load(load)

    def leave(self) -> None:
        self.partitions.leave()

    def open(self, name: str) -> str:
        self.opened = self.client.cell(name).open(self.lease)
        return (self.opened.value or b"").decode()

    def put(self, text: str) -> None:
        self.opened.put(text.encode())

    def state(self) -> str:
        return self.lease.state

    def wait_lost(self, timeout_s: float) -> bool:
        return self.lease.wait_lost(timeout_s)

    def ensure_held(self) -> None:
        self.lease.ensure_held()

    def release(self) -> None:
        self.lease.release()

    def keep_the_gil(self, seconds: float) -> None:
        """As a C extension does that works for so long and lets no other thread run."""
        ctypes.PyDLL(None).usleep(int(seconds * 1e6))

    def block_the_loop(self, seconds: float) -> None:
        """As an async function does that calls what blocks."""

        async def block() -> None:
            time.sleep(seconds)  # noqa: ASYNC251

        self.client._loop.run(block())

    def close_client(self) -> None:
        self.client.close()

    def signal_inside(self, number: int) -> None:
        """Be hit by a signal in the middle of a transaction on SQLite, which has written."""

        def body(state: Any) -> None:
            state.enter(Turnstile("lock", "half", 1), Claim("half", 1, 60.0), False)
            os.kill(os.getpid(), number)

        link = resolve(self.url, "", None).blocking_link()
        link.call(Request("half", body, lambda reply: None), 5.0)
        link.close()

    def limit_files(self, size: int) -> None:
        """Write nothing beyond this size, as on a full disk; -1 is as large as may be."""
        import resource  # not on Windows

        most = resource.getrlimit(resource.RLIMIT_FSIZE)[1]
        resource.setrlimit(resource.RLIMIT_FSIZE, (most if size < 0 else size, most))


def main() -> None:
    orders = Orders(*sys.argv[1:])
    for line in sys.stdin:
        operation, *args = json.loads(line)
        try:
            answer: Any = [None, getattr(orders, operation)(*args)]
        except errors.HoldfastError as error:
            answer = [[kind.__name__ for kind in (type(error), *type(error).__bases__)], str(error)]
        print(json.dumps(answer), flush=True)


if __name__ == "__main__":
    main()
