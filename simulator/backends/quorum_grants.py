"""Checks that an attempt which has failed leaves no grant on a minority of the nodes.

Such a grant harms no holder, and a look does not show it. But it blocks its node for a whole TTL, so that the lock is
unavailable as soon as one more node fails.
"""

from collections import Counter
from typing import Protocol

from holdfast._transport.redis.protocol import pack
from holdfast.lab.checkers import Verdict

from ..environment import Environment
from .quorum_server import NodeWire

# A record that a renewal has relied on (field 12) is meant to outlast an undo.
_GRANTS = b"""
local ids = {}
for _, key in ipairs(redis.call('KEYS', 'holdfast:quorum:*:h')) do
  local held = cmsgpack.unpack(redis.call('GET', key))
  if not held[12] then ids[#ids + 1] = held[1] end
end
return ids
"""


class Socket(Protocol):
    """A client's connection to a node."""

    def is_idle(self, since: float) -> bool: ...

    def has_granted(self, claim_id: str, since: float) -> bool: ...


class FailedAttempts:
    """The checks of one run."""

    def __init__(self, environment: Environment) -> None:
        self.verdict = Verdict("grants")
        self._environment = environment
        self._begun: Counter[str] = Counter()

    def begins(self, claim_id: str) -> None:
        """Note that a request of a claim begins. From then on, a grant may be that request's."""
        self._begun[claim_id] += 1

    def note_minority(self, claim_id: str, began: float) -> None:
        """Record that a try without waiting was refused, although some nodes had granted it."""
        environment = self._environment
        environment.note("minority", key=environment.addresses[claim_id], claim=claim_id, since=began)

    def failed(self, claim_id: str, began: float, node: int, wire: NodeWire, socket: Socket) -> None:
        """Look at a node as soon as the client's connection to it is idle, since nobody need wait for an undo."""
        environment, begun = self._environment, self._begun[claim_id]
        address = environment.addresses[claim_id]

        def check(_: None = None) -> None:
            if self._begun[claim_id] > begun or not self.verdict.ok:
                return
            if environment.breaches.disturbed_until(address) >= began:  # the undo may be lost or held up
                return
            if not socket.is_idle(began):
                environment.scheduler.at(environment.scheduler.now + environment.plan.base_s, None, check)
                return
            self.verdict.checked += 1
            granted = wire.server.database.execute(pack("EVAL", _GRANTS, "0"), 1)[0][0]
            # A node that this attempt missed, or that has no vote, may keep an earlier grant whose undo was lost.
            if claim_id.encode() in granted and socket.has_granted(claim_id, began):
                environment.note("granted", key=address, claim=claim_id, of=f"s{node}", since=began)
                text = f"node {node} keeps the lock for {claim_id}, whose attempt has failed"
                self.verdict.add("not undone", text, environment.events[-1])

        check()
