"""Hooks and metrics learn that a claim is held back."""

import logging
import re

import pytest

from holdfast import AcquireTimeout, hooks, testing
from holdfast._util import clock
from tests.core.test_continuity import forget, watched
from tests.support.lease_lives import Observed, ended

UNTIL = "holdfast_held_back_until_timestamp_seconds"


def test_every_hook_hears_of_it_once(caplog: pytest.LogCaptureFixture) -> None:
    events: list[hooks.Event] = []
    with caplog.at_level(logging.WARNING), testing.client(hooks=[events.append]) as hf:
        watched(hf)
        forget(hf)
        with hf.lock("x", ttl_s=3, timeout_s=60):
            pass
    assert ended(events) == ["held_back waiting held released"]
    event = events[0]
    assert isinstance(event, hooks.HeldBackEvent)
    assert (event.why, event.left_s) == ("it was restarted, restored or replaced", pytest.approx(3.06, abs=0.05))
    assert re.search(r"held back .*until \d\d:\d\d:\d\d UTC", caplog.text)


def test_the_metrics_say_until_when_and_count_no_waiter_that_has_left() -> None:
    observed = Observed()
    with testing.client(hooks=observed.hooks) as hf:
        watched(hf)
        forget(hf)
        began = clock.wall()
        assert hf.lock("x").try_acquire() is None
        with pytest.raises(AcquireTimeout):
            hf.lock("x").acquire(timeout_s=1)
        assert began + 14 < (observed.value(UNTIL) or 0) <= clock.wall() + 15
        (point,) = observed.points("holdfast.lease.held_back.remaining")
        assert 0 < point.value <= 15
        assert (observed.count("held_back"), observed.value("holdfast_leases_waiting")) == (2, 0)
        assert {point.value for point in observed.points("holdfast.lease.count")} == {0}
        with hf.lock("x", timeout_s=60):
            assert observed.value(UNTIL) == 0
            assert [point.value for point in observed.points("holdfast.lease.held_back.remaining")] == [0]
