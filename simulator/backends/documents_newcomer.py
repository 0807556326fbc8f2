"""Checks that a machine which has never seen a queue finds its dead claims expired at its first try."""

import json
from collections.abc import Sequence
from typing import Any

from holdfast._transport.operations import run
from holdfast.engines.document.documents import Environment
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.link_operations import LinkOperations
from holdfast.engines.document.steps import Call
from holdfast.lab.checkers import Verdict
from holdfast.model import ClaimView, Snapshot, Turnstile

from .documents_link import fail
from .documents_server import DocumentServer, Written

WITHIN_S = 30.0
"""How long after the end of a lease the manual promises its lock to a newcomer."""

SAMPLES = 8
"""How many of a run's writes are checked."""


def check(server: DocumentServer) -> Verdict:
    """Suppose that all clients died after one of the writes, and let a new machine look at that queue later."""
    verdict, written = Verdict("newcomer"), server.written
    for one in written[:: max(1, len(written) // SAMPLES)]:
        fields = json.loads(one.text)
        ttl_s = max(claim["ttl"] for claim in fields["claims"])
        kind, _, name = fields["name"].partition(":")
        # A writer cannot know the store's time better than its slowest reading allows.
        later_s = ttl_s + WITHIN_S + server.slowest_reading_s
        verdict.checked += 1
        if left := _look(server, one, Turnstile(kind, name, fields["capacity"]), one.wall + later_s):
            text = f"a new machine sees {left[0].id} {later_s:.1f} s after its last renewal"
            verdict.add("dead claim stands", text, {"at": one.at, "what": "written", "key": fields["name"]})
    return verdict


def _look(server: DocumentServer, one: Written, turnstile: Turnstile, wall: float) -> Sequence[ClaimView]:
    store = type(server.store)()
    store.write(one.key, one.text, None, 0.0)

    def exchange(step: Any) -> Any:
        assert isinstance(step, Call)
        if step.method in ("time", "rough_time"):
            return server.told(step.method, wall)
        return getattr(store, step.method)(*step.args, step.timeout_s)

    environment = Environment(lambda: 7.0, lambda: 0.0, lambda: 0.5, "newcomer", server.new_id)
    link = LinkOperations(environment, "", "newcomer", fail)
    found: Snapshot = run(link.call(DocumentEngine(store).look(turnstile), 10.0), exchange)
    return found.claims
