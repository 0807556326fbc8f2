"""One update by compare-and-swap: its retries, its pauses, and what it reports when the time is up."""

import json
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.engines.document.blocking_inbox import signals_in
from holdfast.engines.document.contents import RECENT, Format, Known, to_text
from holdfast.engines.document.documents import MOST_PAUSE_S, URGENT_ATTEMPTS, Documents, Outcome
from holdfast.engines.document.hand_over_locks import Conflict
from holdfast.engines.document.names import LAYOUT_KEY
from holdfast.engines.document.steps import Call
from holdfast.engines.document.store import Document
from holdfast.engines.document.timing import REFRESH_S
from holdfast.errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from holdfast.model import ADMITTED, WANTED, Signal
from tests.support.document_rig import START, Rig, near

COUNTER: Format[int] = Format(
    lambda count, fields: json.dumps(fields | {"count": count}), lambda fields, *_: fields["count"]
)


class Counter:
    def __init__(self, **options: Any) -> None:
        self.rig = Rig(**options)
        self.documents = Documents(self.rig.environment, "me")
        self.until = self.rig.until()
        self.kept: list[Known[int]] = []
        self.doubts: list[bool] = []
        self.overwrite(writes=5)

    def overwrite(self, writes: int) -> None:
        self.rig.replace("k", to_text(COUNTER, "name", 10, writes, ()))

    def change(self, decide: Any, known: Known[int] | None = None) -> Any:
        return self.rig.run(
            self.documents.change(
                COUNTER, "k", "name", known=known, decide=decide, keep=self.kept.append, until=self.until
            )
        )

    def add(self, known: Known[int] | None = None, **fields: Any) -> int:
        def decide(count: int, may_be_done: bool) -> Outcome[int, int]:
            self.doubts.append(may_be_done)
            return Outcome(count + 1, count + 1, **fields)

        return self.change(decide, known)


def test_each_copy_is_kept_with_the_span_of_its_request() -> None:
    counter = Counter()
    counter.rig.takes_s = {"read": 1, "write": 2}
    counter.rig.on("write k", None)
    counter.add(is_urgent=True)
    counter.add(counter.kept[-1], finds_taken=True)
    spans = [
        (known.asked_at - START, known.answered_at - START, known.writes, known.follows_own) for known in counter.kept
    ]
    assert spans == [(0, 1, 5, False), (1, 2, 5, False), (2, 4, 6, False), (4, 6, 7, True)]
    assert not counter.until.found_taken


def test_a_reply_without_a_write_rests_on_a_read() -> None:
    counter = Counter()
    assert counter.change(lambda count, _: Outcome(count, count), Known(3, 99)) == 10
    assert counter.change(lambda count, _: Outcome(None, count)) == 10
    assert counter.rig.labels == ["read k"]
    assert not counter.until.found_taken


@pytest.mark.parametrize(
    ("writes", "may_be_done"), [(1, True), (5, True), (6, False), (5 + RECENT, False), (6 + RECENT, True)]
)
@pytest.mark.parametrize("version", [0, 99])
@pytest.mark.parametrize("ending", ["late", "refused"])
def test_a_write_is_in_doubt_if_the_document_no_longer_lists_all_since(
    writes: int, may_be_done: bool, version: int, ending: str
) -> None:
    counter = Counter()
    rig = counter.rig
    rig.on("read k", rig.do, Document(to_text(COUNTER, "name", 10, writes, ()), version))
    rig.on("write k", rig.hangs(None) if ending == "late" else None, Unavailable("refused"))
    with pytest.raises(HoldfastError, match="in time" if ending == "late" else "refused") as raised:
        counter.add(is_urgent=True)
    assert counter.doubts == [False, may_be_done]
    assert raised.type is (OutcomeUnknown if may_be_done else Unavailable)


@pytest.mark.parametrize(("reply", "message"), [(None, "down"), (OutcomeUnknown("silence"), "silence")])
def test_a_write_that_cannot_be_checked_is_unknown(reply: Any, message: str) -> None:
    counter = Counter()
    counter.rig.on("write k", reply)
    counter.rig.on("read k", counter.rig.do, Unavailable("down"))
    with pytest.raises(OutcomeUnknown, match=message):
        counter.add()
    assert counter.until.has_lost_race == (reply is None)


@pytest.mark.parametrize("share", [0, 1])
def test_an_unanswered_write_stays_unknown_though_it_has_not_arrived_yet(share: float) -> None:
    counter = Counter()
    counter.rig.on("write k", counter.rig.hangs(OutcomeUnknown("silence"), share), Unavailable("refused"))
    with pytest.raises(OutcomeUnknown):
        counter.add()
    assert counter.doubts == [False, False]


