"""Tells a leader's job that a cell or fence has refused its token, even if the job has caught that error."""

from __future__ import annotations

# This is global, since a job may write in any thread, and a fence may be given a bare number.
_watches: set[RefusalWatch] = set()


class RefusalWatch:
    """A context manager that notes whether one token is refused in this process."""

    def __init__(self, token: int) -> None:
        self.token = token
        self.was_refused = False

    def __enter__(self) -> None:
        _watches.add(self)

    def __exit__(self, *error: object) -> None:
        _watches.discard(self)


def note_refusal(token: object) -> None:
    """Tell those who watch ``token`` that `StaleToken` is being raised for it."""
    for watch in _watches.copy():
        if isinstance(token, int) and token == watch.token:  # SQLAlchemy also allows an expression
            watch.was_refused = True
