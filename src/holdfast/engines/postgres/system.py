"""Everything that the links to PostgreSQL take from the operating system: time, chance, sockets and threads.

The simulator passes a `System` of its own, and so runs the links in virtual time.
"""

import secrets
import threading
from collections.abc import Callable
from typing import Any

from ..._transport.opener import Opener
from ..._util import clock
from ..._util.chance import chance
from ..._util.contexts import BackgroundThread
from ..._util.thread_queue import ThreadQueue, new_event
from ..common import own_thread
from . import connecting
from .wake_socket import WakeSocket

ROOMY = 9
"""A handshake that outlives its attempt is one connection more. A lower ``max_connections`` has no room for it."""


class System:
    """The real operating system."""

    monotonic: Callable[[], float] = staticmethod(clock.monotonic)
    random: Callable[[], float] = staticmethod(chance.random)
    connect = staticmethod(connecting.connect)
    cancel = staticmethod(connecting.cancel)
    ready_sockets = staticmethod(connecting.ready_sockets)
    in_own_thread = staticmethod(own_thread.in_own_thread)
    wake_socket: Callable[[], WakeSocket] = WakeSocket
    queue: Callable[[], ThreadQueue[Any]] = ThreadQueue

    def new_inbox(self) -> str:
        return secrets.token_hex(8)

    def thread(self, function: Callable[[], None], name: str) -> threading.Thread:
        """Return a daemon thread that has not been started."""
        return BackgroundThread(target=function, name=name, daemon=True)

    def opener(self, where: str, max_connections: int) -> Opener[Any]:
        may_outlive = max_connections >= ROOMY
        return Opener(
            f"PostgreSQL at {where}",
            opens_python_sockets=False,
            may_outlive=may_outlive,
            now=self.monotonic,
            new_queue=self.queue,
            new_thread=self.thread,
        )

    # These look their names up at each call, since gevent may patch `threading` after this module was imported.

    def thread_id(self) -> int:
        return threading.get_ident()

    def thread_local(self) -> Any:
        return threading.local()

    def lock(self) -> threading.Lock:
        return threading.Lock()

    def event(self) -> threading.Event:
        return new_event()

    def condition(self) -> threading.Condition:
        return threading.Condition()


REAL = System()
