"""A reader that asks for its read lock again is refused only if that would deadlock."""

import pytest

from holdfast.core.locks.nesting import _ReadAgain
from holdfast.core.locks.options import QUEUE
from holdfast.errors import Misuse
from holdfast.model import Turnstile

SHARED = Turnstile("rwlock", "x", 8)


@pytest.mark.parametrize(("may_wait", "outcome"), [(False, (Misuse, 0)), (True, (None, 1))])
def test_a_second_read_waits_behind_a_writer_only_if_the_first_can_be_released(stage, may_wait, outcome):
    first = stage.hold(SHARED)
    stage.rival(SHARED, weight=SHARED.capacity)
    second = stage.acquire(SHARED, strategy=_ReadAgain(QUEUE, lambda: may_wait))
    stage.until(1)
    stage.release(first)
    stage.remove(turnstile=SHARED)
    assert stage.finish(second).outcome == outcome


def test_a_second_read_waits_out_the_pause_after_a_loss_and_blames_no_writer(stage):
    stage.hold(SHARED)
    stage.continuity.lost("the server has restarted")
    second = stage.acquire(SHARED, strategy=_ReadAgain(QUEUE, lambda: False))
    stage.until(1)
    assert not second.done()
    assert stage.finish(second).error is None
