"""When a client deletes the queues that it has emptied, and those that others have left behind."""

import dataclasses
from typing import Any

import pytest

from holdfast.contract import TOMBSTONE_S
from holdfast.engines.common.queue_change import ClaimQueue, Tombstone
from holdfast.engines.common.queue_entry import Renewal
from holdfast.engines.document import queue_cache, sweeper, unused_queues
from holdfast.engines.document.cleaning import SPARE_S, keep_s
from holdfast.engines.document.contents import QUEUE, Known, to_text
from holdfast.engines.document.documents import Documents
from holdfast.engines.document.queue_cache import QueueCache
from holdfast.engines.document.stamps import QueueState
from holdfast.engines.document.sweeper import MISSES, MOST_OWED, SWEEP_S, Sweeper
from holdfast.engines.document.timing import DRIFT_SHARE, EXACT, ROUGH
from holdfast.engines.document.unused_queues import CREATING_S, REST_S, REST_WITHOUT_CLOCK_S, RETRY_S, UnusedQueues
from holdfast.errors import Unavailable
from holdfast.model import NEVER_S
from tests.support.document_rig import DATE, LOCK, START, Rig, entry, near, queue_of

NOW_US = int((START + DATE) * 1e6)


class Cleaner:
    def __init__(self, clock: str | None = EXACT) -> None:
        self.rig = rig = Rig(clock)
        self.nudges: list[float] = []
        self.documents = Documents(rig.environment, "me")
        self.cache = QueueCache(lambda _: False)
        self.sweeper = Sweeper(self.documents, "queue.", rig.environment.random)
        self.unused = UnusedQueues(self.documents, self.cache, self.sweeper, self.nudges.append)
        rig.run(self.documents.prepare(rig.until()))

    def store(
        self, name: str, token: int = NOW_US, queue: ClaimQueue | None = None, **fields: Any
    ) -> Known[QueueState]:
        state = QueueState(queue, token, shift_s=DATE, **fields)
        self.rig.replace(f"queue.{name}", to_text(QUEUE, LOCK.address, state, 2, ()))
        return self.cache.keep(
            f"queue.{name}", Known(state, self.rig.document(f"queue.{name}").version, 2, is_own=True)
        )

    def note(self, name: str, known: Known[QueueState]) -> None:
        self.unused.note(f"queue.{name}", known, is_left=False)

    def step(self) -> list[str]:
        self.rig.run(self.unused.delete_next(self.rig.until()))
        return self.rig.labels

    def sweep(self, created: str = "new") -> list[str]:
        """Do a whole sweep, and return the names that it has read."""
        self.sweeper.owe(f"queue.{created}")
        read = []
        while self.sweeper.at < NEVER_S:
            self.rig.now = self.sweeper.at
            if self.step()[:1] == ["read queue"]:
                read.append(self.rig.steps[0].args[0].removeprefix("queue."))
        return read


@pytest.mark.parametrize(
    ("clock", "fields", "floor", "wait_s"),
    [
        (EXACT, {"token": 1}, 0, REST_S),
        (ROUGH, {}, 0, REST_WITHOUT_CLOCK_S),
        (EXACT, {"token": 0}, 0, CREATING_S),
        (EXACT, {"token": NOW_US + 5_000_000}, 0, REST_S + 5),
        (EXACT, {"token": NOW_US + 5_000_000}, NOW_US + 2_000_000, REST_S + 3),
        (EXACT, {"tombstones": {"t": Tombstone(START, True)}}, 0, TOMBSTONE_S),
        (None, {"token": 0, "tombstones": {"t": Tombstone(START, True)}}, 0, REST_WITHOUT_CLOCK_S),
    ],
)
def test_an_empty_queue_is_deleted_when_it_has_rested(
    clock: str | None, fields: dict[str, Any], floor: int, wait_s: float
) -> None:
    cleaner = Cleaner(clock)
    cleaner.documents.floor.token = floor
    known = cleaner.store("a", **fields)
    cleaner.note("a", known)
    cleaner.rig.now += wait_s
    cleaner.note("a", known)
    assert cleaner.nudges == [cleaner.unused.next_at()] == near([START + wait_s * (1 + DRIFT_SHARE)])
    assert cleaner.step() == []
    cleaner.rig.now = cleaner.unused.next_at()
    cleaner.step()
    assert (cleaner.rig.keys("queue"), cleaner.cache.get("queue.a"), cleaner.unused.next_at()) == ([], None, NEVER_S)


@pytest.mark.parametrize(
    "later", [Known(), *(Known(QueueState(queue_of(entry("A"))), version, 1) for version in (0, 99))]
)
def test_a_queue_that_is_gone_or_used_again_is_not_deleted(later: Known[QueueState]) -> None:
    cleaner = Cleaner()
    cleaner.note("a", cleaner.store("a"))
    cleaner.note("a", later)
    assert cleaner.unused.next_at() == NEVER_S


def test_a_failed_deletion_is_repeated_and_its_floor_covers_all_that_are_not_ahead() -> None:
    cleaner = Cleaner()
    for name, ahead_us in {"a": 0, "b": 1_000_000, "c": 1_000_001}.items():
        cleaner.note(name, cleaner.store(name, NOW_US + ahead_us))
    cleaner.rig.now += 5
    cleaner.sweeper.at = START
    cleaner.rig.on("delete queue", cleaner.rig.hangs(Unavailable("down")))
    with pytest.raises(Unavailable):
        cleaner.step()
    assert cleaner.documents.floor.token == NOW_US + 1_000_000
    assert cleaner.unused.next_at() == cleaner.rig.now + RETRY_S
    for _ in range(3):
        assert "list queue" not in cleaner.step()
    assert cleaner.rig.keys("queue") == []


