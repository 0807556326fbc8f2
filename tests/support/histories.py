"""Histories for the tests of checkers, written by hand or generated at random from correct behaviour."""

import json
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from holdfast.core import turnstile as rule
from holdfast.engines.memory import MemoryEngine
from holdfast.lab import history
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event
from holdfast.model import CellReply, Fence

POSITIONAL = {
    **dict.fromkeys(("ask", "queued", "own", "lost", "left", "gave_up"), ("key", "id")),
    "call": ("op", "key", "id"),
    **dict.fromkeys(("done", "refused", "failed", "unknown"), ("id",)),
    **dict.fromkeys(("fault", "healed"), ("kind",)),
    "final": ("key",),
}

LOCK = """
    1 a ask k 1
    1.1 a own k 1 token=5
    1.2 b ask k 2
    1.3 b queued k 2 token=6
    1.4 c ask k 3
    1.5 c queued k 3 token=7
    2 a lost k 1
    2.1 b own k 2 token=6
    2.2 a left k 1
    3 b lost k 2
    3.1 c own k 3 token=7
    4 c lost k 3
    5 n calm
    6 n final k of=claims value=[]"""
"""Three take turns with one lock, and all goes right: a story."""


def story(text: str, **start: Any) -> list[Event]:
    """A line each: ``at who what``, what its kind has first (`POSITIONAL`), then ``name=value``; # comments."""
    events: list[Event] = [{"at": 0, "what": "start", "version": 1, "workload": "test", **start}]
    for line in text.strip().splitlines():
        at, who, what, *rest = line.split("#")[0].split()
        event: Event = {"at": float(at), "who": who, "what": what}
        names = POSITIONAL.get(what, ())
        event |= {name: _value(said) for name, said in zip(names, rest, strict=False)}
        event |= {name: _value(said) for name, _, said in (word.partition("=") for word in rest[len(names) :])}
        if what == "lost":
            event.setdefault("why", "released")
        history.check(event)
        events.append(event)
    return [*events, {"at": events[-1]["at"] + 1, "what": "end"}]


def _value(said: str) -> Any:
    try:
        return json.loads(said)
    except ValueError:
        return said


def proof(verdict: Verdict) -> list[tuple[str, Any]]:
    """Of the first violation: what happened, and to which id (or key, or who)."""
    events = verdict.violations[0].events
    return [(event["what"], event.get("id", event.get("key", event.get("who")))) for event in events]


class TurnstileRun:
    """Members ask for one key, get it by the one rule of turnstiles, let go, give up, and are killed."""

    def __init__(self, random: Random, *, asks: int = 40, members: int = 5, capacity: int = 1, kills: float = 0.02):
        self.random, self.asks, self.capacity, self.kills = random, asks, capacity, kills
        self.at, self.token, self.asked = 0.0, 0, 0
        self.idle = [f"w{number}" for number in range(members)]
        self.line: list[dict[str, Any]] = []
        self.going: list[dict[str, Any]] = []
        self.events: list[Event] = [
            {"at": 0.0, "what": "start", "version": 1, "workload": "lock", "capacity": {"k": capacity}}
        ]

    def run(self) -> list[Event]:
        while self.asked < self.asks:
            self._step(self.random.choice([self._ask, self._ask, *self._steps()]))
        self._write("calm")
        self.kills = 0.0
        while self.line or self.going:
            self._step(self.random.choice(self._steps()))
        self._write("final", key="k", of="claims", value=[])
        self._write("end")
        return self.events

    def _step(self, step: Callable[[], None]) -> None:
        self.at += self.random.expovariate(100)
        step()
        admitted = rule.admitted((one["weight"], self.capacity) for one in self.line)
        for one in self.line[:admitted]:
            one["admitted"] = True

    def _steps(self) -> list[Callable[[], None]]:
        return [self._enter, self._tell, self._tell, self._release, self._leave, self._give_up, self._kill]

    def _write(self, what: str, **fields: Any) -> None:
        self.events.append({"at": self.at, "what": what, **fields})

    def _of(self, one: dict[str, Any], what: str, **fields: Any) -> None:
        self._write(what, who=one["who"], key="k", id=one["id"], **fields)

    def _pick(self, state: str) -> dict[str, Any] | None:
        some = [one for one in (*self.line, *self.going) if one["state"] == state]
        return self.random.choice(some) if some else None

    def _ask(self) -> None:
        if not self.idle:
            return
        who = self.idle.pop(self.random.randrange(len(self.idle)))
        weight = self.random.choice([1, 1, self.capacity])
        self.asked += 1
        one = {"who": who, "id": self.asked, "weight": weight, "state": "sent", "admitted": False}
        self.going.append(one)
        self._of(one, "ask", weight=weight)

    def _enter(self) -> None:
        if (one := self._pick("sent")) is None:
            return
        self.going.remove(one)
        self.token += self.random.randint(1, 3)
        one |= {"token": self.token, "state": "waits"}
        fits = sum(other["weight"] for other in self.line) + one["weight"] <= self.capacity
        self.line.append(one)
        if not fits:
            self._of(one, "queued", token=self.token)

    def _tell(self) -> None:
        one = self._pick("waits")
        if one is not None and one["admitted"]:
            one["state"] = "has"
            self._of(one, "own", token=one["token"])

    def _release(self) -> None:
        if (one := self._pick("has")) is not None:
            one["state"] = "lets go"
            self._of(one, "lost", why="released")

    def _leave(self) -> None:
        if (one := self._pick("lets go")) is not None:
            self.line.remove(one)
            self.idle.append(one["who"])
            self._of(one, "left")
        elif (one := self._pick("dead")) is not None:  # its lease ran out
            self.line.remove(one)

    def _give_up(self) -> None:
        one = self._pick("waits")
        if one is not None and not one["admitted"] and self.random.random() < 0.2:
            self.line.remove(one)
            self.idle.append(one["who"])
            self._of(one, "gave_up")

    def _kill(self) -> None:
        if not self.line or self.random.random() > self.kills * 7:
            return
        one = self.random.choice(self.line)
        if one["state"] != "dead":
            one["state"] = "dead"
            self._write("killed", who=one["who"])
            self.idle.append(one["who"] + "'")


