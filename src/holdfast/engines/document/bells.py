"""Sends notifications between clients by way of the database that stores their locks.

Each client has one stored document as its inbox; the code calls it a *bell*. The client makes a database call that
blocks until its inbox changes. It then reads the inbox and deletes it.

Other clients append notifications to the inbox, one per line. The first line is not a notification, but a
unique id of the latest write.
"""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Sequence

from ...errors import HoldfastError
from ...model import Signal
from .names import inbox_key
from .steps import Ask, Steps
from .store import Document

ATTEMPTS = 3
"""How many times a client tries to add a notification to another client's inbox. An attempt fails if a third client
writes to that inbox at the same time.
"""


def ring(ask: Ask, new_id: Callable[[], str], inbox: str, signals: Sequence[Signal]) -> Steps[None]:
    """Send the notifications ``signals`` to another client, by appending them to its inbox in the database.

    ``inbox`` is that client's id. ``ask`` makes a database call, and ``new_id`` generates a unique id for each write.

    Errors are ignored, because clients also poll for anything that they miss.
    """
    key, lines = inbox_key(inbox), "".join(f"{one.kind} {one.key}\n" for one in signals)
    earlier, version = "", None
    with contextlib.suppress(HoldfastError):
        for _ in range(ATTEMPTS):
            if (yield from ask("write", key, f"{new_id()}\n{earlier}{lines}", version)) is not None:
                return
            found: Document | None = yield from ask("read", key)
            earlier, version = ("", None) if found is None else (found.text.partition("\n")[2], found.version)


def signals_in(bell: Document) -> list[Signal]:
    """Parse a client's inbox, and return the notifications in it. ``bell`` is the inbox: a database record to which
    other clients append one notification per line.
    """
    return [Signal(kind, key) for kind, _, key in (line.partition(" ") for line in bell.text.splitlines()[1:])]
