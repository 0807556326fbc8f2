"""Sends signals between the clients of a backend that can wait for a document to change.

Each client has one document as its inbox. Others append signals to it, one a line. The client waits for
it, reads it and deletes it. The first line has the id of the latest write, and the date of the first.
"""

import contextlib
import itertools
from collections.abc import Callable, Sequence

from ...errors import HoldfastError
from ...model import Signal
from .names import inbox_key
from .steps import Ask, Call, Sleep, Steps
from .store import Document

UNHEARD_S = 60.0
"""The age at which anybody may delete an inbox, and the time between two sweeps. A wrong clock costs only a signal."""

SWEPT = 16
"""How many inboxes one sweep reads at most."""


def send(
    ask: Ask,
    back_off: Callable[[int], Sleep | None],
    new_id: Callable[[], str],
    wall: float,
    inbox: str,
    signals: Sequence[Signal],
) -> Steps[None]:
    """Append ``signals`` to a client's inbox. Errors are ignored, because clients also poll.

    ``back_off`` returns the pause after so many conflicts, or None if the time is up. Nothing else limits the attempts,
    since each of many senders may have to let all others go first.
    """
    key = inbox_key(inbox)
    lines = "".join(f"{signal.kind} {signal.key}\n" for signal in signals)
    found: Document | None = None
    with contextlib.suppress(HoldfastError):
        for conflicts in itertools.count(1):
            earlier, date = (found.text.partition("\n")[2], _date(found)) if found else ("", wall)
            written = yield from ask("write", key, f"{new_id()} {date:.0f}\n{earlier}{lines}", found and found.version)
            if written is not None or (pause := back_off(conflicts)) is None:
                return
            if conflicts > 1:  # the first write only guesses that there is no inbox
                yield pause
            found = yield from ask("read", key)


def signals_in(inbox: Document) -> list[Signal]:
    """Return the signals in an inbox."""
    return [Signal(kind, key) for kind, _, key in (line.partition(" ") for line in inbox.text.splitlines()[1:])]


def remove(key: str, timeout_s: float, wall: float | None = None) -> Steps[bool]:
    """Delete an inbox, or with ``wall`` only one that is old by then. Return whether the backend has answered."""
    found = yield Call("read", (key,), timeout_s)
    if isinstance(found, Document) and (wall is None or abs(wall - _date(found)) > UNHEARD_S):
        found = yield Call("delete", (key, found.version), timeout_s)
    return not isinstance(found, Exception)


def sweep(own: str, timeout_s: float, wall: float) -> Steps[None]:
    """Delete old inboxes other than ``own``. Their clients have died, or do not listen."""
    keys = yield Call("list", (inbox_key(""), ""), timeout_s)
    for key in () if isinstance(keys, Exception) else keys[:SWEPT]:
        if key != own and not (yield from remove(key, timeout_s, wall)):
            return


def _date(inbox: Document) -> float:
    date = inbox.text.partition("\n")[0].partition(" ")[2]
    return float(date) if date.isdecimal() else 0.0  # an earlier release's inbox has no date
