"""All turnstiles of an engine, from its pages."""

from collections.abc import Callable
from typing import Any

from holdfast.model import Turnstile


def listed(call: Callable[..., Any], engine: Any, prefix: str = "", *arguments: object) -> list[Turnstile]:
    """Return the turnstiles under ``prefix``, sorted. ``call(request, *arguments)`` sends a request."""
    pages = [call(engine.page(prefix), *arguments)]
    while pages[-1].next:
        pages.append(call(engine.page(prefix, pages[-1].next), *arguments))
    found = {one.turnstile.address: one.turnstile for page in pages for one in page.found}
    return [found[address] for address in sorted(found)]
