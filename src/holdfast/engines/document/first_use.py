"""Checks on first use that a database is safe for storing locks.

Its data must be in the format that this release of holdfast uses, and it must enforce conditional
writes (compare-and-swap).
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ...contract import LAYOUT
from ...errors import Unsupported, other_layout
from .names import LAYOUT_KEY
from .steps import Ask, Steps
from .store import Document


def check_store(ask: Ask, new_id: Callable[[], str]) -> Steps[None]:
    """Raise an error if a database is not safe for storing locks.

    Any holdfast data in it must be in the format that this release uses. If it has no such data yet, test that it
    enforces conditional writes (compare-and-swap).
    """
    found: Document | None = yield from ask("read", LAYOUT_KEY)
    if found is None:
        if not (yield from _honours_conditions(ask, new_id)):
            raise Unsupported(
                "this store does not enforce compare-and-swap (it ignores the condition on conditional "
                "writes or deletions), so two clients could get the same lock: use another store, or a newer "
                "release of it"
            )
        # Record the version of holdfast's data layout in the store. It does no harm if another client does so first.
        yield from ask("write", LAYOUT_KEY, layout_text(new_id(), 0), None)
    else:
        check_layout(found)


def check_layout(found: Document) -> None:
    """Raise an error unless ``found``, the document `LAYOUT_KEY`, names the layout of this release."""
    if f'"layout":{LAYOUT},' not in found.text:
        raise other_layout("this store", found.text.partition('"layout":')[2].partition(",")[0] or "?", LAYOUT)


def layout_text(id: str, floor: int) -> str:
    """Return the document that has the store's layout and its floor of tokens. ``id`` makes the text unique."""
    return f'{{"layout":{LAYOUT},"id":"{id}","floor":{floor}}}'


def _honours_conditions(ask: Ask, new_id: Callable[[], str]) -> Steps[bool]:
    """Return whether a document store enforces conditional writes and deletions.

    This tries both on a test document, with current and with outdated versions. Only those with the
    current version may succeed.
    """
    # The key of a throwaway record, on which we test the database's compare-and-swap.
    key = f"probe.{new_id()}"

    # The database's client library may resend a request whose reply was lost. The repeat then fails its version check,
    # although the first attempt succeeded. So after each failure, read the record to see what really happened.
    def write(version: Any) -> Steps[Any]:
        text = f'{{"probe":"{new_id()}"}}'
        if (new := (yield from ask("write", key, text, version))) is not None:
            return new
        found: Document | None = yield from ask("read", key)
        return found.version if found is not None and found.text == text else None

    def delete(version: Any) -> Steps[bool]:
        return bool((yield from ask("delete", key, version))) or (yield from ask("read", key)) is None

    first = yield from write(None)
    if first is None or (yield from write(None)) is not None:
        return False
    second = yield from write(first)
    if second is None or (yield from write(first)) is not None:
        return False
    return not (yield from delete(first)) and (yield from delete(second))
