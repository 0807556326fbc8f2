"""Fixtures for tests that look at the console in a real browser."""

from collections.abc import Iterator

import pytest

from tools.browser import Browser


@pytest.fixture
def browser() -> Iterator[Browser]:
    """A browser of the test's own. `tests.support.console.open_console` shows a console in it."""
    try:
        started = Browser()
    except FileNotFoundError as missing:
        pytest.skip(str(missing))
    with started:
        yield started
