"""A renewal that loses races for its queue's document."""

from typing import Any

import pytest

from holdfast.engines.document.documents import URGENT_ATTEMPTS
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.model import State
from tests.support.document_clients import Machine


def test_a_renewal_stops_pausing_once_its_waiter_is_admitted(monkeypatch: pytest.MonkeyPatch) -> None:
    store = MemoryStore()
    holder, waiter = Machine(store), Machine(store)
    assert (holder.enter("first"), waiter.enter("second")) == (State.ADMITTED, State.WAITING)
    write = store.write
    lost_while_waiting = URGENT_ATTEMPTS + 1
    tried_at: list[float] = []

    def contested_write(*arguments: Any) -> Any:
        tried_at.append(waiter.now)
        if len(tried_at) == lost_while_waiting:
            with monkeypatch.context() as uncontested:
                uncontested.setattr(store, "write", write)
                holder.leave("first")
        return write(*arguments) if len(tried_at) > lost_while_waiting + URGENT_ATTEMPTS else None

    monkeypatch.setattr(store, "write", contested_write)
    waiter.now += 3
    assert waiter.renew("second") is State.ADMITTED
    # A pause is all that moves the waiter's clock.
    assert len(set(tried_at[:lost_while_waiting])) == lost_while_waiting
    assert tried_at[lost_while_waiting:] == [tried_at[-1]] * (URGENT_ATTEMPTS + 1)
