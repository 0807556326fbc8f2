"""The checkers find every bug that was ever planted, and accept the same history without the bug.

Bugs of the engine are planted in the reference engine, and the history is what its clients see. Bugs of clients and of
the quorum are imitated by a few lines that do something wrong.
"""

from collections.abc import Callable
from typing import Any

import pytest

from holdfast.engines.memory import MemoryEngine
from holdfast.lab.checkers import check
from holdfast.lab.history import Event
from holdfast.model import Claim, Fence, State, Turnstile
from tests.contract.test_suite_catches_bugs import NoFenceOnOpen, NoOwnerCheck, NoVersion, OffByOne, TokensRestart
from tests.support.histories import proof

TTL_S = 10.0


class Scene:
    """Clients of one engine at a clock that is turned by hand, and what they write down."""

    def __init__(self, engine: type[MemoryEngine] = MemoryEngine, capacity: int = 1) -> None:
        self.at = 0.0
        self.engine = engine(clock=lambda: self.at, tokens_us=lambda: 100.0)
        self.turnstile = Turnstile("lock", "k", capacity)
        self.events: list[Event] = []
        self.owned: set[str] = set()
        self.openings: dict[str, tuple[str, Fence, int]] = {}
        self.write("start", version=1, workload="scene", capacity=capacity)

    def write(self, what: str, at: float | None = None, **fields: Any) -> None:
        self.events.append({"at": self.at if at is None else at, "what": what, **fields})

    def later(self, seconds: float = 1.0) -> None:
        self.at += seconds

    def ask(self, who: str) -> None:
        """Its id is ``who``: in these scenes nobody asks twice."""
        self.write("ask", who=who, key="k", id=who)
        self.later(0.1)
        status = self.engine.enter(self.turnstile, Claim(who, 1, TTL_S), nowait=False).body()
        if status.state is State.ADMITTED:
            self.own(who, status.token)
        else:
            self.write("queued", who=who, key="k", id=who, token=status.token)

    def own(self, who: str, token: int) -> None:
        self.owned.add(who)
        self.write("own", who=who, key="k", id=who, token=token)

    def look(self, who: str) -> None:
        """What a waiter does who was called, or whose link was down."""
        [renewal] = self.engine.renew([(self.turnstile, Claim(who, 1, TTL_S))])
        status = renewal.body()[who]
        if status.state is State.ADMITTED and who not in self.owned:
            self.own(who, status.token)

    def lost(self, who: str, why: str = "released", at: float | None = None) -> None:
        self.write("lost", who=who, key="k", id=who, why=why, at=at)

    def leave(self, who: str) -> None:
        self.engine.leave(self.turnstile, who, False).body()
        self.write("left", who=who, key="k", id=who)

    def release(self, who: str) -> None:
        self.lost(who)
        self.leave(who)

    def call(self, who: str, op: str, **given: Any) -> str:
        name = f"{op}{len(self.events)}"
        self.later(0.1)
        self.write("call", who=who, op=op, key="c", id=name, **given)
        self.later(0.1)
        return name

    def open(self, who: str, token: int) -> None:
        fence = Fence("lock:k", token, who, 1)
        name = self.call(who, "open", token=token, claim=who)
        reply = self.engine.open("c", fence).body()
        self.openings[who] = name, fence, reply.version
        value = reply.value and reply.value.decode()
        self.write("done" if reply.accepted else "refused", id=name, value=value, version=reply.version)

    def put(self, who: str, value: str) -> Callable[[], None]:
        """Gives what sends a copy of it, however late."""
        opened, fence, version = self.openings[who]
        name = self.call(who, "put", under=opened, value=value)
        request = self.engine.put("c", fence, version, name, value.encode(), ())
        reply = request.body()
        self.openings[who] = opened, fence, reply.version
        self.write("done" if reply.accepted else "refused", id=name, version=reply.version)
        return lambda: request.body() and None

    def ends(self, after_s: float = 100.0) -> list[Event]:
        self.later(after_s)
        status = [view.token for view in self.engine.look(self.turnstile).body().claims]
        self.write("final", key="k", of="claims", value=status)
        self.write("end")
        return self.events


def release_without_the_owner_check(engine: type[MemoryEngine]) -> list[Event]:
    scene = Scene(engine)
    scene.ask("paused")
    scene.later(TTL_S + 1)
    scene.ask("next")  # the lease of the one before has run out
    scene.lost("paused", "deadline", at=TTL_S)
    scene.leave("paused")  # and lets the next one's go
    scene.ask("third")
    scene.later()
    scene.release("next")
    scene.look("third")
    scene.release("third")
    return scene.ends()


