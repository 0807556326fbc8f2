"""The lines in which a router names its failed nodes."""

import logging
import threading

import pytest

from holdfast.routing.failure_log import QUIET_S, log
from tests.routing.fleet import FIVE, Fleet

AVOIDS = "the router cache avoids the node a: ConnectionRefusedError: refused"
IS_BACK = "the router cache finds that the node a is back"


@pytest.fixture
def fleet(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> Fleet:
    caplog.set_level(logging.INFO, "holdfast.route")
    fleet.open(name="cache", hooks=[], failures=1, warm_s=0)
    return fleet


def call_for(fleet: Fleet, seconds: float, *, refusing: str) -> None:
    fleet.refuse(*refusing)
    for _ in range(int(seconds)):
        fleet.now += 1
        fleet.answer(fleet.key_of("a"))


def test_a_long_outage_has_one_warning_and_one_line_at_its_end(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    call_for(fleet, 3 * QUIET_S, refusing="a")
    call_for(fleet, 5, refusing="")
    assert [entry[1:] for entry in caplog.record_tuples] == [(logging.WARNING, AVOIDS), (logging.INFO, IS_BACK)]


def test_an_error_without_a_message_is_named_by_its_class(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    fleet.errors = {"a": TimeoutError()}
    fleet.answer(fleet.key_of("a"))
    assert caplog.messages == ["the router cache avoids the node a: TimeoutError"]


def test_a_flapping_node_is_quiet_but_is_named_if_it_stays_down(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    for _ in range(10):
        call_for(fleet, 2, refusing="a")
        call_for(fleet, 2, refusing="")
    assert caplog.messages == [AVOIDS, IS_BACK]
    call_for(fleet, QUIET_S, refusing="a")
    call_for(fleet, 2, refusing="")
    assert caplog.messages[2:] == [f"{AVOIDS} (it is flapping; outages since the last warning: 9)", IS_BACK]


def test_if_all_nodes_fail_each_is_named_and_none_is_back(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    fleet.refuse(*FIVE)
    for key in range(100):
        fleet.answer(key)
    assert [record.levelno for record in caplog.records] == [logging.WARNING] * 5
    assert "cannot avoid the failing node" in caplog.messages[-1]


def test_a_line_shows_no_password(fleet: Fleet, caplog: pytest.LogCaptureFixture) -> None:
    fleet.errors = {"a": ConnectionError("redis://user:hunter2@cache\nis down")}
    fleet.call(fleet.key_of("a"))
    (message,) = caplog.messages
    assert "hunter2" not in message
    assert "\n" not in message


def test_a_slow_log_does_not_block_other_threads(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    seen: list[list[str]] = []

    def look_from_another_thread(_: logging.LogRecord) -> None:
        thread = threading.Thread(target=lambda: seen.append(list(fleet.router.avoided())))
        thread.start()
        thread.join(10)
        assert seen

    monkeypatch.setattr(log, "handle", look_from_another_thread)
    call_for(fleet, 1, refusing="a")
    assert seen == [["a"]]
