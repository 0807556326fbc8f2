"""Opens and closes the session of a blocking client, also across forks and at exit."""

from __future__ import annotations

import contextlib
import os
import socket
import threading
import weakref
from collections.abc import Callable, Sequence
from typing import Any

from .._runtime.threads import ThreadRuntime, drive
from .._util import descriptors, exits, forks, pickling
from ..contract import Capabilities, Engine
from ..core.lease_holder import LeaseHolder
from ..core.locks.options import check_patience
from ..core.locks.sticky import StickyLeases
from ..core.renewal.helper import RenewalHelper
from ..core.session import Session
from ..errors import Misuse, Unsupported
from ..hooks import Hook
from ..model import check_name
from . import last_release, open_sessions, termination


class ClientBase(pickling.OneInProcess):
    """The base of the blocking `Client`."""

    def __init__(
        self,
        engine: Engine,
        *,
        patience_s: float = 5.0,
        hooks: Sequence[Hook] = (),
        owner: str | None = None,
        helper: Callable[[], RenewalHelper] | None = None,
        again: Callable[[], Any] | None = None,
    ):
        self._engine = engine
        self._patience_s = check_patience(patience_s)
        self._hooks = tuple(hooks)
        self._owner = check_name(owner, "client's owner") if owner else None
        self._helper = helper
        self._again = again  # makes an equivalent client in a process that unpickles this one
        self._lock = threading.RLock()  # reentrant: a signal handler may call in while the client is connecting
        self._live: Session | None = None
        self._inherited: list[LeaseHolder] = []
        self._closed = False
        _clients.add(self)
        termination.watch(engine.capabilities)

    @property
    def capabilities(self) -> Capabilities:
        """What this client's engine, such as Redis or SQLite, supports and guarantees."""
        return self._engine.capabilities

    @property
    def session(self) -> Session:
        """The `Session` of this client, opened at the first use. Raises `Misuse` after `close`."""
        forks.check()
        return self._live or self._open()

    def _open(self) -> Session:
        with self._lock:
            if self._closed:
                raise Misuse(_ENDING if exits.has_begun else "this client was closed: call connect() to get a new one")
            if self._live is None:
                session = self._new_session()
                session.renewer.helper = self._helper and self._helper()
                session.sticky_leases = StickyLeases(session)
                if self._live is None:
                    self._live = session
                    open_sessions.add(session)
                    termination.watch(self.capabilities)
                    session.held_leases.inherit(self._inherited)
                else:
                    # A signal handler interrupted this method and opened its own session, so
                    # discard the one created here.
                    close_session(session)
            return self._live

    def _new_session(self) -> Session:
        runtime = ThreadRuntime(self._engine.blocking_link())
        return Session(
            self._engine, runtime, patience_s=self._patience_s, owner=self._owner or whoami(), hooks=self._hooks
        )

    def _close(self) -> None:
        """Close this client's connections. Later use of the client raises `Misuse`."""
        forks.check()
        with self._lock:
            self._closed = True
            session, self._live = self._live, None
        if session is not None:
            try:
                last_release.tell([session], "its client was closed")
            finally:
                close_session(session)

    def __reduce__(self) -> tuple[Any, ...]:
        """Support `pickle`: another process gets a client with the same settings. The leases stay with this client."""
        return reduce_client(self.capabilities, self._again, self._closed)

    def _after_fork(self) -> None:
        if self._live is not None:
            self._inherited = self._live.held_leases.to_inherit()
        self._live, self._lock = None, threading.RLock()


def whoami() -> str:
    """Return ``host:pid`` of this process, the default name of its clients in ``holdfast status``."""
    return f"{socket.gethostname()}:{os.getpid()}"


def reduce_client(engine: Capabilities, again: Callable[[], Any] | None, is_closed: bool) -> tuple[Any, ...]:
    """Return the ``__reduce__`` value of a client that ``again`` makes anew. Raise `Unsupported` for ``memory://``."""
    if engine.scope == "process":
        raise Unsupported(
            "a memory:// client cannot be passed to another process, because its locks exist in this process "
            "alone: pass a client of another engine, such as sqlite://"
        )
    if again is None:
        raise Misuse("only a client that connect() returned can be passed to another process")
    return pickling.reduce("client", again, is_closed)


def close_session(session: Session) -> None:
    """Release all leases of a blocking client's session, and close its connections."""
    descriptors.check()
    try:
        drive(session.close())
    finally:
        session.runtime.link.close()


_clients: weakref.WeakSet[ClientBase] = weakref.WeakSet()

_ENDING = "this process is ending, and has closed its clients; stop daemon threads that use them before it ends"


def _after_fork() -> None:
    for client in list(_clients):
        client._after_fork()  # pyright: ignore[reportPrivateUsage]


def _close_all() -> None:
    """Close all blocking clients at the end of this process, and release the leases of both APIs."""
    last_release.tell_holders()
    for client in list(_clients):
        client._closed = True  # pyright: ignore[reportPrivateUsage]
    for session in open_sessions.current():
        if isinstance(session.runtime, ThreadRuntime):
            with contextlib.suppress(Exception):
                close_session(session)
    for client in list(_clients):
        client._live = None  # pyright: ignore[reportPrivateUsage]
    last_release.release_all()


forks.in_child(_after_fork)
exits.at_end(_close_all)
