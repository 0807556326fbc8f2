"""What one process notes about its callers. All times are of the monotonic clock, which processes share."""

import contextlib
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from multiprocessing.connection import Connection
from typing import NamedTuple

import holdfast
import holdfast.aio

from .load import Load

BYSTANDER_PAUSE_S = 0.2
BYSTANDER_TTL_S = 2.0
"""So short that a lease ends within a load unless it is renewed."""


class Refused(Exception):
    """A peer's timeout, or a try that found the lock taken."""


class Hold(NamedTuple):
    """One stay inside a lock. ``share`` is the part of the lock's capacity that it took."""

    name: str
    entered: float
    left: float
    share: float


class Report(NamedTuple):
    """A process's tally at the end of a load. Only ``offered`` and ``served`` leave out the warm-up."""

    offered: int
    served: int
    refused: int
    late_s: float
    errors: Counter[str]
    holds: list[Hold]
    bystander_s: float
    leases_lost: int


class Tally:
    """The notes of one load. Threads share it without a mutex, which they would queue for, so it only appends."""

    def __init__(self, load: Load, leases: Sequence[holdfast.Lease | holdfast.aio.Lease]) -> None:
        self.load = load
        self.start = 0.0
        self.holds: list[Hold] = []
        self._leases = leases
        self._offered: list[float] = []
        self._served: list[float] = []
        self._refused_after_s: list[float] = []
        self._errors: list[str] = []
        self._waiting_since: dict[object, float] = {}
        self._bystander_s: list[float] = []
        self._bystander_since: float | None = None

    @property
    def end(self) -> float:
        return self.start + self.load.warm_up_s + self.load.measured_s

    @property
    def is_running(self) -> bool:
        return time.monotonic() < self.end

    def wait_for_start(self, pipe: Connection) -> None:
        """Say that this process is ready, and return when all processes are to begin."""
        pipe.send("ready")
        self.start = pipe.recv()
        sleep_until(self.start)

    @contextlib.contextmanager
    def call(self) -> Iterator[object]:
        """Note how the call in the block ends, and swallow its exception. Yield the call's key for `admit`."""
        key = object()
        began = self._waiting_since[key] = time.monotonic()
        self._offered.append(began)
        try:
            yield key
        except holdfast.AcquireTimeout, Refused:
            self._refused_after_s.append(time.monotonic() - began)
        except Exception as error:
            self._errors.append(type(error).__name__)
        else:
            self._served.append(time.monotonic())
        finally:
            self._waiting_since.pop(key, None)

    def admit(self, key: object) -> float:
        """Note that a call waits no longer, and return the time."""
        del self._waiting_since[key]
        return time.monotonic()

    @contextlib.contextmanager
    def bystander(self) -> Iterator[None]:
        """Note how long the block takes, in which a free lock is taken and released."""
        began = self._bystander_since = time.monotonic()
        try:
            yield
        except Exception as error:
            self._errors.append(f"{type(error).__name__} of the bystander")
        self._bystander_s.append(time.monotonic() - began)
        self._bystander_since = None

    def report_at_end(self, pipe: Connection) -> None:
        """Send the report when the load ends. A call that hangs counts with the time that it has taken so far."""
        sleep_until(self.end)
        now = time.monotonic()
        open_wait_s = now - min(self._waiting_since.copy().values(), default=now)
        open_bystander_s = now - (self._bystander_since or now)
        longest_s = max([open_wait_s, *self._refused_after_s])
        timeout_s = self.load.timeout_s
        report = Report(
            offered=self._measured(self._offered),
            served=self._measured(self._served),
            refused=len(self._refused_after_s),
            late_s=0.0 if timeout_s is None else max(0.0, longest_s - timeout_s),
            errors=Counter(self._errors.copy()),
            holds=self.holds.copy(),
            bystander_s=max([open_bystander_s, *self._bystander_s]),
            leases_lost=sum(not lease.is_held for lease in self._leases),
        )
        pipe.send(report)

    def _measured(self, moments: list[float]) -> int:
        end = self.end
        return sum(end - self.load.measured_s <= moment < end for moment in moments.copy())


def sleep_until(moment: float) -> None:
    if (wait_s := moment - time.monotonic()) > 0:
        time.sleep(wait_s)
