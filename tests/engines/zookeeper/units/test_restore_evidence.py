"""What a client's earlier writes prove about the server that it connects to."""

from types import SimpleNamespace
from typing import Any

import pytest

from holdfast import Unavailable
from holdfast._transport.operations import run
from holdfast.engines.zookeeper.errors import Overloaded, exceptions
from holdfast.engines.zookeeper.history import SeenWrites
from holdfast.engines.zookeeper.state import SessionState
from holdfast.engines.zookeeper.target import target_at

STATE = SessionState(target_at("zookeeper://a"), "")
WRITTEN = (1 << 32) + 50
NEXT_EPOCH = (2 << 32) + 1


def stat(zxid: int, created_ms: int = 1000) -> SimpleNamespace:
    return SimpleNamespace(mzxid=zxid, ctime=created_ms)


@pytest.fixture
def history() -> SeenWrites:
    history = SeenWrites()
    history.start_from(WRITTEN)
    run(history.write_canary(STATE, WRITTEN, "life"), lambda _: [stat(WRITTEN)])
    return history


@pytest.mark.parametrize(
    ("zxid", "life", "reply", "is_restored"),
    [
        (WRITTEN + 1, "life", stat(WRITTEN), False),
        (WRITTEN, "life", stat(WRITTEN), True),
        (NEXT_EPOCH, "life", stat(WRITTEN + 1), False),
        (NEXT_EPOCH, "life", stat(WRITTEN - 1), True),
        (NEXT_EPOCH, "life", None, True),
        (WRITTEN + 9, "life", stat(WRITTEN + 1, created_ms=2000), True),
        (NEXT_EPOCH, "life", exceptions.NoAuthError(), False),
        (NEXT_EPOCH, "another life", None, False),
    ],
)
def test_only_a_missing_write_shows_a_restore(
    history: SeenWrites, zxid: int, life: str, reply: Any, is_restored: bool
) -> None:
    assert run(history.shows_restore(STATE, history.seen(), zxid, life), lambda _: [reply]) is is_restored


def test_a_restore_that_one_session_has_reported_is_not_reported_by_another(history: SeenWrites) -> None:
    before = history.seen()
    history.forget()
    for seen in (before, history.seen()):
        assert not run(history.shows_restore(STATE, seen, 1, "life"), lambda _: [None])


def test_a_throttled_creation_is_retried_instead_of_going_on_without_a_canary(history: SeenWrites) -> None:
    missing = exceptions.NoNodeError()
    replies = iter([[missing], [exceptions.ThrottledOpError(), missing]])
    with pytest.raises(Overloaded):
        run(history.write_canary(STATE, NEXT_EPOCH, "life"), lambda _: next(replies))


def test_a_broken_connection_proves_nothing_and_keeps_the_canary(history: SeenWrites) -> None:
    seen = history.seen()
    with pytest.raises(Unavailable):
        run(history.shows_restore(STATE, seen, NEXT_EPOCH, "life"), lambda _: [exceptions.ConnectionLoss()])
    with pytest.raises(Unavailable):
        run(history.write_canary(STATE, NEXT_EPOCH, "life"), lambda _: [exceptions.ConnectionLoss()])
    assert history.seen() == seen
