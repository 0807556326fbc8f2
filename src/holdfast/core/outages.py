"""Since when each server has failed a client: for the log, and for the circuit breaker ``fail_fast_s``. No I/O."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Hashable
from dataclasses import dataclass
from typing import Any, TypeVar, TypeVarTuple

from .._runtime.interface import Runtime
from .._util.messages import get_logger
from ..contract import LostRaces, shard_of
from ..errors import Unavailable
from ..model import NEVER_S
from .patience import Patience

T = TypeVar("T")
Args = TypeVarTuple("Args")

log = get_logger("holdfast.outages")

WARN_AFTER_S = 2.0

SILENT_S = 0.8
"""A shorter silence says nothing about a server. After this long, a probe no longer keeps the next one back."""

FRESH_S = 1.0
"""After this long without a call or a failure, the server may be back, so nobody is refused."""

GAP_S = 2.0
"""A failure after a gap of this length is counted anew. The pauses between retries are shorter."""

WRITES = ("enter", "open", "put")
"""What a full or read-only server refuses, while it answers the other operations."""


@dataclass(slots=True)
class _Outage:
    began_at: float
    unbroken_since: float
    failed_at: float
    active_at: float  # the last failure of any kind, probe or refusal
    probed_at: float = -NEVER_S
    cause: str = ""
    fails_reads: bool = True
    fails_writes: bool = False
    is_logged: bool = False


class Outages:
    """The failing servers of one session. An ``address`` is a turnstile's, a cell's name, or empty for any server."""

    # Threads share this object without a mutex, as they do a `Pacer`. A race can let a second probe through.

    def __init__(self, engine: str, runtime: Runtime, patience: Patience) -> None:
        self.fail_fast_s = NEVER_S
        self.by_shard: dict[Hashable, _Outage] = {}
        self.new_calls: dict[object, str] = {}
        """By thread or task, the address of a `new_call` that has had no answer yet."""
        self._engine = engine
        self._runtime = runtime
        self._patience = patience

    def new_call(
        self, address: str, call: Callable[[*Args], Coroutine[Any, Any, T]], *args: *Args, writes: bool = True
    ) -> Coroutine[Any, Any, T]:
        """Make a call that begins new work. Only such calls fail fast, and only until their first answer."""
        return call(*args) if self.fail_fast_s == NEVER_S else self._guard(address, lambda: call(*args), writes)

    async def _guard(self, address: str, call: Callable[[], Coroutine[Any, Any, T]], writes: bool) -> T:
        outage = self.open_breaker(address)
        if outage and (writes or outage.fails_reads):
            now = outage.active_at = self._runtime.now()
            if now < outage.probed_at + SILENT_S:
                raise self._refusal(outage)
            outage.probed_at = now
        strand = self._runtime.strand()
        try:
            self.new_calls[strand] = address
            return await call()
        finally:
            self.new_calls.pop(strand, None)

    def refuse_if_open(self, address: str) -> None:
        """Raise `Unavailable` if the breaker is open. This is for a new call that cannot be the probe."""
        if outage := self.open_breaker(address):
            outage.active_at = self._runtime.now()
            raise self._refusal(outage)

    def _refusal(self, outage: _Outage) -> Unavailable:
        failed = f"{self._engine} has failed for {self._runtime.now() - outage.began_at:.1f} s"
        return Unavailable(f"{failed}, so this call was not sent (fail_fast_s): {outage.cause}")

    def open_breaker(self, address: str) -> _Outage | None:
        """Return the outage for which new calls to ``address`` fail fast, if there is one."""
        outage = self.by_shard.get(self._shard(address)) if self.by_shard else None
        if outage is None or outage.failed_at < outage.unbroken_since + self.fail_fast_s:
            return None
        # Probes that are cancelled, or too short for a slow server, must not keep the breaker open for good.
        known_at = min(outage.active_at, outage.failed_at + self._patience.seconds)
        return outage if self._runtime.now() < known_at + FRESH_S else None

    def ends_retries(self, address: str) -> bool:
        """Return whether the caller is a new call whose breaker is open."""
        return self._own_address() is not None and self.open_breaker(address) is not None

    def note_failure(self, operation: str, address: str, error: Exception, sent: float, timeout_s: float) -> None:
        """Learn that an attempt has failed."""
        if isinstance(error, LostRaces):
            self.note_answer(operation, address)
            return
        now = self._runtime.now()
        shard = self._shard(address)
        was_refused = now - sent < timeout_s / 2
        was_silent = now - max(sent, self._patience.continuity.progress_at) >= SILENT_S
        outage = self.by_shard.get(shard)
        if was_refused or was_silent:
            # The count begins now, not at `sent`: one timeout may be a dead connection, or a pause of this process.
            outage = self.by_shard.setdefault(shard, _Outage(now, now, now, now))
            if sent > outage.active_at + GAP_S:
                outage.unbroken_since = now
            outage.failed_at = now
            outage.cause = str(error)
            outage.fails_writes |= operation in WRITES
            outage.fails_reads |= operation not in WRITES
        elif outage is None or sent > outage.failed_at + GAP_S:
            return
        outage.active_at = now
        if sent >= outage.probed_at and self._own_address() is not None:
            outage.probed_at = -NEVER_S
        failed_s = now - outage.unbroken_since
        if failed_s >= min(WARN_AFTER_S, self.fail_fast_s) and not outage.is_logged:
            outage.is_logged = True
            outage.began_at = outage.unbroken_since
            log.warning("requests to %s have been failing for %.1f s: %s", self._engine, failed_s, outage.cause)

    def note_answer(self, operation: str, address: str = "") -> None:
        """Learn that an attempt has succeeded."""
        for shard in {self._shard(address), None} if self.by_shard else ():
            if (outage := self.by_shard.get(shard)) is None:
                continue
            if outage.fails_writes and operation not in WRITES:
                outage.fails_reads = False
                outage.probed_at = -NEVER_S
            elif self.by_shard.pop(shard, None) and outage.is_logged:
                failed_s = outage.failed_at - outage.began_at
                log.info("requests to %s succeed again, after %.1f s of failures", self._engine, failed_s)
        if self._own_address() == address:
            self.new_calls.pop(self._runtime.strand(), None)

    def _own_address(self) -> str | None:
        return self.new_calls.get(self._runtime.strand()) if self.new_calls else None

    def _shard(self, address: str) -> Hashable:
        address = address or self._own_address() or ""
        return shard_of(self._runtime.link, address) if address else None
