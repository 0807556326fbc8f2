"""Senders give up in time, and inboxes that nobody hears do not stay in the store."""

import threading
import time
from typing import Any

import holdfast
from holdfast._transport.operations import run
from holdfast.engines.document import blocking_inbox
from holdfast.engines.document.client import DocumentClient
from holdfast.engines.document.documents import Environment
from holdfast.engines.document.links import call_backend
from holdfast.engines.document.names import inbox_key
from holdfast.engines.document.requests import Deadline
from holdfast.engines.document.steps import Call, Sleep
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.lab.servers import eventually
from holdfast.model import WANTED, Signal
from tests.support.document_clients import LOCK, Machine


def ring(store: MemoryStore, inbox: str, wall: float) -> None:
    def ask(method: str, *args: object):  # type: ignore[no-untyped-def]
        return (yield Call(method, args, 1))

    run(
        blocking_inbox.send(ask, lambda _: Sleep(0.0), lambda: "id", wall, inbox, [Signal(WANTED, "claim")]),
        lambda step: call_backend(store, step) if isinstance(step, Call) else None,
    )


def test_a_sender_that_never_gets_its_write_in_backs_off_and_stops_at_its_deadline() -> None:
    now, refused = 0.0, 0

    class Refusing(MemoryStore):
        def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
            nonlocal refused
            refused += key.startswith(inbox_key(""))
            return None if key.startswith(inbox_key("")) else super().write(key, text, version, timeout_s)

    store = Refusing()
    holder, waiter = Machine(store), Machine(store)
    holder.enter("a")
    waiter.enter("b")
    environment = Environment(lambda: now, time.time, lambda: 0.5, "machine", lambda: str(now), waits=True)
    client, until = DocumentClient(environment, "", "own", lambda _: None), Deadline(lambda: now, 5.0)

    def exchange(step: Any) -> Any:
        nonlocal now
        now += step.pause_s if isinstance(step, Sleep) else 0.001
        return call_backend(store, step) if isinstance(step, Call) else None

    assert run(holder.engine.leave(LOCK, "a", False).body(client, until), exchange)
    assert 5.0 <= now < 5.1
    assert 10 < refused < 100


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