class CellRun:
    """Clients open, put and read one cell of the memory engine, over a network that loses answers and delivers late.

    Who sends again says ``unknown`` of a put that is refused then: the first try may have been done.
    """

    def __init__(self, random: Random, *, operations: int, clients: int, faults: float = 0.05, versions: bool = True):
        self.random, self.operations, self.faults, self.versions = random, operations, faults, versions
        self.engine = MemoryEngine()
        self.events: list[Event] = []
        self.at, self.called = 0.0, 0
        self.late: list[Callable[[], object]] = []
        self.idle = list(range(clients))
        self.busy: dict[int, dict[str, Any]] = {}
        self.openings: dict[int, tuple[str, Fence, int]] = {}  # by client: its open's id, fence, and version

    def run(self) -> list[Event]:
        while self.called < self.operations or self.busy:
            self.at += self.random.expovariate(1000)
            if self.late and self.random.random() < 0.1:
                self.late.pop(self.random.randrange(len(self.late)))()
            elif self.idle and self.called < self.operations and self.random.random() < 0.6:
                self._call(self.idle.pop(self.random.randrange(len(self.idle))))
            elif self.busy:
                self._go_on(self.random.choice(list(self.busy)))
        return self.events

    def _call(self, client: int) -> None:
        self.called += 1
        name = f"o{self.called}"
        op = self.random.choice(["read", "read", "put", "put", "put", "open"])
        if op == "put" and client not in self.openings:
            op = "open"
        call: Event = {"at": self.at, "what": "call", "who": f"w{client}", "id": name, "op": op, "key": "c"}
        doing: dict[str, Any] = {"call": call, "op": op, "tries": 0, "reply": None}
        if op == "open":
            again = client in self.openings and self.random.random() < 0.3
            old = self.openings[client][1] if again else Fence("lock:l", self.called, f"claim{self.called}", 0)
            fence = old._replace(opening=old.opening + 1)
            doing |= {"fence": fence, "request": self.engine.open("c", fence)}
            call |= {"token": fence.token, "claim": fence.claim}
        elif op == "put":
            opened, fence, version = self.openings[client]
            call |= {"value": f"v{self.called}", "under": opened}
            doing["request"] = self.engine.put("c", fence, version, name, call["value"].encode(), ())
        else:
            doing["request"] = self.engine.read("c", None)
        self.busy[client] = doing
        self.events.append(call)

    def _go_on(self, client: int) -> None:
        doing = self.busy[client]
        body = doing["request"].body
        if doing["reply"] is not None:
            return self._answer(client, doing)
        fault = self.random.random()
        if fault < self.faults:  # the answer is lost
            body()
            doing["tries"] += 1
        elif fault < 2 * self.faults:  # nobody knows when it will arrive
            self.late.append(body)
            doing["tries"] += 1
        elif fault < 3 * self.faults and doing["op"] == "put":
            self.late.append(body)
            self._end(client, "unknown")
        else:
            doing["reply"] = body()
        return None

    def _answer(self, client: int, doing: dict[str, Any]) -> None:
        op, reply = doing["op"], doing["reply"]
        if op == "read":
            self._end(client, "done", value=reply.value, version=reply.version, token=reply.token)
        elif reply.accepted:
            self._accepted(client, doing, reply)
        else:
            self._end(client, "unknown" if op == "put" and doing["tries"] else "refused")

    def _accepted(self, client: int, doing: dict[str, Any], reply: CellReply) -> None:
        if doing["op"] == "open":
            self._end(client, "done", value=reply.value, version=reply.version)
            self.openings[client] = doing["call"]["id"], doing["fence"], reply.version
        else:
            opened, fence, _ = self.openings[client]
            self._end(client, "done", version=reply.version)
            self.openings[client] = opened, fence, reply.version

    def _end(self, client: int, what: str, **fields: Any) -> None:
        call = self.busy.pop(client)["call"]
        self.idle.append(client)
        if what != "done":
            self.openings.pop(client, None)
        if "value" in fields:
            fields["value"] = fields["value"] and fields["value"].decode()
        if not self.versions:
            fields.pop("version", None)
        self.events.append({"at": self.at, "what": what, "who": call["who"], "id": call["id"], **fields})


def without(events: Sequence[Event], *gone: Event) -> list[Event]:
    return [event for event in events if not any(event is one for one in gone)]


def changed(events: Sequence[Event], event: Event, **fields: Any) -> list[Event]:
    """The same with one event changed, by time."""
    return history.by_time([one | fields if one is event else one for one in events])
