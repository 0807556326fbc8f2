"""One client's operations on the cells in a backend."""

import contextlib
import functools
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from ...errors import OutcomeUnknown, Unavailable
from ...model import CellReply, CellSnapshot
from ..common import cell_change
from ..common.cell_change import CellHead, CellPut
from . import parts
from .contents import CELL, CellState, Known
from .documents import MOST_PAUSE_S, Documents, Environment, Outcome
from .names import key_of, parts_prefix
from .requests import Deadline
from .steps import Steps

CELLS_KEPT = 64
"""How many cells a client caches, and how many cells' parts. A write to any other takes more reads."""

CELL_KNOWN_S = 1.0
"""For how many seconds a client writes without reading first. The older its copy, the likelier it is that too many
writes have followed to tell whether an unanswered one succeeded.
"""


class _Done(NamedTuple):
    reply: CellReply
    replaced_parts: Sequence[str] = ()


class _WrittenParts(NamedTuple):
    """The parts ``new``, which were written for the content ``state``. The parts ``old`` were there before."""

    state: CellState
    new: tuple[str, ...]
    old: Sequence[str]


class Cells:
    """The cells of one namespace, as one client reads and writes them."""

    def __init__(self, documents: Documents, namespace: str, environment: Environment) -> None:
        self._documents = documents
        self._namespace = namespace
        self._environment = environment
        self._cells: OrderedDict[str, Known[CellState]] = OrderedDict()
        self._in_parts: OrderedDict[str, tuple[tuple[str, ...], Mapping[str, bytes | None]]] = OrderedDict()

    def change(
        self, name: str, operate: Callable[[CellHead | None, Mapping[str, bytes]], CellPut], until: Deadline
    ) -> Steps[CellReply]:
        """Call ``operate`` with the head and the entries of a cell, write what it changes, and return its reply."""
        documents = self._documents
        environment = self._environment
        yield from documents.prepare(until)
        key = key_of("cell", self._namespace, name)
        ask = functools.partial(documents.ask, until)
        loaded: dict[tuple[str, ...], Mapping[str, bytes | None]] = {(): {}}
        written: _WrittenParts | None = None

        def load(state: CellState) -> Steps[None]:
            loaded[state.parts] = yield from self._read_parts(key, name, state, until)

        def write_parts(state: CellState, entries: Mapping[str, bytes]) -> Steps[None]:
            nonlocal written
            prefix = parts_prefix(key)
            old = yield from parts.find(ask, prefix)
            new = yield from parts.write(ask, prefix + environment.new_id(), entries, environment.most_bytes)
            written = _WrittenParts(state, new, old)

        def decide(state: CellState | None, may_be_done: bool) -> Outcome[CellState | None, _Done] | Steps[None]:
            head, recent, in_parts = state or (None, dict[str, bytes](), ())
            if state is not None and in_parts not in loaded:
                return load(state)
            entries = _merged(loaded[in_parts], recent)
            done = operate(head, entries)
            if may_be_done and not done.reply.accepted:
                raise OutcomeUnknown(
                    f"it is unknown whether the write to the cell {name} took effect: no confirmation "
                    "arrived, and later writes by other clients make it impossible to check"
                )
            if done.head is None or done.head is head:
                return Outcome(state, _Done(done.reply))
            # Beside parts, a deleted entry stays as None, which hides it in them.
            own_entries = {**recent, **done.entries} if in_parts else _merged(recent, done.entries)
            after = CellState(done.head, own_entries, in_parts)
            if state is None or not after.entries or _size(name, after) <= environment.most_bytes:
                return Outcome(after, _Done(done.reply))
            if written is None or written.state is not state:
                return write_parts(state, _merged(entries, done.entries))
            return Outcome(CellState(done.head, {}, written.new), _Done(done.reply, written.old))

        known = self._cells.get(key)
        if known is not None and environment.clock() - known.answered_at > CELL_KNOWN_S:
            known = None
        keep = functools.partial(_keep, self._cells, key)
        reply, replaced = yield from documents.change(
            CELL, key, name, known=known, decide=decide, keep=keep, until=until
        )
        yield from parts.delete(ask, replaced)
        return reply

    def read(self, name: str, keys: Sequence[str] | None, with_value: bool, until: Deadline) -> Steps[CellSnapshot]:
        yield from self._documents.prepare(until, only_reads=True)
        key = key_of("cell", self._namespace, name)
        state = (yield from self._documents.read(CELL, key, name, None, until)).state
        if state is None:
            return CellSnapshot()
        older: Mapping[str, bytes | None] = {}
        if state.parts and (keys is None or any(wanted not in state.entries for wanted in keys)):
            older = yield from self._read_parts(key, name, state, until)
        return cell_change.read(state.head, _merged(older, state.entries), keys, with_value)

    def _read_parts(self, key: str, name: str, state: CellState, until: Deadline) -> Steps[Mapping[str, bytes | None]]:
        cached = self._in_parts.get(key)
        if cached is None or cached[0] != state.parts:
            self._cells.pop(key, None)  # in case these parts are gone
            ask = functools.partial(self._documents.ask, until)
            cached = state.parts, (yield from parts.read(ask, name, state.parts))
        _keep(self._in_parts, key, cached)
        return cached[1]

    def drop(self, name: str, until: Deadline) -> Steps[bool]:
        """Delete a cell, and return whether it existed."""
        yield from self._documents.prepare(until)
        key = key_of("cell", self._namespace, name)
        ask = functools.partial(self._documents.ask, until)
        self._cells.pop(key, None)
        self._in_parts.pop(key, None)
        while (found := (yield from ask("read", key))) is not None:
            old = (yield from parts.find(ask, parts_prefix(key))) if '"parts":[' in found.text else []
            # A request that was sent twice reports a conflict.
            if (yield from ask("delete", key, found.version)) or (yield from ask("read", key)) is None:
                yield from parts.delete(ask, old)
                return True
            yield until.pause(MOST_PAUSE_S / 10)
            if until.left_s <= 0:
                raise Unavailable(
                    f"the cell {name} could not be deleted in time, because other clients kept writing to it"
                )
        return False


def _merged(*layers: Mapping[str, bytes | None]) -> dict[str, bytes]:
    """Return the entries that result if each layer changes those before it. None deletes an entry."""
    latest = {key: entry for layer in layers for key, entry in layer.items()}
    return {key: entry for key, entry in latest.items() if entry is not None}


def _size(name: str, state: CellState) -> int:
    return len(CELL.dump(state, {"name": name})) + parts.SPARE_BYTES


def _keep[K, V](cache: OrderedDict[K, V], key: K, value: V) -> None:
    cache[key] = value
    with contextlib.suppress(KeyError):  # another thread has changed the cache
        cache.move_to_end(key)
        while len(cache) > CELLS_KEPT:
            cache.popitem(last=False)
