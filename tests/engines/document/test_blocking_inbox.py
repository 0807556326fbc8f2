"""Senders give up in time, and inboxes that nobody hears do not stay in the store."""

from __future__ import annotations

import threading
import time

import holdfast
from holdfast._transport.operations import run
from holdfast.engines.document import blocking_inbox
from holdfast.engines.document.links import call_store
from holdfast.engines.document.requests import Deadline
from holdfast.engines.document.steps import Call
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.lab.servers import eventually
from holdfast.model import WANTED, Signal


def ring(store: MemoryStore, inbox: str, wall: float) -> None:
    def ask(method: str, *args: object):  # type: ignore[no-untyped-def]
        return (yield Call(method, args, 1))

    run(
        blocking_inbox.send(ask, Deadline(time.monotonic, 60), lambda: "id", wall, inbox, [Signal(WANTED, "claim")]),
        lambda call: call_store(store, call),
    )


def test_a_sender_that_never_gets_its_write_in_stops_at_its_deadline() -> None:
    asked: list[str] = []

    def refuse(method: str, *_: object):  # type: ignore[no-untyped-def]
        asked.append(method)
        yield from ()

    until = Deadline(lambda: len(asked), 40)
    assert list(blocking_inbox.send(refuse, until, lambda: "id", 0.0, "other", [Signal(WANTED, "claim")])) == []
    assert asked.count("write") == 21


def test_a_holder_that_never_listened_deletes_its_inbox_when_it_is_closed() -> None:
    store = MemoryStore()
    with holdfast.connect(store, patience_s=60) as hf, hf.lock("x"):
        (inbox,) = store.read(store.list("queue.", "", 1)[0], 1).text.split('"inbox":"')[1:]  # type: ignore[union-attr]
        ring(store, inbox.partition('"')[0], time.time())
    assert store.list("bell.", "", 1) == []


def test_a_waiter_deletes_the_old_inboxes_of_others_and_leaves_the_new_ones() -> None:
    store, now = MemoryStore(), time.time()
    ring(store, "-new", now)
    for wall in (now - 3600, now):  # writing again does not make an inbox younger
        ring(store, "-old", wall)
    store.write("bell.-undated", "id\nwanted claim\n", None, 1)
    with holdfast.connect(store, patience_s=60) as one, holdfast.connect(store, patience_s=60) as other:
        waiter = threading.Thread(target=lambda: other.lock("x").acquire().release())
        with one.lock("x"):
            waiter.start()
            eventually(lambda: store.read("bell.-undated", 1) is None)
        waiter.join()
    assert store.list("bell.-", "", 1) == ["bell.-new"]
    assert blocking_inbox.signals_in(store.read("bell.-new", 1)) == [Signal(WANTED, "claim")]  # type: ignore[arg-type]
