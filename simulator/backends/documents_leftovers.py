"""Checks that the queues which a run leaves in a document store are deleted by the short jobs of a later day."""

import json
from typing import Any

from holdfast._transport.operations import run
from holdfast.engines.document.documents import Environment
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.link_operations import LinkOperations
from holdfast.engines.document.steps import Call
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.lab.checkers import Verdict
from holdfast.model import Claim, Turnstile

from .documents_link import fail
from .documents_server import DocumentServer

LATER_S = 2 * 86400.0


def check(server: DocumentServer) -> Verdict:
    """Let one job for each queue use a new name in a copy of the store, two days apart. Only the last name may stay."""
    verdict, store = Verdict("leftovers"), MemoryStore()
    for key in server.store.list("", "", 0.0):
        document = server.store.read(key, 0.0)
        assert document is not None
        # Without a clock, only a client that watches a claim can tell that it is dead.
        if server.features.clock or not key.startswith("queue.") or "claims" not in json.loads(document.text):
            store.write(key, document.text, None, 0.0)
    verdict.checked = len(store.list("queue.", "", 0.0))
    for number in range(1 + verdict.checked):
        _job(server, store, f"job {number}", server.clock.wall() + LATER_S * (1 + number))
    if len(left := store.list("queue.", "", 0.0)) > 1:
        verdict.add("stays behind", f"{len(left)} queues stay in the store, such as {left[-1]}")
    return verdict


def _job(server: DocumentServer, store: MemoryStore, name: str, wall: float) -> None:
    def exchange(step: Any) -> Any:
        assert isinstance(step, Call)
        if step.method in ("time", "rough_time"):
            return server.told(step.method, wall)
        return getattr(store, step.method)(*step.args, step.timeout_s)

    link = LinkOperations(Environment(lambda: 7.0, lambda: wall, lambda: 0.5, name, server.new_id), "", name, fail)
    engine, lock = DocumentEngine(store), Turnstile("lock", name, 1)
    run(link.call(engine.enter(lock, Claim(name, 1, 15.0, name), False), 10.0), exchange)
    run(link.call(engine.leave(lock, name, False), 10.0), exchange)
    run(link.close(), exchange)
