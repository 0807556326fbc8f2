"""Keeps tokens rising when queues are deleted, whatever the clocks do.

A queue's last token goes with its document. So the backend has one number, the floor, that is at least the last token
of every deleted queue. It is raised before a deletion, and a queue's first token is above it.

So a client reads the floor before it enters a queue that is missing, and then also sees if the backend has lost data.
"""

import json
from collections.abc import Callable
from typing import Any

from ...continuity import Continuity
from ...contract import LAYOUT
from ...errors import Unavailable, other_layout
from .first_use import check_backend
from .names import LAYOUT_KEY
from .server_check import NO_CHECK, ServerCheck
from .steps import Ask, Steps
from .store import Document

ATTEMPTS = 3
"""How many times a client tries to raise the floor while others do the same."""


class TokenFloor:
    """The floor as one client knows it. It is stored in the document that has the backend's layout."""

    def __init__(
        self,
        new_id: Callable[[], str],
        wall: Callable[[], float],
        continuity: Continuity,
        server: ServerCheck = NO_CHECK,
        *,
        has_exact_time: Callable[[], bool] = lambda: False,
    ) -> None:
        self.token = 0
        self.gone = 0
        """The last token of a queue that has gone while it seemed in use. If it was deleted, the floor covers that."""
        self.server = server
        self._new_id = new_id
        self._wall = wall
        self._has_exact_time = has_exact_time
        self._continuity = continuity
        self._fields: dict[str, Any] = {}

    def read(self, ask: Ask, *, creates: bool = True) -> Steps[Document | None]:
        """Bring `token` up to date, and return the document that has it, which is made if it is missing.

        Without ``creates``, a backend that nobody has used yet stays empty.
        Raises an error if the backend has another layout, or if it is empty and does not enforce compare-and-swap.
        """
        # Both are noted before the read. During the read, another thread may see later ones, beside which a correct
        # reply would look like a step back.
        before = self._fields
        gone = self.gone
        found: Document | None = yield from ask("read", LAYOUT_KEY)
        if found is None:
            self.server.check(None)
            if not creates and not before:
                self._continuity.is_reached = True
                return None
            if not before:
                yield from check_backend(ask, self._new_id)
            yield from ask("write", LAYOUT_KEY, self._text(0, self._wall()), None)
            found = yield from ask("read", LAYOUT_KEY)  # another client may have been first
        if found is not None and f'"layout":{LAYOUT},' not in found.text:
            raise other_layout("this store", found.text.partition('"layout":')[2].partition(",")[0] or "?", LAYOUT)
        fields: dict[str, Any] = {} if found is None else json.loads(found.text)
        floor: int = fields.get("floor", 0)
        created: float = fields.get("created", 0)  # missing if an older release has stored the floor
        if created:
            self.server.check(created)
        # Nobody deletes the document, and each write to it raises the floor.
        has_risen = floor > before.get("floor", 0)
        was_created_anew = created not in (0, before.get("created", 0))
        is_other = fields != before and (not has_risen or was_created_anew)
        if not before:
            self._continuity.saw(None, max(0.0, self._wall() - created))
        elif is_other or floor < gone:
            # A test suite deletes documents, and then makes new clients. Only a restore is to stop those.
            is_restored = is_other and created == before.get("created")
            # With a rough time, each client would take the others' marks for new losses, and wait again.
            binds = is_restored and self._has_exact_time()
            self._continuity.lost("it has lost its data, or has gone back to an earlier state", binds=binds)
        self.token = max(self.token, floor)
        self._fields = fields or before
        if self.gone == gone:
            self.gone = 0
        return found

    def _text(self, floor: int, created: float) -> str:
        return f'{{"layout":{LAYOUT},"id":"{self._new_id()}","floor":{floor},"created":{created}}}'

    def cover(self, ask: Ask, token: int, preferred: int) -> Steps[None]:
        """Make sure that the floor is at least ``token``. If that takes a write, raise it to ``preferred`` at once."""
        for _ in range(ATTEMPTS):
            if token <= self.token:
                return
            found = yield from self.read(ask)
            if token <= self.token:
                return
            floor = max(token, preferred)
            text = self._text(floor, self._fields.get("created", 0))
            version = None if found is None else found.version
            if (yield from ask("write", LAYOUT_KEY, text, version)) is not None:
                self.token = max(self.token, floor)
                return
        raise Unavailable("the floor of tokens could not be raised, because other clients kept writing to it")
