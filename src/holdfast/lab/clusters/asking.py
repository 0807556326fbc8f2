"""What all clients of a scenario do, whichever process they run in: ask for locks, and record what they get."""

import contextlib
import threading
import time
import traceback
from collections.abc import Generator
from typing import NamedTuple

from ..._util.clock import now
from ...errors import HoldfastError
from ...sync.client import Client
from ...sync.lease import Lease
from ..history import Writer
from ..storm.recorder import Recorder

DEFAULT_TTL_S = 15.0
"""The default lease, which is also the longest wait for leases that a server may have forgotten."""

NEWCOMER = "newcomer"
"""Ends the name of each client that has never seen the deployment before."""

ARRIVED = "arrived"
"""The text of the note before a newcomer's first call."""

RECORDED = "recorded"
"""The text of the note that a busy client was refused a free lock. It records a loss before it answers so."""

HELD_BACK = "held back"
GRANTED = "granted"
"""The texts of the notes that begin and end a wait for a free lock."""

LATE = "late"
"""The text of the note for the answer that a client got long after the event."""

PACE_S = 0.2
WAIT_S = 60.0
RACE_S = 2.0
"""How often all clients race for a lock with a new name. The winner keeps it until the next race."""


class Setup(NamedTuple):
    """What each process of clients reads from the first line of its input."""

    urls: list[str]
    ttl_s: float
    long_ttl_s: float
    """An hour, or as much as the deployment allows."""
    folder: str


class Sightings:
    """Records each lease from the first to the last moment at which it was seen to be held, and so never for longer."""

    def __init__(self, recorder: Recorder) -> None:
        self._recorder = recorder
        self._mutex = threading.Lock()
        self._held: dict[str, tuple[Lease, str, float]] = {}
        self._is_over = False

    @contextlib.contextmanager
    def holding(self, who: str, lease: Lease) -> Generator[None]:
        """Watch ``lease`` during a block, and then release it."""
        id = self._recorder.new_id()
        key = lease.name
        with self._mutex:
            at = now()
            if lease.is_held and not self._is_over:
                self._recorder.write("ask", at=at, who=who, key=key, id=id)
                self._recorder.write("own", at=at, who=who, key=key, id=id, token=lease.token)
                self._held[id] = lease, who, at
        try:
            yield
        finally:
            self.look(ending=id)
            lease.release()

    def look(self, ending: str = "", *, is_last: bool = False) -> None:
        """Look at all leases. Record the end of those that are lost, and of the one that is ``ending``."""
        with self._mutex:
            self._is_over |= is_last
            for id, (lease, who, seen_at) in list(self._held.items()):
                at = now()
                is_held = lease.is_held
                is_ending = is_last or id == ending
                if is_held and not is_ending:
                    self._held[id] = lease, who, at
                    continue
                del self._held[id]
                if not is_held:
                    # Add a moment, because in a tie a history has the end of a lease before its beginning.
                    at = seen_at + 1e-6
                why = "released" if is_held else "told"
                self._recorder.write("lost", at=at, who=who, key=lease.name, id=id, why=why)


class Asker:
    """Asks for locks on behalf of the clients of one process, whose history is called ``name``."""

    def __init__(self, name: str, setup: Setup) -> None:
        self.recorder = Recorder(Writer(setup.folder, name))
        self.sightings = Sightings(self.recorder)
        self._setup = setup

    @contextlib.contextmanager
    def noting_errors(self, work: str) -> Generator[None]:
        """Record an exception in place of raising it. One that is not holdfast's own fails the scenario."""
        try:
            yield
        except HoldfastError as error:
            self.recorder.write("note", text=f"{work}: {type(error).__name__}: {error}")
        except Exception as error:
            traceback.print_exc()
            self.recorder.write("note", text=f"{work} raised {error!r}", is_crash=True)

    def intrude(self, who: str, client: Client, side: str) -> None:
        """Try the locks that ``side`` keeps, and then one whose name is new, which any primary would grant."""
        ttl_s = self._setup.ttl_s
        self._try(who, client, f"quiet-{side}", ttl_s)
        self._try(who, client, f"kept-{side}", ttl_s)
        # A client waits out lost leases for at most its own TTL, and a long lease is protected only by the full wait.
        full_wait_s = min(max(ttl_s, DEFAULT_TTL_S), self._setup.long_ttl_s)
        self._try(who, client, f"long-{side}", full_wait_s)
        period = int(now() / RACE_S)
        self._try(who, client, f"race-{period}", ttl_s, keep_until=(period + 1) * RACE_S)

    def _try(self, who: str, client: Client, name: str, ttl_s: float, *, keep_until: float = 0.0) -> None:
        if (lease := client.lock(name, ttl_s=ttl_s).try_acquire()) is not None:
            with self.sightings.holding(who, lease):
                time.sleep(max(2 * PACE_S, keep_until - now()))

    def note_arrival(self, who: str) -> None:
        self.recorder.write("note", who=who, text=ARRIVED)

    def look_for_delay(self, busy: Client) -> None:
        """Try a free lock, and note if it is held back."""
        if (lease := busy.lock(self._unused_name(), ttl_s=self._setup.ttl_s).try_acquire()) is None:
            self.recorder.write("note", text=RECORDED)
        else:
            lease.release()

    def take_free_lock(self, who: str, client: Client, ttl_s: float) -> None:
        """Acquire and release a lock that nobody has used. Record the wait, if the first try fails."""
        lease = None
        with self.noting_errors("a first try"):
            lease = client.lock(self._unused_name(), ttl_s=ttl_s).try_acquire()
        if lease is None:
            # The wait counts from here, so that the time to connect on a busy machine is no part of it.
            wait_id = self.recorder.new_id()
            self.recorder.write("note", who=who, text=HELD_BACK, id=wait_id)
            lease = self._wait_for_free_lock(client, ttl_s)
            self.recorder.write("note", who=who, text=GRANTED, id=wait_id)
        lease.release()

    def _wait_for_free_lock(self, client: Client, ttl_s: float) -> Lease:
        while True:
            with self.noting_errors("a wait"):
                return client.lock(self._unused_name(), ttl_s=ttl_s).acquire(WAIT_S)
            time.sleep(PACE_S)

    def come_late(self, who: str, client: Client) -> None:
        """Try a free lock with each TTL, and record the answers."""
        for ttl_s in dict.fromkeys((self._setup.ttl_s, self._setup.long_ttl_s)):
            since = now()
            is_granted = self._is_granted(client, ttl_s)
            self.recorder.write("note", who=who, text=LATE, since=since, ttl_s=ttl_s, is_granted=is_granted)

    def _is_granted(self, client: Client, ttl_s: float) -> bool | None:
        """Try a free lock. Return None if the deployment does not answer."""
        # An idle client may still be connected to a server that hangs. Only a failed call can tell it so.
        for _ in range(2):
            with self.noting_errors("a late try"):
                if (lease := client.lock(self._unused_name(), ttl_s=ttl_s).try_acquire()) is not None:
                    lease.release()
                return lease is not None
        return None

    def _unused_name(self) -> str:
        # A used name may not be free: a failover can undo its release, and a failed call can leave a claim behind.
        return f"free-{self.recorder.new_id()}"
