"""How much time each request gets, when it is sent again, and which pauses are kept."""

import contextlib

import pytest

from holdfast.engines.document import requests
from holdfast.engines.document.requests import LONGEST, Requests
from holdfast.engines.document.steps import LEAST_CALL_S, Call, Sleep
from holdfast.engines.document.store import Throttled
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.model import NEVER_S
from tests.support.document_rig import START, Rig, near

WRITE = ("write", "k", "text", None)


def start(write_every_s: float = 0.0) -> tuple[Rig, Requests]:
    rig = Rig()
    return rig, Requests(rig.clock, rig.environment.random, write_every_s)


@pytest.mark.parametrize(
    ("timeout_s", "patience_s", "most_s"), [(8, 0, 8), (8, 20, 20), (8, 999, 8 * LONGEST), (0.5, 999, LONGEST)]
)
def test_a_deadline_grows_up_to_its_limit_and_never_shrinks(timeout_s: float, patience_s: float, most_s: float) -> None:
    until = Rig().until(timeout_s, patience_s)
    assert not until.extend(0.5)
    assert until.left_s == timeout_s
    assert until.extend(1000) == (most_s > timeout_s)
    assert until.left_s == most_s


@pytest.mark.parametrize(("passed_s", "wish_s", "pause_s"), [(0, 1, 1), (2, 7, 3), (9, 1, LEAST_CALL_S)])
def test_a_pause_leaves_time_for_a_request(passed_s: float, wish_s: float, pause_s: float) -> None:
    rig = Rig()
    until = rig.until()
    rig.now += passed_s
    assert until.pause(wish_s) == Sleep(pause_s)
    assert until.expected_at == rig.now + pause_s


@pytest.mark.parametrize(
    ("method", "error", "passed_s", "share", "patience_s", "timeouts"),
    [
        ("write", OutcomeUnknown, 0, 1, 99, [8, 4, 16]),
        ("delete", OutcomeUnknown, 4, 1, 99, [4, 4, 16]),
        ("write", OutcomeUnknown, 5, 1, 99, [3, 8, 16]),
        ("write", OutcomeUnknown, 0, 0.25, 99, [8]),
        ("write", OutcomeUnknown, 0, 1, 0, [8]),
        ("read", OutcomeUnknown, 5, 1, 99, [3]),
        ("read", Unavailable, 4, 1, 99, [4]),
        ("read", Unavailable, 5, 1, 99, [3, 8]),
        ("read", Unavailable, 5, 1, 0, [3]),
    ],
)
def test_a_timed_out_write_or_late_request_is_sent_once_more(
    method: str, error: type[Exception], passed_s: float, share: float, patience_s: float, timeouts: list[float]
) -> None:
    rig, sender = start()
    until = rig.until(8, patience_s)
    rig.now += passed_s
    rig.on(f"{method} k", rig.hangs(error("silence"), share), "reply")
    is_given_up = len(timeouts) == 1
    with pytest.raises(error) if is_given_up else contextlib.nullcontext():
        assert rig.run(sender.ask(until, method, "k")) == "reply"
    assert [step.timeout_s for step in rig.steps] == timeouts
    assert until.is_failing == is_given_up
    assert until.may_have_written == (method != "read")
    assert sender.unanswered_at == (rig.now if error is OutcomeUnknown else -NEVER_S)


def test_each_write_that_an_operation_sends_again_gets_twice_as_long_as_the_last() -> None:
    rig, sender = start()
    until = rig.until(8, 999)
    for timeout_s in (16, 32, 64):
        rig.on("write k", rig.hangs(OutcomeUnknown("silence")), rig.hangs(OutcomeUnknown("silence")))
        with pytest.raises(OutcomeUnknown):
            rig.run(sender.ask(until, "write", "k"))
        assert rig.steps[-1] == Call("write", ("k",), timeout_s)


@pytest.mark.parametrize(("passed_s", "resends", "is_given"), [(3, True, False), (4, True, True), (8, False, False)])
def test_a_second_chance_needs_half_the_timeout_to_be_over(passed_s: float, resends: bool, is_given: bool) -> None:
    rig = Rig()
    until = rig.until(8, 99)
    until.resends = resends
    rig.now += passed_s
    assert until.second_chance(1) == is_given


@pytest.mark.parametrize(("write_s", "timeout_s"), [(4, 8), (5, 16)])
def test_only_a_write_gets_more_time_after_a_slow_write(write_s: float, timeout_s: float) -> None:
    rig, sender = start()
    rig.takes_s["write"] = write_s
    rig.run(sender.ask(rig.until(), *WRITE))
    assert next(sender.ask(rig.until(8, 99), "read", "k")) == Call("read", ("k",), 8)
    until = rig.until(8, 99)
    assert next(sender.ask(until, *WRITE)) == Call("write", WRITE[1:], timeout_s)
    assert until.expected_at == rig.now + 2 * write_s


def test_the_time_of_a_read_is_a_moving_average_of_reads_alone() -> None:
    rig, sender = start()
    sender.read_s = 1
    rig.takes_s = {"read": 5, "time": 3}
    until = rig.until()
    rig.run(sender.ask(until, "read", "k"))
    assert until.expected_at == START + 2
    rig.run(sender.ask(until, "time"))
    assert (sender.read_s, sender.write_s) == (1.5, 0)


def test_after_a_failure_only_an_answered_write_extends_the_deadline() -> None:
    rig, sender = start()
    rig.takes_s = {"read": 1, "write": 1}
    until = rig.until(8, 99)
    until.is_failing = True
    rig.run(sender.ask(until, "read", "k"))
    assert until.left_s == 7
    rig.run(sender.ask(until, *WRITE))
    assert until.left_s == 8


@pytest.mark.parametrize(("asked_s", "pause_s"), [(0, requests.LEAST_PAUSE_S), (2, 2), (1e6, requests.LONGEST_PAUSE_S)])
def test_a_throttled_request_is_repeated_after_a_bounded_pause_with_jitter(asked_s: float, pause_s: float) -> None:
    rig, sender = start()
    rig.on("read k", Throttled(pause_s=asked_s))
    rig.run(sender.ask(rig.until(400), "read", "k"))
    assert rig.pauses == near([1.25 * pause_s])


def test_writes_of_one_document_keep_their_distance() -> None:
    rig, sender = start(write_every_s=2)
    for request, pauses in [(WRITE, []), (("read", "k"), []), (("read", "k"), []), (WRITE, [2])]:
        rig.run(sender.ask(rig.until(), *request))
        assert rig.pauses == pauses
    with pytest.raises(Throttled):
        rig.run(sender.ask(rig.until(2), *WRITE))
    rig.now += 2
    rig.run(sender.ask(rig.until(), *WRITE))
    assert rig.pauses == []


def test_only_pauses_that_are_over_are_forgotten(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(requests, "PAUSES_KEPT", 2)
    rig, sender = start(write_every_s=2)
    for key in "abc":
        rig.run(sender.ask(rig.until(), "delete", key, 1))
        rig.now += 1
    assert [key for _, key in sender._pauses] == ["b", "c"]
