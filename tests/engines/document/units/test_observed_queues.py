"""Which signals follow from the copies of a queue, and when it is read again."""

import dataclasses
from typing import Any
from unittest.mock import Mock, call

import pytest

from holdfast.engines.common.queue_change import ClaimQueue
from holdfast.engines.common.queue_entry import Renewal
from holdfast.engines.document.contents import QUEUE, to_text
from holdfast.engines.document.observed_queues import (
    FOLLOWED_S,
    GROWTH,
    HELD_LOOKS_PER_S,
    HELD_S,
    MOST_EARLY,
    WAITING_S,
    WATCHED_S,
    ObservedQueues,
)
from holdfast.engines.document.stamps import QueueState
from holdfast.engines.document.store import Document
from holdfast.engines.document.timing import EXACT, ROUGH
from holdfast.model import (
    ADMITTED,
    CHANGED,
    CHECK,
    NEVER_S,
    NUDGE,
    WANTED,
    Claim,
    ClaimStatus,
    Signal,
    State,
    Turnstile,
)
from tests.support.document_rig import LOCK, START, Rig, entry, near, queue_of

INBOXES = {"m": "me", "n": "me", "o": "me", "x": "a", "y": "b"}
"""The clients of the claims a and b enter again with x and y."""


class Observer:
    """A client whose claims are m, n and o. A queue is written as a word, with its holders in upper case."""

    def __init__(self, turnstile: Turnstile = LOCK, **options: Any) -> None:
        self.rig = Rig(**options)
        self.turnstile = turnstile
        self.nudges: list[float] = []
        self.signals: list[Signal] = []
        self.observed = ObservedQueues(self.rig.environment, "me", self.nudges.append)
        self.observed.deliver = self.signals.append

    def queue(self, word: str, **fields: Any) -> ClaimQueue | None:
        entries = [entry(id, INBOXES.get(id, id), admitted=id not in word, **fields) for id in word.lower()]
        return queue_of(*entries, turnstile=self.turnstile) if word else None

    def add(self, word: str, *, is_repeated: bool = False, check_in_s: float = NEVER_S, **fields: Any) -> None:
        statuses = {
            id: ClaimStatus(State.WAITING if id in word else State.ADMITTED, 7, fields.get("wanted", False), check_in_s)
            for id in "mno"
            if id in word.lower()
        }
        self.observed.add(self.turnstile, statuses, self.queue(word, **fields), is_repeated=is_repeated)

    def see(self, word: str, after_s: float = 1.0, **fields: Any) -> None:
        self.rig.now += after_s
        self.observed.observe(self.turnstile, self.queue(word, **fields), self.rig.now)

    def pushed(self, word: str, **fields: Any) -> Document:
        state = QueueState(self.queue(word, renewal=Renewal(0, ((EXACT, 1),)), **fields))
        return Document(to_text(QUEUE, LOCK.address, state, 1, ()), 1)

    @property
    def kinds(self) -> list[str]:
        return [signal.kind for signal in self.signals]

    @property
    def pause_s(self) -> float:
        assert self.nudges[-1] == self.observed.next_at()
        return self.nudges[-1] - self.rig.now


@pytest.mark.parametrize(
    ("wakes", "first", "then", "after_s", "pause_s"),
    [
        ("", "M", "Ma", 1, HELD_S),
        ("inbox", "M", "M", 1, 5 * HELD_S),
        ("push", "M", "M", 1, HELD_S),
        ("", "Am", "Am", 0, 0.125),
        ("", "Am", "Am", 4, 4 * GROWTH),
        ("", "Am", "Am", 99, WAITING_S),
        ("", "Abcm", "Abcm", 99, 3 * WAITING_S),
        ("", "Abcdefm", "Cdefm", 4, 3),
        ("inbox", "Am", "Am", 1, 5 * WAITING_S),
        ("push", "Am", "Am", 1, FOLLOWED_S),
        ("waker", "Am", "Am", 1, 5 * WAITING_S),
        ("busy waker", "Am", "Am", 99, WAITING_S),
        ("busy waker", "Abcm", "Abcm", 0, 0.5),
        ("busy waker", "Abcm", "Abcm", 4, 4 * GROWTH),
        ("busy waker", "Abcm", "Abcm", 99, 1.5 * WAITING_S),
    ],
)
def test_the_pause_between_polls_fits_the_place_and_the_way_of_waking(
    wakes: str, first: str, then: str, after_s: float, pause_s: float
) -> None:
    client = Observer(waits=wakes == "inbox")
    client.observed.least_s = 0.125
    if wakes == "push":
        client.observed.follower = Mock()
    if "waker" in wakes:
        client.observed.waker = Mock(join=Mock(return_value=wakes == "waker"))
    client.add(first)
    client.rig.random = 1
    client.see(then, after_s)
    assert client.pause_s == near(1.25 * pause_s)


