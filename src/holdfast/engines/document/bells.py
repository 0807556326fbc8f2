"""Wake other clients through a store that can wait for one document. Each client waits for its own, its *bell*.

The first line of a bell is a new id, and each further line is a notification. Its client deletes it after reading it.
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
    """Send the notifications ``signals`` to the client whose id is ``inbox``. They are appended to that client's
    "bell", a stored document that it watches for changes.

    Errors are ignored, because a client that misses a notification still polls the queues of its locks.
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
    """Return the lock notifications contained in ``bell``. Each client watches one such stored document, and other
    clients write to it to wake that client.
    """
    return [Signal(kind, key) for kind, _, key in (line.partition(" ") for line in bell.text.splitlines()[1:])]
