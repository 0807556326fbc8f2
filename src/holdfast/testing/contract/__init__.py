"""The tests that every store of documents has to pass, to be imported by your own test module.

    import pytest
    from holdfast.testing.contract import *

    @pytest.fixture
    def store():
        return MyStore(...)  # an empty one for each test

The tests run with the blocking and with the asyncio API. The guide is docs/other-engines.md.
"""

from collections.abc import Callable, Iterator

import pytest

_MODULES = ("seats", "turnstiles", "signals", "cells", "raced_queue", "cell_races", "turnstile_races", "spare_tokens")
pytest.register_assert_rewrite(*(f"{__name__}.{module}" for module in _MODULES))

from ...engines.document.engine import DocumentEngine  # noqa: E402
from ...engines.document.store import DocumentStore  # noqa: E402
from .cell_races import *  # noqa: E402, F403
from .cells import *  # noqa: E402, F403
from .seats import Loop, Seat  # noqa: E402
from .signals import *  # noqa: E402, F403
from .spare_tokens import *  # noqa: E402, F403
from .turnstile_races import *  # noqa: E402, F403
from .turnstiles import *  # noqa: E402, F403


@pytest.fixture(params=["blocking", "asyncio"])
def seats(request: pytest.FixtureRequest, store: DocumentStore) -> Iterator[Callable[..., Seat]]:
    """Provide a function that returns a new `Seat`, with an optional namespace. All are closed after the test."""
    loop = Loop() if request.param == "asyncio" else None
    made: list[Seat] = []

    def seat(namespace: str = "") -> Seat:
        made.append(Seat(DocumentEngine(store, namespace), loop))
        return made[-1]

    yield seat
    for made_seat in made:
        made_seat.close()
    if loop is not None:
        loop.close()


@pytest.fixture
def seat(seats: Callable[..., Seat]) -> Seat:
    return seats()