def test_a_waiter_polls_after_half_of_the_time_that_its_smoothed_pace_predicts() -> None:
    client = Observer()
    client.add("Abcdem")
    client.see("Bcdem", 1)
    client.see("Cdem", 3)
    assert client.pause_s == 2


def test_many_held_locks_share_a_budget_of_polls() -> None:
    client = Observer()
    for number in range(20):
        lock = dataclasses.replace(LOCK, name=str(number))
        held = queue_of(entry(f"M{number}", "me"))
        client.observed.add(lock, {f"M{number}": ClaimStatus(State.ADMITTED, 7)}, held, is_repeated=False)
    assert client.nudges[-1] == START + 20 / HELD_LOOKS_PER_S
    assert client.observed.next_at() == START + HELD_S


@pytest.mark.parametrize(
    ("clock", "waiters", "ttl_s", "pause_s"),
    [(ROUGH, 1, 10, 1), (ROUGH, 1, 90, 3), (ROUGH, 16, 10, 2), (EXACT, 1, 10, 10)],
)
def test_a_rate_limits_waiter_polls_for_renewals_that_it_cannot_date(
    clock: str, waiters: int, ttl_s: float, pause_s: float
) -> None:
    client = Observer(Turnstile("semaphore", "rate:x", 1), waits=True)
    mine = entry("m", claim=Claim("m", 1, ttl_s, "me"), renewal=Renewal(0, ((clock, 1),)))
    queue = queue_of(
        entry("A"), mine, *(entry(f"w{number}") for number in range(1, waiters)), turnstile=client.turnstile
    )
    client.observed.add(client.turnstile, {"m": ClaimStatus(State.WAITING, 7)}, queue, is_repeated=False)
    assert client.pause_s == near(pause_s)


def test_a_holder_is_followed_instead_of_its_first_poll_and_a_failed_poll_is_repeated() -> None:
    client = Observer()
    client.observed.follower = follower = Mock()
    client.add("M")
    assert (client.observed.due(), follower.mock_calls) == ([], [])
    client.rig.now += HELD_S
    assert client.observed.due() == []
    assert client.observed.next_at() == client.rig.now + WAITING_S
    client.rig.now += 60
    assert client.observed.due() == [LOCK]
    assert client.observed.next_at() == client.rig.now + WAITING_S
    client.observed.remove(LOCK, "m")
    assert follower.mock_calls == [call.follow(LOCK), call.unfollow(LOCK)]


@pytest.mark.parametrize(("is_pushed", "pause_s"), [(False, WATCHED_S), (True, FOLLOWED_S)])
def test_a_watcher_hears_each_change_of_the_members_once(is_pushed: bool, pause_s: float) -> None:
    client = Observer()
    client.observed.follower = Mock() if is_pushed else None
    client.observed.watch(LOCK, client.queue("Ab"))
    assert client.pause_s == pause_s
    for word, changes in [("Ab", 0), ("AB", 1), ("AB", 1), ("", 2), ("", 2)]:
        client.see(word)
        assert client.signals == [Signal(CHANGED, LOCK.address)] * changes
    for _ in range(2):
        client.observed.unwatch(LOCK)
        assert client.observed.next_at() == NEVER_S


@pytest.mark.parametrize(
    ("events", "is_repeated", "kinds"),
    [
        ("add see see admitted wanted check", False, [WANTED, ADMITTED]),
        ("add see see", True, [WANTED, NUDGE]),
        ("add check wanted wanted admitted admitted see", False, [CHECK, WANTED, ADMITTED]),
        ("add wanted admitted", True, [WANTED, NUDGE]),
        ("add admitted add see", False, [ADMITTED, WANTED]),
        ("add wanted unwanted see", False, [WANTED, ADMITTED]),
        ("add unwanted", False, [ADMITTED]),
        ("add unwanted see", False, [ADMITTED, WANTED]),
        ("wanted admitted add see", False, [WANTED, NUDGE]),
        ("admitted add unwanted", True, [NUDGE, NUDGE]),
        ("hold see", False, []),
    ],
)
def test_a_signal_is_delivered_once_whichever_way_it_comes_first(
    events: str, is_repeated: bool, kinds: list[str]
) -> None:
    client = Observer()
    for event in events.split():
        if event == "add":
            client.add("Am", is_repeated=is_repeated)
        elif event == "hold":
            client.add("Ma", wanted=True)
        elif event in ("see", "unwanted"):
            client.see("M", wanted=event == "see")
        else:
            client.observed.hear(Signal(event, "m"))
    assert client.signals == [Signal(kind, "m") for kind in kinds]


@pytest.mark.parametrize("others", [MOST_EARLY - 1, MOST_EARLY])
def test_only_the_latest_early_signals_are_kept(others: int) -> None:
    client = Observer()
    for id in ["m", *map(str, range(others))]:
        client.observed.hear(Signal(ADMITTED, id))
    client.add("Am")
    assert client.observed.is_admitted(LOCK, "m") == (others < MOST_EARLY)


