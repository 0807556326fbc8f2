"""Sends notifications between clients through a store that can block until a document changes.

Each client has one stored document as its inbox, called its *bell*, and waits for that document to change. Other
clients append notifications to the bell, one per line. The first line is an id that is new with each write. The owner
deletes its bell after reading it.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence

from ...errors import HoldfastError
from ...model import Signal
from .names import bell_of
from .steps import Ask, Steps
from .store import Document

ATTEMPTS = 3
"""How often a client tries to write a bell that others write at the same time."""


def ring(ask: Ask, new_id: Callable[[], str], inbox: str, signals: Sequence[Signal]) -> Steps[None]:
    """Send the notifications ``signals`` to another client, by appending them to a stored document that it watches.

    ``inbox`` is the recipient's id. ``ask`` makes one call to the store. ``new_id`` returns a unique id for each write.

    Errors are ignored, because a client that misses a notification still polls its locks.
    """
    key, lines = bell_of(inbox), "".join(f"{one.kind} {one.key}\n" for one in signals)
    earlier, version = "", None
    with contextlib.suppress(HoldfastError):
        for _ in range(ATTEMPTS):
            if (yield from ask("write", key, f"{new_id()}\n{earlier}{lines}", version)) is not None:
                return
            found: Document | None = yield from ask("read", key)
            earlier, version = ("", None) if found is None else (found.text.partition("\n")[2], found.version)


def signals_in(bell: Document) -> list[Signal]:
    """Parse and return the notifications in ``bell``, the stored document that serves as a client's inbox."""
    return [Signal(kind, key) for kind, _, key in (line.partition(" ") for line in bell.text.splitlines()[1:])]
