"""Tokens rise after a queue is deleted, whichever request fails, and whenever a rival comes between two requests."""

import contextlib
import itertools
from collections.abc import Callable, Sequence
from typing import Any

import pytest

from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.errors import OutcomeUnknown, Unavailable
from tests.support.document_clients import LOCK, Machine

YEAR_S = 3e7

type Request = Callable[[], Any]
type Mishap = Callable[["SteppedStore", Request], Any]
"""What happens instead of a request. It may execute the request."""


class SteppedStore(MemoryStore):
    """A store with a clock that a test sets, in which a mishap strikes one chosen request."""

    def __init__(self) -> None:
        super().__init__()
        self.now = 1e9
        self.tokens: list[int] = []
        self.mishap: Mishap | None = None
        self.steps_to_mishap = 0

    def _step(self, request: Request) -> Any:
        self.steps_to_mishap -= 1
        if self.mishap is None or self.steps_to_mishap >= 0:
            return request()
        mishap, self.mishap = self.mishap, None
        return mishap(self, request)

    def time(self, timeout_s: float) -> float:
        return self.now

    def read(self, key: str, timeout_s: float) -> Any:
        return self._step(lambda: MemoryStore.read(self, key, timeout_s))

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        return self._step(lambda: MemoryStore.write(self, key, text, version, timeout_s))

    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        return bool(self._step(lambda: MemoryStore.delete(self, key, version, timeout_s)))

    def queues(self) -> Sequence[str]:
        return self.list("queue.", "", 1.0)

    def use_lock(self) -> Machine:
        """Acquire and release the lock on a new machine, and record the token."""
        machine = Machine(self, wall=self.now)
        machine.call(machine.engine.ping())
        status = machine.call(machine.engine.enter(LOCK, machine.claim(f"claim {len(self.tokens)}"), True))
        machine.leave(f"claim {len(self.tokens)}")
        self.tokens.append(status.token)
        return machine

    def use_lock_a_year_ago(self) -> None:
        """Use the lock while the clock is set back, so that only what is stored can make the token rise."""
        self.now -= YEAR_S
        self.use_lock()
        self.now += YEAR_S


class Killed(BaseException):
    """The end of the client's process."""


def killed_before(store: SteppedStore, request: Request) -> Any:
    raise Killed


def killed_after(store: SteppedStore, request: Request) -> Any:
    request()
    raise Killed


def refused(store: SteppedStore, request: Request) -> Any:
    raise Unavailable("connection refused")


def request_lost(store: SteppedStore, request: Request) -> Any:
    raise TimeoutError("timed out")


def reply_lost(store: SteppedStore, request: Request) -> Any:
    request()
    raise TimeoutError("timed out")


def rival_comes_first(store: SteppedStore, request: Request) -> Any:
    store.use_lock_a_year_ago()
    return request()


def by_its_last_user(store: SteppedStore, user: Machine) -> None:
    user.clear_away()


def by_a_sweep(store: SteppedStore, user: Machine) -> None:
    sweeper = Machine(store, wall=store.now)
    sweeper.call(sweeper.engine.ping())
    for key in store.queues():
        sweeper._run(sweeper.client.sweeper.delete(key, sweeper.deadline(), 1.0))


@pytest.mark.parametrize("mishap", [killed_before, killed_after, refused, request_lost, reply_lost, rival_comes_first])
@pytest.mark.parametrize("delete", [by_its_last_user, by_a_sweep])
def test_tokens_rise_whichever_step_of_a_deletion_goes_wrong(
    delete: Callable[[SteppedStore, Machine], None], mishap: Mishap
) -> None:
    for step in itertools.count():
        store = SteppedStore()
        user = store.use_lock()
        store.now += 60
        user.now += 60
        user.wall += 60
        store.mishap = mishap
        store.steps_to_mishap = step
        with contextlib.suppress(Killed, Unavailable, OutcomeUnknown):
            delete(store, user)
        if store.mishap is not None:  # the deletion has fewer steps
            break
        store.use_lock_a_year_ago()
        assert store.tokens == sorted(set(store.tokens)), f"a token fell after a mishap at step {step}"
    assert not store.queues()
    assert step >= 3, "a deletion reads the floor, raises it, and deletes"
