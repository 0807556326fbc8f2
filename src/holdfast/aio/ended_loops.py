"""Closes the links that outlive their event loop, because their own threads keep them from being collected."""

import contextlib
from typing import cast

from .._util import forks
from .._util.contexts import BackgroundThread
from ..contract import OutlivesLoop
from ..core.claim_rules import RELEASING
from ..core.renewal.registry import ClaimRegistry
from .tasks import TaskRuntime

# These are the links of all clients, since a program may also drop a client with each loop.
_links: dict[ClaimRegistry, OutlivesLoop] = {}
forks.in_child(_links.clear)


def add(registry: ClaimRegistry) -> None:
    """Note a new session's link, if it would outlive its loop."""
    link = registry.runtime.link
    if isinstance(link, OutlivesLoop):
        _links[registry] = link


def discard(registry: ClaimRegistry) -> None:
    """Forget a link that its own loop has closed."""
    _links.pop(registry, None)


def close_unused() -> None:
    """Begin to close the links whose loop has ended, and that no lease needs any more."""
    for registry in list(_links):
        # Other threads may do the same. Only one of them wins each `pop`.
        if _is_unused(registry) and (link := _links.pop(registry, None)) is not None:
            with contextlib.suppress(RuntimeError):  # no thread can be started while the interpreter shuts down
                BackgroundThread(target=link.close_without_loop, name="holdfast-stranded", daemon=True).start()


def _is_unused(registry: ClaimRegistry) -> bool:
    if not cast(TaskRuntime, registry.runtime).is_over() or registry.claim_states:
        return False
    # Closing the link ends its claims. A later loop that is releasing one would take that for a loss.
    return not any(claim_state.phase is RELEASING for claim_state in list(registry.unreleased.values()))