def test_too_many_empty_queues_are_left_to_a_sweep(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(unused_queues, "UNUSED_KEPT", 1)
    cleaner = Cleaner(ROUGH)
    for name in "ab":
        assert cleaner.sweeper.at == NEVER_S
        cleaner.note(name, cleaner.store(name))
    assert cleaner.nudges[-1] == START + SWEEP_S
    assert cleaner.sweep() == ["a"]


def test_a_sweep_is_due_after_the_first_new_queue_or_at_once_if_many_are_left_to_it() -> None:
    cleaner = Cleaner()
    created = Known(QueueState(queue_of(entry("A"))), 1, 1, is_own=True)
    for is_left in [True] * (MOST_OWED // MISSES) + [False]:
        cleaner.unused.note("queue.a", created, is_left=is_left)
        assert cleaner.nudges[-1] == START + SWEEP_S
        cleaner.rig.now += 1
    cleaner.unused.note("queue.a", created, is_left=True)
    assert cleaner.nudges[-1] == cleaner.rig.now
    cleaner.sweep()
    assert not cleaner.sweeper.is_behind


def test_a_sweep_ends_after_a_few_queues_that_stay_and_the_next_begins_anew() -> None:
    cleaner = Cleaner()
    for name in "aBcdef":
        cleaner.store(name.lower(), 1 if name.isupper() else 2 * NOW_US)
    assert cleaner.sweep() == ["a", "b", "c", "d"]
    assert cleaner.sweep() == ["a", "c", "d"]


def test_sweeps_go_through_all_pages_and_the_first_also_looks_near_its_own_name(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sweeper, "FULL_LIST", 2)
    cleaner = Cleaner()
    cleaner.rig.random = 0
    cleaner.rig.on("list queue", *[lambda step: cleaner.rig.do(step)[:2]] * 9)
    for name in ["a", "b", "c", "d", "job-1"]:
        cleaner.store(name, 2 * NOW_US)
    assert cleaner.sweep("job-2") == ["a", "b", "job-1"]
    assert cleaner.sweep("job-2") == ["c", "d", "job-1"]


@pytest.mark.parametrize(
    ("clock", "fields", "stays_s"),
    [
        (EXACT, {}, 5),
        (ROUGH, {}, 5),
        (None, {}, SPARE_S),
        (EXACT, {"tombstones": {"t": Tombstone(START + 20, True)}}, 20),
        (ROUGH, {"tombstones": {"t": Tombstone(START + 20, True)}}, 20 + SPARE_S),
        (EXACT, {"queue": queue_of(entry("A", renewal=Renewal(0, ((EXACT, START + DATE),))))}, 10),
    ],
)
def test_a_sweep_waits_for_claims_tombstones_and_the_rest(
    clock: str | None, fields: dict[str, Any], stays_s: float
) -> None:
    cleaner = Cleaner(clock)
    rig = cleaner.rig
    if clock:
        rig.wall_shift_s += 77
    cleaner.store("a", **fields)
    rig.now += stays_s - 0.5
    assert not rig.run(cleaner.sweeper.delete("queue.a", rig.until(), 5))
    assert rig.labels == ["read queue"]
    rig.now += 0.5
    for _ in range(2):
        assert rig.run(cleaner.sweeper.delete("queue.a", rig.until(), 5))
    assert rig.keys("queue") == []
    assert cleaner.documents.floor.token == NOW_US + ((stays_s - 5) * 1e6 if clock else 0)


@pytest.mark.parametrize(
    ("key", "text", "kept_s"),
    [
        ("bell.a", "", SPARE_S),
        ("cell.a", "{}", None),
        ("queue.a", "{}", SPARE_S),
        ("queue.a", '{"claims":[{"ttl":5},{"ttl":9}]}', SPARE_S + 9),
    ],
)
def test_a_backend_that_expires_documents_keeps_them_beyond_all_leases(
    key: str, text: str, kept_s: float | None
) -> None:
    assert keep_s(key, text) == kept_s


def test_the_cache_drops_the_least_recently_used_queue_that_is_not_needed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_cache, "QUEUES_KEPT", 3)
    cache = QueueCache(lambda turnstile: turnstile.name == "n")
    for name, kept in zip("abnacdef", ["a", "ab", "abn", "abn", "acn", "acdn", "den", "efn"], strict=True):
        queue = None if name == "b" else queue_of(entry("A"), turnstile=dataclasses.replace(LOCK, name=name))
        cache.keep(name, Known(QueueState(queue)))
        assert "".join(filter(cache.get, "abcdefn")) == kept


def test_the_cache_keeps_more_queues_with_claims_than_empty_ones() -> None:
    cache = QueueCache(lambda _: False)
    for number in range(3000):
        cache.keep(f"used {number}", Known())
        cache.keep(f"used {number}", Known(QueueState(queue_of(entry("A"))), asked_at=1.0))
        cache.keep(f"empty {number}", Known(QueueState(None)))
    assert all(cache.get(f"used {number}") for number in range(3000))
    assert [number for number in range(3000) if cache.get(f"empty {number}")] == list(range(3000))[-1024:]
