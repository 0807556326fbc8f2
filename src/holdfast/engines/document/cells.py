"""Operations on "cells", the stored values that only a lock's holder may write.

The operations are generators. They yield requests to the document store, and their caller does the I/O.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from ...errors import OutcomeUnknown, Unavailable
from ...model import CellReply
from .contents import CELL, CellState, Known
from .documents import Documents, Outcome
from .names import key_of
from .steps import Steps
from .store import Document

CELLS_KEPT = 64
"""The maximum number of stored values in a client's cache. The least recently used one is dropped first. Writing a
value that is not cached takes one extra read.
"""

CELL_KNOWN_S = 1.0
"""For how many seconds a client relies on its cached copy of a stored value. After that, it reads the
value again before writing.

If a write seems to fail, the client looks for that write's id in the database, to see whether it succeeded
after all. But only the last few ids are kept. The older the cached copy, the likelier it is that too many
writes have happened to be sure.
"""


class Cells:
    """Reads and writes "cells" for one client. A cell is a value in the database that only
    a lock's holder may write.
    """

    def __init__(self, documents: Documents, namespace: str, clock: Callable[[], float]) -> None:
        self._documents = documents
        self._namespace = namespace
        self._clock = clock
        self._cells: OrderedDict[str, Known[CellState]] = OrderedDict()

    def change(
        self, name: str, decide: Callable[[CellState | None], Outcome[CellState | None, CellReply]], until: float
    ) -> Steps[CellReply]:
        """Update the stored value ``name`` by compare-and-swap, before the deadline ``until``.

        ``decide`` is called with the value's current state. It returns the new state, and a `CellReply` that says
        whether the write is accepted. This method returns that `CellReply`.
        """
        yield from self._documents.prepare(until)
        key = key_of("cell", self._namespace, name)

        def keep(known: Known[CellState]) -> None:
            self._cells[key] = known
            self._cells.move_to_end(key)
            while len(self._cells) > CELLS_KEPT:
                self._cells.popitem(last=False)

        def decide_unless_done(state: CellState | None, may_be_done: bool) -> Outcome[CellState | None, CellReply]:
            outcome = decide(state)
            if may_be_done and not outcome.reply.accepted:
                raise OutcomeUnknown(
                    f"it is unknown whether the write to the stored value {name} took effect: no confirmation "
                    "arrived, and later writes by other clients make it impossible to check"
                )
            return outcome

        known = self._cells.get(key)
        if known is not None and self._clock() - known.answered_at > CELL_KNOWN_S:
            known = None
        return (yield from self._documents.change(CELL, key, name, known, decide_unless_done, keep, until))

    def read(self, name: str, until: float) -> Steps[CellState | None]:
        """Read the stored value ``name`` from the database, or return None if it does not exist.
        ``until`` is the deadline.
        """
        yield from self._documents.prepare(until)
        return (yield from self._documents.read(CELL, key_of("cell", self._namespace, name), name, None, until)).state

    def drop(self, name: str, until: float) -> Steps[bool]:
        """Delete the lock-protected value called ``name``, and return whether it existed. ``until`` is the deadline."""
        yield from self._documents.prepare(until)
        key = key_of("cell", self._namespace, name)
        self._cells.pop(key, None)
        while True:
            found: Document | None = yield from self._documents.ask(until, "read", key)
            if found is None:
                return False
            if (yield from self._documents.ask(until, "delete", key, found.version)):
                return True
            if self._clock() >= until:
                raise Unavailable(
                    f"the cell {name} could not be deleted in time, because other clients kept writing to it"
                )
