"""The threads of a client share its queues without a mutex. Here a second one runs between two lines of the first."""

import itertools
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

from holdfast.engines.document import client, observed_queues, queue_cache
from holdfast.engines.document.contents import Known
from holdfast.engines.document.following import Following
from holdfast.engines.document.names import key_of
from holdfast.engines.document.stamps import QueueState
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.model import ADMITTED, CHANGED, WANTED, Signal, State
from tests.support.document_clients import LOCK, Machine

FILES = (client.__file__, observed_queues.__file__)


class Race:
    """A client whose claim "b" waits behind the claim "a" of another one. It is interrupted at its ``line``-th line."""

    def __init__(self, line: int) -> None:
        self.store, self.lines_left = MemoryStore(tells_time=False), line
        self.ours, self.other = Machine(self.store), Machine(self.store)
        self.heard: list[Signal] = []
        self.observed = self.ours.client.observed
        self.observed.deliver = self.heard.append
        self.observed.follower = self.following = Following(self.store, "", lambda *_: None)
        self.other.enter("a")
        self.ours.enter("b")

    def push(self) -> None:
        """Pass the stored queue to the client, if it follows that."""
        found = self.store.read(key_of("queue", "", LOCK.address), 1.0)
        if found is not None and self.following._followed:
            self.ours.client.receive(LOCK, found)

    def poll(self) -> None:
        self.ours._run(self.ours.client.look(LOCK, self.ours.deadline()))

    def run(self, first: Callable[[], object], second: Callable[[], object]) -> None:
        def trace(frame: FrameType, event: str, _: object) -> Any:
            if event == "line":
                self.lines_left -= 1
                if self.lines_left == 0:
                    second()
            return trace if frame.f_code.co_filename in FILES else None

        before = sys.gettrace()
        sys.settrace(trace)
        try:
            first()
        finally:
            sys.settrace(before)
        if self.lines_left > 0:
            second()


def races() -> Iterator[Race]:
    for line in itertools.count(1):
        yield (race := Race(line))
        if race.lines_left > 0:
            assert line > 5
            return


def test_a_claim_that_enters_while_the_last_one_is_removed_is_told() -> None:
    for race in races():
        race.run(lambda race=race: race.observed.remove(LOCK, "b"), lambda race=race: race.ours.enter("c"))
        race.ours.leave("b")
        race.other.leave("a")
        race.push()
        assert race.heard == [Signal(ADMITTED, "c")]


def test_a_claim_that_is_added_while_the_last_one_leaves_is_told() -> None:
    for race in races():
        race.run(lambda race=race: race.ours.enter("c"), lambda race=race: race.ours.leave("b"))
        race.other.leave("a")
        race.push()
        assert race.heard == [Signal(ADMITTED, "c")]


def test_a_claim_is_told_of_an_admission_that_another_thread_reads_while_it_enters() -> None:
    for race in races():
        race.ours.leave("b")
        states: list[State] = []
        race.run(
            lambda race=race, states=states: states.append(race.ours.enter("c")),
            lambda race=race: (race.other.leave("a"), race.poll()),
        )
        assert race.heard == [Signal(ADMITTED, "c")] * (states == [State.WAITING])


def test_a_claim_is_told_that_replaces_another_while_an_older_copy_is_taken_in() -> None:
    for race in races():
        race.other.leave("a")
        race.other.enter("z")
        race.run(race.push, lambda race=race: (race.ours.leave("b"), race.ours.enter("c")))
        race.other.leave("z")
        race.push()
        assert race.heard.count(Signal(ADMITTED, "c")) == 1


def test_a_claim_that_leaves_while_a_copy_is_taken_in_hears_nothing_twice_and_leaves_nothing_behind() -> None:
    for race in races():
        race.other.leave("a")
        race.other.enter("y")
        race.push()
        race.other.enter("z")
        race.run(race.push, lambda race=race: race.ours.leave("b"))
        assert race.heard == [Signal(WANTED, "b"), Signal(ADMITTED, "b")]
        assert not race.observed.is_watched(LOCK)
        assert not race.following._followed


def test_a_watcher_hears_of_a_change_back_to_the_members_of_an_older_copy() -> None:
    for race in races():
        race.ours._run(race.ours.client.watch(LOCK, race.ours.deadline()))
        race.other.enter("y")
        race.run(race.push, lambda race=race: (race.other.enter("z"), race.push()))
        race.heard.clear()
        race.other.leave("z")
        race.push()
        assert race.heard == [Signal(CHANGED, LOCK.address)]


def test_a_copy_does_not_replace_a_newer_one_that_is_cached_while_it_is_compared() -> None:
    cache, newest = queue_cache.QueueCache(lambda _: True), Known[QueueState](asked_at=3.0)

    class Interrupted(Known[QueueState]):
        def is_newer_than(self, other: Known[QueueState]) -> bool:
            if other is not newest:
                cache.keep("key", newest)
            return False

    cache.keep("key", Interrupted(asked_at=1.0))
    assert cache.keep("key", Known(asked_at=2.0)) is newest
    assert cache.get("key") is newest