def no_fence_on_open(engine: type[MemoryEngine]) -> list[Event]:
    scene = Scene(engine)
    scene.open("paused", 1)
    scene.put("paused", "a")
    scene.open("next", 2)
    scene.put("paused", "b")  # is back, and knows of nothing
    return scene.ends()


def off_by_one_in_capacity(engine: type[MemoryEngine]) -> list[Event]:
    scene = Scene(engine, capacity=2)
    for who in ("a", "b", "c"):
        scene.ask(who)
    scene.later()
    for who in ("a", "b"):
        scene.release(who)
    scene.look("c")
    scene.release("c")
    return scene.ends()


def a_counter_that_restarts(engine: type[MemoryEngine]) -> list[Event]:
    scene = Scene(engine)
    for who in ("a", "b"):
        scene.ask(who)
        scene.later()
        scene.release(who)
        scene.later()
    return scene.ends()


def a_put_without_its_version(engine: type[MemoryEngine]) -> list[Event]:
    scene = Scene(engine)
    scene.open("a", 1)
    resend = scene.put("a", "first")
    scene.put("a", "second")
    resend()  # a copy that the network had kept
    scene.open("b", 2)
    return scene.ends()


def a_waiter_that_never_looks_again(wrong: bool) -> list[Event]:
    scene = Scene()
    scene.ask("a")
    scene.ask("b")
    scene.write("fault", kind="cut", of="b")
    scene.release("a")  # the signal to b is lost
    scene.write("healed", kind="cut", of="b")
    scene.write("calm")
    if not wrong:
        scene.look("b")
        scene.later()
        scene.release("b")
    return scene.ends()


def a_lease_counted_from_the_signal(wrong: bool) -> list[Event]:
    scene = Scene()
    scene.ask("a")
    asked = scene.at
    scene.ask("b")
    scene.later()
    scene.release("a")  # b is admitted; its lease is the one that its enter began
    scene.later(TTL_S - 2)
    scene.own("b", 101)  # the signal was slow
    deadline = scene.at + TTL_S if wrong else asked + TTL_S
    scene.later(3.0)
    scene.ask("c")
    scene.later(20.0)
    scene.release("c")
    scene.lost("b", "deadline", at=deadline)
    scene.events.sort(key=lambda event: event["at"])
    return scene.ends()


def a_quorum_without_write_back(wrong: bool) -> list[Event]:
    """Three nodes, of which a write reached one before its writer died; then two look, at different majorities."""
    scene = Scene()
    nodes: list[tuple[int, str]] = [(0, "old")] * 3
    first = scene.call("writer", "write", value="old")
    scene.write("done", id=first)
    scene.call("writer", "write", value="new")
    nodes[0] = (1, "new")
    scene.write("killed", who="writer")
    for majority in ((0, 1), (1, 2)):
        read = scene.call("reader", "read")
        newest = max(nodes[node] for node in majority)
        if not wrong:
            for node in majority:
                nodes[node] = newest
        scene.write("done", id=read, value=newest[1])
    return scene.ends()


IN_ENGINE = [
    (release_without_the_owner_check, NoOwnerCheck, "admission"),
    (no_fence_on_open, NoFenceOnOpen, "linearizable"),
    (off_by_one_in_capacity, OffByOne, "admission"),
    (a_counter_that_restarts, TokensRestart, "tokens"),
    (a_put_without_its_version, NoVersion, "linearizable"),
]
ELSEWHERE = [
    (a_waiter_that_never_looks_again, "progress"),
    (a_lease_counted_from_the_signal, "admission"),
    (a_quorum_without_write_back, "linearizable"),
]


@pytest.mark.parametrize(("scene", "broken", "checker"), IN_ENGINE, ids=lambda one: getattr(one, "__name__", one))
def test_a_bug_in_the_engine_is_caught(
    scene: Callable[[type[MemoryEngine]], list[Event]], broken: type[MemoryEngine], checker: str
) -> None:
    caught(scene(MemoryEngine), scene(broken), checker)


@pytest.mark.parametrize(("scene", "checker"), ELSEWHERE, ids=lambda one: getattr(one, "__name__", one))
def test_a_bug_elsewhere_is_caught(scene: Callable[[bool], list[Event]], checker: str) -> None:
    caught(scene(False), scene(True), checker)


def caught(right: list[Event], wrong: list[Event], by: str) -> None:
    for verdict in check(right):
        assert verdict.ok, (verdict, verdict.violations)
    refused = {verdict.name: verdict for verdict in check(wrong) if not verdict.ok}
    assert by in refused, refused
    assert proof(refused[by])
