"""Keeps tokens rising when queues are deleted, whatever the clocks do.

A queue's last token goes with its document. So the backend has one number, the floor, that is at least the last token
of every deleted queue. It is raised before a deletion, and a queue's first token is above it.
"""

from __future__ import annotations

import json
from collections.abc import Callable

from ...errors import Unavailable
from .first_use import check_layout, layout_text
from .names import LAYOUT_KEY
from .steps import Ask, Steps
from .store import Document

ATTEMPTS = 3
"""How many times a client tries to raise the floor while others do the same."""


class TokenFloor:
    """The floor as one client knows it. It is stored in the document that has the backend's layout."""

    def __init__(self, new_id: Callable[[], str]) -> None:
        self.token = 0
        self._new_id = new_id

    def read(self, ask: Ask) -> Steps[Document | None]:
        """Bring `token` up to date, and return the document that has it."""
        found: Document | None = yield from ask("read", LAYOUT_KEY)
        if found is not None:
            check_layout(found)
            self.token = max(self.token, json.loads(found.text).get("floor", 0))
        return found

    def cover(self, ask: Ask, token: int, rather: int) -> Steps[None]:
        """Make sure that the floor is at least ``token``. If that takes a write, raise it to ``rather`` at once."""
        for _ in range(ATTEMPTS):
            if token <= self.token:
                return
            found = yield from self.read(ask)
            if token <= self.token:
                return
            floor = max(token, rather)
            text, version = layout_text(self._new_id(), floor), None if found is None else found.version
            if (yield from ask("write", LAYOUT_KEY, text, version)) is not None:
                self.token = max(self.token, floor)
                return
        raise Unavailable("the floor of tokens could not be raised, because other clients kept writing to it")
