"""Two clients that want the same lock."""

import threading
from typing import Any

import holdfast
from holdfast.engines import engine_for
from holdfast.lab.servers import eventually
from holdfast.model import Turnstile
from holdfast.testing.contract.seats import Seat


def hand_over(target: Any) -> None:
    """Let one client wait for the lock of another one, until it gets it."""
    entered = threading.Event()
    observer = Seat(engine_for(target))
    with holdfast.connect(target) as one, holdfast.connect(target) as other:

        def wait() -> None:
            with other.lock("x").acquire(timeout_s=60):
                entered.set()

        waiter = threading.Thread(target=wait)
        with one.lock("x"):
            waiter.start()
            eventually(lambda: observer.waiting(Turnstile("lock", "x", 1)))
            assert not entered.is_set()
        waiter.join()
    observer.close()
    assert entered.is_set()
