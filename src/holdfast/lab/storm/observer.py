"""Records the engine's queues after the faults have stopped, for the checker `agreement`."""

import time
from collections.abc import Callable, Sequence
from typing import Any

from ..._runtime.threads import drive
from ..._util.clock import now
from ...contract import Engine, Request
from ...engines.common.queue_change import QueueChange
from ...engines.document.client import DocumentClient
from ...engines.document.engine import DocumentEngine
from ...engines.document.requests import Deadline
from ...engines.document.steps import Steps
from ...engines.document.write_sharing import Update
from ...errors import HoldfastError
from ...model import Snapshot, Turnstile
from ...sync import Client
from ..checkers.agreement import STEP_S, WAKE_S
from .crew import StormCrew
from .targets import StormTarget
from .workloads import Workload

RECONNECT_S = 5.0
"""How long a member may need after the last fault to give up a request that hangs, and to connect again."""

LOOK_EVERY_S = 0.25
SLOWEST = 4
"""How many times as long as planned the observer watches at most, on a machine that is too busy."""

MOST_FAILURES = 10
"""How many looks may fail, on a busy machine, before the storm ends with the engine's error."""


def bounds(target: StormTarget, kinds: Sequence[type[Workload]]) -> dict[str, Any]:
    """Return the fields of the ``start`` event that state how long a member and the engine may differ."""
    longer = {key: kind.period_s(target.ttl_s) for kind in kinds for key in kind.also_watched}
    return {
        "agree_s": target.expiry_s + RECONNECT_S,
        "agree_s_of": {
            key: target.expiry_s * period_s / target.ttl_s + RECONNECT_S for key, period_s in longer.items() if period_s
        },
        # A waiter on a store without notifications may learn of its turn as late as at its next renewal.
        "wake_s": max(WAKE_S, target.ttl_s / 2),
    }


def observe(crew: StormCrew, client: Client, kinds: Sequence[type[Workload]], say: Callable[[str], None]) -> None:
    """Have the members report their claims, and look at all queues until a difference would have passed its bound."""
    for member in crew.members:
        member.send("report")
    stated = bounds(crew.target, kinds)
    left_s = stated["agree_s"] + max(2 * stated["wake_s"] + 1, *(kind.period_s(crew.target.ttl_s) for kind in kinds))
    until = now() + SLOWEST * left_s
    failures = 0
    while left_s > 0:
        if (began := now()) > until:
            text = "the engine was too slow to be watched to the end, so the check of agreement may miss a violation"
            say(text)
            crew.write("note", text=text)
            return
        for key in (key for kind in kinds for key in (*kind.turnstiles, *kind.also_watched)):
            crew.check()
            try:
                _record_queue(crew, client, key)
            except HoldfastError as trouble:
                crew.write("note", text=f"the queue of {key} could not be read: {trouble}")
                if (failures := failures + 1) > MOST_FAILURES:
                    raise
        time.sleep(max(0.0, began + LOOK_EVERY_S - now()))
        # Count as the checker does, so that a busy machine is watched for longer.
        left_s -= min(STEP_S, now() - began)


def _record_queue(crew: StormCrew, client: Client, key: str) -> None:
    kind, _, name = key.partition(":")
    session = client.session
    since = now()
    snapshot = drive(session.call(peek(session.engine, Turnstile(kind, name, 1))))
    claims = [
        {"id": claim.id, "who": claim.owner, "token": claim.token, "weight": claim.weight, "admitted": claim.admitted}
        for claim in snapshot.claims
    ]
    crew.write("seen", key=key, since=since, claims=claims)


def peek(engine: Engine, turnstile: Turnstile) -> Request[Snapshot]:
    """Return a request for a queue. On a document store it writes nothing.

    An ordinary look stores that claims have expired and the next are admitted, which would wake a waiter that
    oversleeps. On etcd and ZooKeeper it only reads.
    """
    if not isinstance(engine, DocumentEngine):
        return engine.look(turnstile)

    def look(change: QueueChange, _: bool) -> Snapshot:
        change.changed = False
        return change.look()

    def body(client: DocumentClient, until: Deadline) -> Steps[Snapshot]:
        return client.change_queue(Update(turnstile, look, until))

    return Request("look", body, lambda found: found)
