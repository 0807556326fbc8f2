"""The time that the document engine shows to be left of a claim."""

import pytest

from holdfast.engines.document.timing import EXACT, ROUGH
from holdfast.model import State
from tests.engines.document.test_stamps import Fleet
from tests.support.document_clients import LOCK
from tests.support.listing import listed


def test_a_claim_that_nobody_renews_is_gone_when_the_time_shown_is_over() -> None:
    store = Fleet(ROUGH)
    gone, refused = store.machine(), store.machine()
    gone.call(gone.engine.enter(LOCK, gone.claim("a", 60.0)._replace(inbox=""), False))
    assert refused.enter("b", nowait=True) is State.BUSY
    (claim,) = refused.call(refused.engine.look(LOCK)).claims
    store.let_pass(claim.remaining_s + 0.001)
    assert refused.enter("c", nowait=True) is State.ADMITTED


@pytest.mark.parametrize("clock", [EXACT, ROUGH])
def test_a_listing_shows_a_renewed_lock_although_the_reply_is_read_late(clock, monkeypatch) -> None:
    store = Fleet(clock)
    holder, viewer = store.machine(), store.machine()
    claim = holder.claim("a", 6.0)
    holder.call(holder.engine.enter(LOCK, claim, False))
    assert listed(viewer.call, viewer.engine) == [LOCK]
    read = store.read

    def read_and_pause(key, *arguments):
        reply = read(key, *arguments)
        if key.startswith("queue."):
            monkeypatch.setattr(store, "read", read)
            for _ in range(2):
                store.let_pass(4.0)
                for renewal in holder.engine.renew([(LOCK, claim)]):
                    assert holder.call(renewal)["a"].state is State.ADMITTED
        return reply

    monkeypatch.setattr(store, "read", read_and_pause)
    assert listed(viewer.call, viewer.engine) == [LOCK]
