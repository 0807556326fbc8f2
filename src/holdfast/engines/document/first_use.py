"""Checks a backend at its first use."""

from collections.abc import Callable
from typing import Any

from ...errors import Unsupported
from .steps import Ask, Steps
from .store import Document


def check_backend(ask: Ask, new_id: Callable[[], str]) -> Steps[None]:
    """Raise `Unsupported` if the backend does not enforce compare-and-swap."""
    if not (yield from _honours_conditions(ask, new_id)):
        raise Unsupported(
            "this store does not enforce compare-and-swap (it ignores the condition on conditional "
            "writes or deletions), so two clients could get the same lock: use another store, or a newer "
            "release of it"
        )


def _honours_conditions(ask: Ask, new_id: Callable[[], str]) -> Steps[bool]:
    """Return whether writes and deletions of a test document succeed with its current version only."""
    key = f"probe.{new_id()}"

    # A request that is sent twice reports a conflict although it has succeeded, so each failure is checked by a read.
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