@pytest.mark.parametrize(
    "queue", [None, queue_of(entry("A")), queue_of(entry("m", "")), queue_of(entry("m", "me", ends_at=START + 1))]
)
def test_a_claim_that_is_gone_detached_or_expired_is_forgotten(queue: ClaimQueue | None) -> None:
    client = Observer()
    client.observed.waker = waker = Mock()
    client.add("Am")
    client.rig.now += 1
    client.observed.observe(LOCK, queue, client.rig.now)
    waker.leave.assert_called_once_with("m", may_block=False)
    client.observed.add(LOCK, {"m": ClaimStatus(State.GONE)}, queue, is_repeated=False)
    assert not client.observed.is_watched(LOCK)
    client.add("M")
    assert client.observed.is_admitted(LOCK, "m")


@pytest.mark.parametrize("word", ["", "A"])
def test_a_copy_that_may_be_older_than_a_claim_only_causes_another_poll(word: str) -> None:
    client = Observer()
    client.add("M")
    client.see(word, after_s=0)
    assert client.pause_s == near(client.observed.least_s)


@pytest.mark.parametrize(
    ("word", "left_s", "check_in_s", "checks"),
    [("Am", 3, 9, 1), ("Am", 4, 9, 0), ("Am", 3, 3.01, 0), ("Am", 3, 3.03, 1), ("Abm", 3, 9, 0)],
)
def test_the_first_waiter_is_told_if_it_would_ask_too_late(
    word: str, left_s: float, check_in_s: float, checks: int
) -> None:
    client = Observer()
    client.add(word, check_in_s=check_in_s)
    for _ in range(2):
        client.see(word, 0, ends_at=START + left_s)
    assert client.kinds == [CHECK] * checks
    client.add(word, check_in_s=check_in_s, ends_at=START + left_s)  # a renewal with an outdated status
    assert client.kinds == [CHECK] * 2 * checks


@pytest.mark.parametrize(
    ("word", "ahead"), [("Abm", "b"), ("Abnm", "b"), ("Nom", "n"), ("Ma", ""), ("An", ""), ("", "")]
)
def test_a_waiter_blocks_on_the_nearest_claim_of_another_client(word: str, ahead: str) -> None:
    client = Observer()
    client.add(word)
    assert client.observed.ahead(LOCK, "m") == ahead


@pytest.mark.parametrize(("capacity", "listens", "joins"), [(1, True, True), (2, True, False), (1, False, False)])
def test_the_waker_gets_the_first_row_of_a_listening_client_in_a_mutex(
    capacity: int, listens: bool, joins: bool
) -> None:
    client = Observer(dataclasses.replace(LOCK, capacity=capacity))
    client.observed.waker = waker = Mock()
    if not listens:
        client.observed.deliver = None
    client.add("Abmnco")
    assert waker.mock_calls == [call.join(LOCK, ["m", "n"], 1)] * joins


@pytest.mark.parametrize(
    ("words", "expects"),
    [("Abm Bm", False), ("Abm Bmx", False), ("Abm Bmx Mx", True), ("Abm Bmx Mxy", False), ("Anm Nmx Mx", False)],
)
def test_a_previous_holder_is_expected_back_if_the_one_before_has_just_returned(words: str, expects: bool) -> None:
    client = Observer()
    client.add(words.split(maxsplit=1)[0])
    for word in words.split()[1:]:
        client.see(word)
    assert client.observed.expects_return(LOCK, 1.5) == expects
    assert not client.observed.expects_return(LOCK, 1)


def test_a_pushed_copy_is_put_aside_only_far_back_and_without_new_renewals() -> None:
    client = Observer()
    assert not client.observed.skips(LOCK, client.pushed("Abcm"), 1)
    client.add("Abcdm")
    for word, renewals, skips in [
        ("Abcdm", 0, False),
        ("Bcdm", 0, True),
        ("Cdm", 0, False),
        ("Bcdm", 0, False),
        ("Bcdm", 1, False),
    ]:
        pushed = client.pushed(word, renewals=renewals)
        assert client.observed.skips(LOCK, pushed, 1) == skips
        assert client.observed.take_skipped(LOCK) == (pushed if skips else None)
        assert client.observed.take_skipped(LOCK) is None


def test_a_claim_and_a_watch_that_begin_while_the_queue_is_dropped_are_both_kept() -> None:
    client = Observer()
    client.add("M")
    dropped = client.observed._queues[LOCK.address]
    client.observed.remove(LOCK, "m")
    client.add("N")
    dropped.members = ()  # as by a `watch` in a thread that had found the queue before
    client.observed._put_back(dropped)
    assert client.pause_s == near(client.observed.least_s)
    client.see("N", wanted=True)
    assert client.kinds == [WANTED, CHANGED]
