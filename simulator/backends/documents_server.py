"""A simulated document store: the store in memory, behind a process that can stop, with a clock of its own."""

import itertools
import json
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Literal, NamedTuple

from holdfast.engines.document.steps import Call
from holdfast.engines.document.store import Document
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.errors import Unavailable

from ..clocks import Clock
from ..scheduler import Process, Scheduler

type Reply = Callable[[Any], None]

BLOCKING = ("wait", "changes")
"""The calls that the server answers when a document changes, or when their timeout is over.

``changes`` stands for a store's watch. It takes the versions that the client knows, by key, and returns the documents
that have other versions.
"""


class Features(NamedTuple):
    """Which of the optional methods of `DocumentStore` the store has."""

    clock: Literal["time", "rough_time", ""]
    """The method by which the store tells its time, if any."""
    waits: bool
    watches: bool


class Slowness(NamedTuple):
    """How long the server takes for a write or a deletion, as behind a webhook. Reads stay fast."""

    write_s: float = 0.0
    cancels: bool = False
    """Whether the server drops a write whose client has stopped waiting."""


class Written(NamedTuple):
    """A queue with claims as it was written, and what the store's clock showed then."""

    key: str
    text: str
    wall: float
    at: float


class DocumentServer:
    """The server of a document store. Its documents survive a restart."""

    def __init__(self, scheduler: Scheduler, clock: Clock, features: Features, slowness: Slowness) -> None:
        self.clock = clock
        self.features = features
        self.process: Process | None = Process()  # None while the server is stopped
        self.store = MemoryStore()
        self.written: list[Written] = []
        self.slowest_reading_s = 0.0
        """The longest time that a client has waited for the store's time."""
        self.on_conflict: Callable[[str], None] = lambda key: None
        """Is given the key of each write that another write has overtaken."""
        self._slowness = slowness
        self._scheduler = scheduler
        self._ids = itertools.count()
        self._renewed_at: dict[tuple[str, int, int], float] = {}
        self._members: dict[str, Sequence[Mapping[str, Any]]] = {}  # by the key of their queue
        self._members_renewed_at: dict[int, float] = {}
        self._entered_at: dict[str, float] = {}
        self._blocked: dict[Reply, Call] = {}

    def new_id(self) -> str:
        """Return an id for a write. Random ones would repeat, since some simulated processes have the same seed."""
        return f"{next(self._ids):012x}"

    def told(self, method: str, wall: float) -> float | None:
        """Return the answer to a question for the time. A rough time has whole seconds, as HTTP's Date."""
        if method != self.features.clock:
            return None
        return wall if method == "time" else math.floor(wall)

    def serve(self, request: tuple[Call, Reply]) -> None:
        call, (write_s, cancels) = request[0], self._slowness
        if not write_s or call.method not in ("write", "delete"):
            self._execute(request)
        elif not cancels or write_s < call.timeout_s:
            self._scheduler.at(self._scheduler.now + write_s, self.process, self._execute, request)

    def stored_for_s(self, claim_id: str) -> float:
        """Return how long ago a claim was first written to its queue, or infinity if it never was."""
        return self._scheduler.now - self._entered_at.get(claim_id, -math.inf)

    def _execute(self, request: tuple[Call, Reply]) -> None:
        call, reply = request
        if call.method in ("time", "rough_time"):
            reply(self.told(call.method, self.clock.wall()))
        elif call.method in BLOCKING:
            assert self.process is not None
            self._blocked[reply] = call
            self._scheduler.at(self._scheduler.now + call.timeout_s, self.process, self._answer, reply)
            self._answer_changed()
        else:
            result = getattr(self.store, call.method)(*call.args, call.timeout_s)
            reply(result)
            if call.method == "write" and not result:
                self.on_conflict(call.args[0])
            if call.method == "write" and result and call.args[0].startswith("queue."):
                if claims := json.loads(call.args[1]).get("claims", ()):
                    self.written.append(Written(call.args[0], call.args[1], self.clock.wall(), self._scheduler.now))
                for claim in claims:
                    self._renewed_at.setdefault(_renewal(claim), self._scheduler.now)
                    self._entered_at.setdefault(claim["id"], self._scheduler.now)
                if ".partitions-" in call.args[0]:
                    self._note_members(call.args[0], claims)
            if call.method in ("write", "delete") and result:
                self._answer_changed()

    def _note_members(self, key: str, claims: Sequence[Mapping[str, Any]]) -> None:
        """Note when the anchors were renewed. One that goes without expiring gives its partitions one more TTL."""
        now = self._scheduler.now
        unexpired = [one for one in self._members.get(key, ()) if self._ends_at(one) > now]
        self._members_renewed_at |= {one["token"]: now for one in unexpired}
        self._members_renewed_at |= {one["token"]: self._renewed_at[_renewal(one)] for one in claims}  # those that stay
        self._members[key] = claims

    def remaining_s(self, claims: Sequence[Mapping[str, Any]]) -> list[float]:
        """Return how long each claim of a queue has left in true time, counted from the write of its last renewal.

        Without an exact clock, an expired claim stands until the first waiter has watched it for a whole TTL.
        """
        now = self._scheduler.now
        left = [self._ends_at(claim) - now for claim in claims]
        first = next((at for at, claim in enumerate(claims) if left[at] > 0 and not claim.get("admitted")), 0)
        if self.features.clock != "time":
            for at in range(first):
                if now < self._entered_at[claims[first]["id"]] + _ttl_s(claims[at]):
                    left[at] = max(left[at], 1e-9)
        return left

    def _ends_at(self, claim: Mapping[str, Any]) -> float:
        renewed_at = self._renewed_at[_renewal(claim)]
        if "anchor" in claim:
            by_anchor = self._members_renewed_at[claim["anchor"][0]] + _ttl_s(claim)
            return min(renewed_at + float(claim["ttl"]), max(renewed_at + _ttl_s(claim), by_anchor))
        return renewed_at + _ttl_s(claim)

    def _changed(self, call: Call) -> dict[str, Document | None]:
        versions = {call.args[0]: call.args[1]} if call.method == "wait" else call.args[0]
        found = {key: self.store.read(key, 0.0) for key in versions}
        return {key: one for key, one in found.items() if (one and one.version) != versions[key]}

    def _answer_changed(self) -> None:
        for reply in [reply for reply, call in self._blocked.items() if self._changed(call)]:
            self._answer(reply)

    def _answer(self, reply: Reply) -> None:
        if (call := self._blocked.pop(reply, None)) is not None:
            reply(self.store.read(call.args[0], 0.0) if call.method == "wait" else self._changed(call))

    def cut_signals(self) -> None:
        """Break the connections of all blocking calls."""
        blocked, self._blocked = self._blocked, {}
        for reply in blocked:
            reply(Unavailable("connection reset"))

    def stop(self) -> None:
        if self.process is not None:
            self._scheduler.kill(self.process)
            self.process = None
            self.cut_signals()

    def start(self) -> None:
        if self.process is None:
            self.process = Process()


def _ttl_s(claim: Mapping[str, Any]) -> float:
    return float(claim["anchor"][1] if "anchor" in claim else claim["ttl"])


def _renewal(claim: Mapping[str, Any]) -> tuple[str, int, int]:
    return claim["id"], claim["token"], claim.get("renewals", 0)
