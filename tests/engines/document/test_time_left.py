"""The time that the document engine shows to be left of a claim."""

from __future__ import annotations

from holdfast.engines.document.timing import ROUGH
from holdfast.model import State
from tests.engines.document.test_stamps import Fleet
from tests.support.document_clients import LOCK


def test_a_claim_that_nobody_renews_is_gone_when_the_time_shown_is_over() -> None:
    store = Fleet(ROUGH)
    gone, refused = store.machine(), store.machine()
    gone.call(gone.engine.enter(LOCK, gone.claim("a", 60.0)._replace(inbox=""), False))
    assert refused.enter("b", nowait=True) is State.BUSY
    (claim,) = refused.call(refused.engine.look(LOCK)).claims
    store.let_pass(claim.remaining_s + 0.001)
    assert refused.enter("c", nowait=True) is State.ADMITTED