def test_nothing_more_is_asked_when_the_time_is_up() -> None:
    counter = Counter()
    counter.rig.takes_s["read"] = 8
    with pytest.raises(Unavailable, match="in time"):
        counter.change(Mock(side_effect=[Outcome(None, 0), counter.rig.ask("time")]), Known(3, 99))
    assert counter.rig.labels == ["read k"]


@pytest.mark.parametrize(("is_urgent", "between"), [(True, []), (False, ["Sleep", "read k"])])
def test_only_an_urgent_write_is_retried_on_the_copy_in_its_refusal(is_urgent: bool, between: list[str]) -> None:
    counter = Counter()
    counter.rig.on("write k", Conflict(counter.rig.document("k")))
    assert counter.add(is_urgent=is_urgent) == 11
    assert counter.rig.labels == ["read k", "write k", *between, "write k"]
    assert counter.until.has_lost_race


@pytest.mark.parametrize(
    ("read_ms", "write_ms", "kind", "longest_ms"),
    [
        (10, 20, "", [20, 40, 80, 160, 300, 360, 420, 480, 500]),
        (10, 0, "", [3, 6, 9]),
        (10, 31.25, "", [20, 40]),
        (100, 0, "urgent", [200, 200]),
        (100, 0, "failing", [200, 400, 500]),
        (100, 0, "", [800, 1600, 1600]),
        (10, 500, "", [4000, 5000, 5000, 5000, 5000, 5000, 120]),
    ],
)
def test_the_pauses_after_conflicts_grow_within_their_bounds(
    read_ms: float, write_ms: float, kind: str, longest_ms: list[float]
) -> None:
    counter = Counter()
    rig = counter.rig
    counter.until = rig.until(8, 999)
    counter.documents.requests.read_s = rig.takes_s["read"] = read_ms / 1000

    def refuse(_: Call) -> Any:
        rig.now += write_ms / 1000
        return OutcomeUnknown("reset") if kind == "failing" else None

    rig.on("write k", *[refuse] * (len(longest_ms) + URGENT_ATTEMPTS * (kind == "urgent")))
    counter.add(is_urgent=kind == "urgent")
    assert rig.pauses == near([rig.random * pause_ms / 1000 for pause_ms in longest_ms])
    is_slow = longest_ms[0] > 1000 * MOST_PAUSE_S
    assert (rig.steps[-2].timeout_s == near(8)) == is_slow, "only a slow backend's pauses are not counted"


@pytest.mark.parametrize("waits", [False, True])
def test_signals_go_to_the_inboxes_of_other_clients_in_one_write_each(waits: bool) -> None:
    counter = Counter(waits=waits)
    rig = counter.rig
    counter.add(
        signals=[(to, Signal(WANTED, str(number))) for number, to in enumerate(["a", "me", None, "", "b", "a"])]
    )
    inboxes = {key: [signal.key for signal in signals_in(rig.document(key))] for key in rig.keys("bell")}
    assert inboxes == ({"bell.a": ["0", "5"], "bell.b": ["4"]} if waits else {})
    assert rig.labels.count("write bell") == len(inboxes)


def test_a_signal_is_appended_and_does_not_make_an_inbox_younger() -> None:
    counter = Counter(waits=True)
    rig = counter.rig
    rig.replace("bell.a", "id 77\nwanted x\n")
    rig.on("write bell", None, None)
    counter.add(signals=[("a", Signal(ADMITTED, "y"))])
    assert rig.labels[2:] == ["write bell", "read bell", "write bell", "Sleep", "read bell", "write bell"]
    assert rig.document("bell.a").text.endswith(" 77\nwanted x\nadmitted y\n")
    rig.on("write bell", rig.hangs(None))
    counter.add(signals=[("a", Signal(ADMITTED, "z"))])
    assert rig.labels[2:] == ["write bell"]


def test_a_document_may_have_exactly_the_backends_limit() -> None:
    size = len(to_text(COUNTER, "name", 11, 6, ("w0",)))
    assert Counter(most_bytes=size).add() == 11
    with pytest.raises(Misuse):
        Counter(most_bytes=size - 1).add()


def test_a_backend_is_checked_once_and_not_by_a_reader() -> None:
    rig = Rig()
    writer, reader = (Documents(rig.environment, inbox) for inbox in "ab")
    rig.run(writer.prepare(rig.until(), only_reads=True))
    assert rig.keys("") == []
    rig.run(writer.prepare(rig.until()))
    assert rig.keys("") == [LAYOUT_KEY]
    for passed_s, labels in [(0, ["read holdfast", "time", "read queue"]), (0, []), (REFRESH_S, ["time"])]:
        rig.now += passed_s
        rig.run(reader.prepare(rig.until(), only_reads=True))
        assert rig.labels == labels
