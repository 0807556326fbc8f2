"""Check that a store is fit for locks: its documents have this release's layout, and it honours conditions."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from ...contract import LAYOUT
from ...errors import Unsupported, other_layout
from .names import LAYOUT_KEY
from .steps import Ask, Steps
from .store import Document


def check_store(ask: Ask, new_id: Callable[[], str]) -> Steps[None]:
    """Raise an error if the store has documents of another release, or if it is new and ignores conditions."""
    found: Document | None = yield from ask("read", LAYOUT_KEY)
    if found is None:
        if not (yield from _honours_conditions(ask, new_id)):
            raise Unsupported(
                "this store ignores the condition of a write or a deletion (compare and swap), so two clients could "
                "get the same lock: use another store, or a newer release of it"
            )
        # Another client may be faster, which does no harm.
        yield from ask("write", LAYOUT_KEY, f'{{"layout":{LAYOUT},"id":"{new_id()}"}}', None)
    elif f'"layout":{LAYOUT},' not in found.text:
        raise other_layout("this store", found.text.partition('"layout":')[2].partition(",")[0] or "?", LAYOUT)


def _honours_conditions(ask: Ask, new_id: Callable[[], str]) -> Steps[bool]:
    """Try writes and deletions with right and wrong versions, and return whether only the right ones succeed."""
    # A client library may send a request again after a lost reply. Then the second one fails although the first one was
    # executed. So after each failure, the document is read.
    key = f"probe.{new_id()}"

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
