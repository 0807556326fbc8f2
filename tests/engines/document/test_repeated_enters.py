"""A signal does not say which place it is for, so none admits a claim that may have had another place before."""

from typing import Any

import pytest

from holdfast.engines.document.names import key_of
from holdfast.model import ADMITTED, NUDGE, Signal, State
from tests.support.document_clients import LOCK, FaultyStore, Machine

KEY = key_of("queue", "", LOCK.address)


@pytest.mark.parametrize("overtakes_the_reply", [True, False])
def test_the_signal_for_a_place_that_was_lost_during_a_repeated_write_only_wakes_the_waiter(
    overtakes_the_reply: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    store = FaultyStore()
    waiter, other = Machine(store), Machine(store)
    heard: list[Signal] = []
    observed = waiter.client.observed
    observed.deliver = heard.append
    other.enter("holder")
    backup, write = store.read(KEY, 1.0), store.write

    def admit_and_lose(key: str, text: str, version: Any, timeout_s: float) -> Any:
        monkeypatch.undo()
        write(key, text, version, timeout_s)
        other.leave("holder")
        if overtakes_the_reply:
            observed.hear(Signal(ADMITTED, "waiter"))
        write(KEY, backup.text, store.read(KEY, 1.0).version, timeout_s)
        raise TimeoutError("timed out")

    monkeypatch.setattr(store, "write", admit_and_lose)
    assert waiter.enter("waiter") is State.WAITING
    if not overtakes_the_reply:
        observed.hear(Signal(ADMITTED, "waiter"))
    assert heard == [Signal(NUDGE, "waiter")]
    assert waiter.renew("waiter") is State.WAITING
    observed.hear(Signal(ADMITTED, "waiter"))
    assert heard == [Signal(NUDGE, "waiter")] * 2, "its real turn wakes it too"


def test_the_signal_for_a_place_that_was_written_once_admits() -> None:
    store = FaultyStore()
    waiter = Machine(store)
    heard: list[Signal] = []
    waiter.client.observed.deliver = heard.append
    Machine(store).enter("holder")
    waiter.enter("waiter")
    waiter.client.observed.hear(Signal(ADMITTED, "waiter"))
    assert heard == [Signal(ADMITTED, "waiter")]
