"""Goes through all states of a scene, and checks in each what a read from any quorum would return."""

import gc
from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from typing import Any, NamedTuple
from unittest import mock

from holdfast.store.data.map import Server, StoreMap
from holdfast.store.data.marker import NEW, SERVING, new_incarnation
from holdfast.store.data.record import Record, RecordKey, WriteStamp
from holdfast.store.data.requests import JoinStore, ReadRecords, WriteRecords
from holdfast.store.maintenance import bookmark, copying, filling, purging

from . import register as registers
from .actors import TIMEOUT, Actor, Graph, Point
from .nodes import CELL, NOW_MS, Nodes
from .programs import KEY, calls
from .register import FAILED, Register

NAMES = (*"abcd", CELL)

VALUE = Record(WriteStamp(7, NOW_MS * 1000, 2**20), b"first")
TOMBSTONE = Record(WriteStamp(7, NOW_MS * 1000 + 1, 2**20), None, NOW_MS)
"""What the nodes have when a scene begins. Their token is higher than that of any write after a purge."""

_NONE = frozenset[tuple[str, int]]()

PAUSES = ((filling, "SETTLE_S", 0), (purging, "SETTLE_S", 0), (filling, "CLAIMED_MS", -1))
"""Pauses are only a courtesy, so none is made."""


class Scene(NamedTuple):
    begins: str
    """What a, b and c have: v for `VALUE`, t for `TOMBSTONE`, or - for nothing."""
    actors: tuple[Actor, ...]
    timeouts: int = 0
    """How often the clients may stop waiting for a round."""
    pauses: int = 2
    """How often the others may go on while the first actor is under way, unless that is quick."""


class State(NamedTuple):
    contents: tuple[int, ...]
    points: tuple[Point, ...]
    late: frozenset[tuple[str, int]]
    """Requests that nobody waits for any more. Each may arrive at any time, or never."""
    timeouts: int
    pauses: int
    is_first_running: bool
    register: Register


class Result(NamedTuple):
    states: int
    steps: list[str]
    """The way to a violation, or nothing."""
    seen: set[str]
    """What the nodes have had of the key, such as "ttv" or "f--", with f for a bare fence."""


def search(scene: Scene) -> Result:
    with ExitStack() as stack:
        gc.disable()  # it would go through all states again and again
        stack.callback(gc.enable)
        for module, name, value in PAUSES:
            stack.enter_context(mock.patch.object(module, name, value))
        stack.enter_context(mock.patch.object(copying.NodeCopier, "_pause", _no_pause))
        stack.enter_context(mock.patch.object(purging.Purge, "_purge_patiently", _purge_once))
        stack.enter_context(mock.patch.object(bookmark.Bookmark, "_keep", _no_bookmark))
        stack.enter_context(mock.patch.object(bookmark.Bookmark, "load", _no_bookmark))
        return _Search(scene).run()


async def _purge_once(purge: purging.Purge, keys: Sequence[RecordKey], is_due: Callable[[Record], bool]) -> None:
    """Try a batch once. Another try keeps nothing of the first, so it is the same as a second purge."""
    await purge._purge(keys, is_due)


async def _no_bookmark(*_: object) -> bool:
    """Keep no bookmark, since a scan of one key has only one page."""
    return False


async def _no_pause(*_: object) -> None:
    """Skip the probes and renewals between pages too."""


