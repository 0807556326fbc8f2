"""The storm's observer shows a queue as it is now, and does not repair it."""

import holdfast
from holdfast._runtime.threads import drive
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.lab.servers import eventually
from holdfast.lab.storm.observer import peek
from holdfast.model import Claim, Turnstile

LOCK = Turnstile("lock", "x", 1)


def test_a_peek_at_a_store_shows_whose_turn_it_is_and_writes_nothing() -> None:
    store = MemoryStore()
    with holdfast.connect(store) as member, holdfast.connect(store) as observer:
        engine = member.session.engine

        def queue() -> list[tuple[str, bool]]:
            found = drive(observer.session.call(peek(observer.session.engine, LOCK)))
            return [(claim.id, claim.admitted) for claim in found.claims]

        assert queue() == []
        for id in ("dies", "sleeps"):
            drive(member.session.call(engine.enter(LOCK, Claim(id, 1, 60.0), False)))
        assert queue() == [("dies", True), ("sleeps", False)]
        (last_renewal,) = engine.renew([(LOCK, Claim("dies", 1, 0.05))])
        drive(member.session.call(last_renewal))
        before = dict(store._documents)
        eventually(lambda: queue() == [("sleeps", True)])
        assert store._documents == before
