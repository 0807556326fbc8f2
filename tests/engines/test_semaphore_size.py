"""The size of a semaphore changes while processes with the old and the new size contend for it, on every engine."""

import threading
from collections.abc import Callable
from typing import Any

import pytest

from holdfast.lab.servers import eventually
from tests.support.engines import EXCLUSIVE, SHARED

pytestmark = pytest.mark.live

TURNS = 4


@pytest.fixture(params=["memory", *(engine for engine in SHARED if engine not in EXCLUSIVE)])
def url(request: pytest.FixtureRequest) -> str:
    if request.param == "memory":
        return "memory://sized"
    value = request.getfixturevalue(f"{request.param}_url")
    assert isinstance(value, str)
    return value


class Door:
    """Counts how many are inside at the same time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._inside = self.most = 0
        self.stay_s = 0.002

    def enter(self) -> None:
        with self._lock:
            self._inside += 1
            self.most = max(self.most, self._inside)

    def has_held(self, count: int) -> bool:
        """Return whether so many were inside together. Let each stay longer, since a permit may take long to come."""
        self.stay_s = min(1.0, 1.01 * self.stay_s)
        return self.most == count

    def leave(self) -> None:
        with self._lock:
            self._inside -= 1


class Deployment:
    """A client whose threads take one permit after the other, all with the same number of permits."""

    def __init__(self, client: Any, permits: int, threads: int, door: Door) -> None:
        self.turns = [0] * threads
        self._semaphore = client.semaphore("api", permits)
        self._door = door
        self._stopped = threading.Event()
        self._threads = [threading.Thread(target=self._work, args=(number,)) for number in range(threads)]
        for thread in self._threads:
            thread.start()

    def _work(self, number: int) -> None:
        while not self._stopped.is_set():
            lease = self._semaphore.acquire()
            self._door.enter()
            threading.Event().wait(self._door.stay_s)
            self._door.leave()
            lease.release()
            self.turns[number] += 1

    def all_have_more_turns(self) -> None:
        """Wait until each thread has had some more turns: none starves."""
        before = list(self.turns)
        eventually(lambda: all(now >= then + TURNS for now, then in zip(self.turns, before, strict=True)), 100)

    def stop(self) -> None:
        self._stopped.set()
        for thread in self._threads:
            thread.join()


@pytest.mark.quick_on("sentinel")
def test_a_rolling_change_of_the_size(url: str, connect: Callable[..., Any]) -> None:
    door = Door()
    small = Deployment(connect(url), 2, 3, door)
    try:
        small.all_have_more_turns()
        assert door.most <= 2

        large = Deployment(connect(url), 4, 5, door)
        try:
            for one in (small, large):
                one.all_have_more_turns()
            small.stop()
            eventually(lambda: door.has_held(4))
            door.stay_s = 0.002

            small = Deployment(connect(url), 2, 3, door)
            for one in (small, large):
                one.all_have_more_turns()
            assert door.most == 4
        finally:
            large.stop()
        door.most = 0
        small.all_have_more_turns()
        assert 1 <= door.most <= 2
    finally:
        small.stop()
