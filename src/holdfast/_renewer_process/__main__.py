"""The entry point of a helper process that renews leases when its parent process does not renew them in time.

The parent starts it as ``python -m holdfast._renewer_process``. File descriptor 3 is shared memory with a table of the
parent's leases. Standard input is a socket. The parent first sends one line of settings on it, and then a byte whenever
the table changes. The socket closes when the parent ends.
"""

import json
import os
import signal
import sys
import threading
from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

from .._util import clock
from .._util.secret_url import FileUrl
from ..contract import BlockingLink, Engine
from ..core.claim_state import REFUTED, confirms, trusted_s
from ..core.renewal.queue import LEAST_CALL_S, RenewalCall, RenewalQueue
from ..engines import engine_for
from .shared_table import TABLE_FD, SharedTable, TableLease

RENEW_SHARE = 1 / 2
"""The share of a TTL after which the helper renews a lease. The program renews earlier, unless it is late."""

MANY_FDS = 1 << 16

LEAST_PAUSE_S = 0.002
MOST_PAUSE_S = 5.0
MOST_CALL_S = 5.0
ENDS_IN_S = 0.5
"""How long the helper outlives the program, so that renewals in progress can finish."""


class SharedLease(NamedTuple):
    """A lease and its row in the shared table."""

    row: int
    lease: TableLease

    @property
    def due(self) -> float:
        """When the helper renews this lease, unless the program has done so by then."""
        return self.lease.deadline - trusted_s(self.lease.claim.ttl_s) * (1 - RENEW_SHARE)


def in_thread(work: Callable[[], None]) -> None:
    """Call ``work`` in a new thread, or in this one if no thread can start."""
    try:
        threading.Thread(target=work, name="holdfast-renewal", daemon=True).start()
    except RuntimeError:
        work()


class RenewalLoop:
    """The helper's main loop. ``program`` is the parent's process id, and ``start`` runs a call in the background."""

    def __init__(
        self,
        table: SharedTable,
        engine: Engine,
        hang_s: float,
        program: int,
        start: Callable[[Callable[[], None]], None] = in_thread,
    ) -> None:
        self.table = table
        self.engine = engine
        self.hang_s = hang_s
        self.program = program
        self.ended = False
        self.changed = threading.Event()
        self._start = start
        self._renewals: RenewalQueue[SharedLease] = RenewalQueue(MOST_CALL_S)
        self._under_way: set[int] = set()

    def run(self, link: BlockingLink) -> None:
        """Renew the leases that are due, until the program exits."""
        while not self.ended and os.getppid() == self.program:
            self.changed.clear()  # before the table is read, so that a change during `check` ends the wait
            self.changed.wait(self.check(link))

    def check(self, link: BlockingLink) -> float:
        """Start the renewals that are due, and return the seconds until the next check."""
        header = self.table.read_header()
        if header is None:
            return LEAST_PAUSE_S
        now = clock.now()
        listed = [SharedLease(row, lease) for row in range(header.rows) if (lease := self.table.read(row))]
        live = [shared for shared in listed if now < shared.lease.deadline and now < shared.lease.hold_until]
        if now < header.beat + self.hang_s:  # a program that hangs must lose its locks
            self._queue_due(live, now)
        while call := self._renewals.next_call(now):
            self._start(partial(self._send, link, call))
        next_due = min((shared.due for shared in live if shared.due > now), default=now + MOST_PAUSE_S)
        return max(LEAST_PAUSE_S, min(header.check_s, next_due - now, MOST_PAUSE_S))

    def _queue_due(self, leases: list[SharedLease], now: float) -> None:
        for shared in leases:
            lease = shared.lease
            early_s = lease.claim.ttl_s / 12  # so that leases which are due at about the same time share a request
            if shared.due <= now + early_s and lease.number not in self._under_way:
                self._under_way.add(lease.number)
                self._renewals.add(shared, lease.deadline)

    def _send(self, link: BlockingLink, call: RenewalCall[SharedLease]) -> None:
        answered = False
        try:
            answered = self._renew(link, call)
        finally:
            self._renewals.over(call, clock.now(), answered=answered)
            self._under_way.difference_update([shared.lease.number for shared in call.claims])
            if self._renewals.first is not None:
                self.changed.set()

    def _renew(self, link: BlockingLink, call: RenewalCall[SharedLease]) -> bool:
        """Renew a batch of leases. Return False if a request got no reply."""
        sent = clock.now()
        answered = True
        by_id = {shared.lease.claim.id: shared for shared in call.claims}
        requests = list(self.engine.renew([(shared.lease.turnstile, shared.lease.claim) for shared in call.claims]))
        for reply in link.call_many(requests, max(LEAST_CALL_S, call.until - sent)):
            if isinstance(reply, Exception):
                answered = False
                continue
            for claim_id, status in reply.items():
                row, lease = by_id[claim_id]
                deadline = sent + trusted_s(lease.claim.ttl_s) if confirms(status, lease.token) else REFUTED
                self.table.write_renewal(row, lease.number, deadline)
        return answered

    def listen(self) -> None:
        """Wake the loop at each byte on stdin, and exit this process when stdin closes."""
        while os.read(0, 4096):
            self.changed.set()
        self.ended = True
        self.changed.set()
        threading.Event().wait(ENDS_IN_S)
        os._exit(0)


def main() -> None:
    """Run the process that renews another program's leases. Errors are sent to that program, which logs them."""
    # A signal such as Ctrl-C also reaches this process. Ignore it, because the program decides what to do.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    settings: dict[str, Any] = json.loads(sys.stdin.buffer.readline() or b"{}")
    # Libraries of the program may have left descriptors inheritable.
    os.closerange(TABLE_FD + 1, MANY_FDS)
    table = SharedTable(TABLE_FD)
    table.close()
    try:
        url = FileUrl(settings["url"], settings["url_file"]) if "url_file" in settings else settings["url"]
        engine = engine_for(url, settings["namespace"])
        if engine.identity != settings["identity"]:
            raise RuntimeError(
                f"the client's URL points to the server {settings['identity']} in the main program, but to "
                f"{engine.identity} in the helper process that renews leases: use a URL that means the same "
                "in both processes"
            )
        loop = RenewalLoop(table, engine, settings["hang_s"], settings["program"])
        threading.Thread(target=loop.listen, daemon=True).start()
        link = engine.blocking_link()
        loop.run(link)
        link.close()
    except BaseException as error:
        table.write_error(f"{type(error).__name__}: {error}")
        os._exit(1)
    os._exit(0)


if __name__ == "__main__":
    main()