class _Search:
    def __init__(self, scene: Scene) -> None:
        self._nodes = nodes = Nodes()
        map = StoreMap("s", "id", {name: Server(f"redis://{name}") for name in "abc"}, partitions=1)
        contents = []
        for name, letter in zip("abc", scene.begins, strict=True):
            records = [(RecordKey(0, KEY), {"v": VALUE, "t": TOMBSTONE}[letter])] if letter != "-" else []
            requests = (
                JoinStore(map.origin, SERVING, new_incarnation(name, NEW, "0")),
                WriteRecords(map.origin, records),
            )
            contents.append(nodes.step(nodes.number([]), nodes.number(requests))[0])
        points = tuple(Graph(actor, map, nodes).root for actor in scene.actors)
        register = Register(
            frozenset(), frozenset({(VALUE.value if scene.begins.count("v") > 1 else None, frozenset())})
        )
        if scene.begins.count("t") == 1:  # no quorum has this deletion, so it may still take effect
            register = registers.after(register, (registers.Call("earlier", "set"),))
        self._first = State(
            (*contents, nodes.number([]), nodes.number(map)),
            points,
            frozenset(),
            scene.timeouts,
            scene.pauses,
            False,
            register,
        )
        self._readable: dict[tuple[int, ...], set[bytes | None]] = {}
        self._readers: dict[tuple[int, str], Point] = {}

    def run(self) -> Result:
        came_from: dict[State, tuple[State, str, str, int] | None] = {self._first: None}
        todo = [self._first]
        choices = defaultdict[State, list[State]](list)  # the states that differ only in what may still happen
        for state in todo:
            if not all(map(state.register.may_hold, self._reads(state.contents))) or not state.register.ways:
                return Result(len(came_from), self._way_to(state, came_from), set())
            for following, who, name, requests in self._steps(state):
                alike = choices[following._replace(late=_NONE, pauses=0)]
                if not any(one.late >= following.late and one.pauses >= following.pauses for one in alike):
                    alike.append(following)
                    came_from[following] = state, who, name, requests
                    todo.append(following)
        return Result(len(came_from), [], set(map(self._letters, self._readable)))

    def _steps(self, state: State) -> Iterator[tuple[State, str, str, int]]:
        busy = [at for at, point in enumerate(state.points) if point.is_busy and point.graph.actor.is_quick]
        may_pause = state.pauses or not state.is_first_running
        for at in busy or range(len(state.points) if may_pause else 1):
            point = state.points[at]
            for name in point.next_nodes:
                requests = point.waits_for[name]
                contents, answer = self._deliver(state.contents, name, requests)
                yield self._heard(state, at, (name, answer), contents), point.graph.actor.name, name, requests
            if state.timeouts and point.waits_for and not (point.needs_all or CELL in point.waits_for):
                following = self._heard(state, at, TIMEOUT, state.contents)
                yield following._replace(timeouts=state.timeouts - 1), point.graph.actor.name, "", 0
        for late in () if busy else sorted(state.late):
            contents, _ = self._deliver(state.contents, *late)
            if contents != state.contents:  # otherwise it can do no more harm than by arriving later still
                yield state._replace(contents=contents, late=state.late - {late}), "late", *late

    def _deliver(self, contents: tuple[int, ...], name: str, requests: int) -> tuple[tuple[int, ...], int]:
        at = NAMES.index(name)
        content, answer = self._nodes.step(contents[at], requests)
        return (*contents[:at], content, *contents[at + 1 :]), answer

    def _heard(self, state: State, at: int, heard: tuple[str, int], contents: tuple[int, ...]) -> State:
        before, late, register = state.points[at], state.late, state.register
        point, has_ended = before.after(heard)
        # A call counts as late as it can, when its first request arrives. A result counts at once.
        began = [event for event in before.events if len(event) == 1]
        for event in (*began, *(event for event in point.events if len(event) == 2)):
            register = registers.after(register, event)
        if has_ended:
            left = [one for one in before.waits_for.items() if one[0] != heard[0]]
            late = late.union(one for one in left if not isinstance(self._nodes.values[one[1]][0], ReadRecords))
        pauses = state.pauses - (at > 0 and state.is_first_running) if at or point.waits_for else 0
        is_first_running = at == 0 and bool(point.waits_for) and not point.graph.actor.is_quick
        points = (*state.points[:at], point, *state.points[at + 1 :])
        return State(contents, points, late, state.timeouts, pauses, is_first_running, register)

    def _reads(self, contents: tuple[int, ...]) -> set[bytes | None]:
        """Return what a new client would read now, for each node that it may not reach."""
        if contents not in self._readable:
            map, found = self._nodes.values[contents[-1]], set[Any]()
            for down in map.servers:
                if (contents[-1], down) not in self._readers:
                    reader = Actor("reader", calls("get"), cut_off=down)
                    self._readers[contents[-1], down] = Graph(reader, map, self._nodes).root
                point, changed = self._readers[contents[-1], down], contents
                while point.waits_for:
                    name = point.next_nodes[0]
                    changed, answer = self._deliver(changed, name, point.waits_for[name])
                    point, _ = point.after((name, answer))
                found.add(point.events[-1][1])
            self._readable[contents] = found - {FAILED}
        return self._readable[contents]

    def _letters(self, contents: tuple[int, ...]) -> str:
        read = self._nodes.number([ReadRecords([RecordKey(0, KEY)])])
        records = [self._nodes.values[self._nodes.step(one, read)[1]][0].records[0] for one in contents[:4]]
        return "".join(
            "v" if one.value else "t" if any(one.stamp) else "f" if any(one.fence) else "-" for one in records
        )

    def _way_to(self, state: State, came_from: dict[State, tuple[State, str, str, int] | None]) -> list[str]:
        may_hold = {held for held, _ in state.register.ways}
        steps = [f"a read returns one of {self._reads(state.contents)}, and the key may hold {may_hold or 'nothing'}"]
        while (step := came_from[state]) is not None:
            letters, (state, who, name, requests) = self._letters(state.contents), step
            what = f"→ {name}: {self._nodes.values[requests]}" if name else "stops waiting"
            steps.append(f"{letters} {who} {what}")
        return steps[::-1]
