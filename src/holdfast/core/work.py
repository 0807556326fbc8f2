"""Units of work. A task or a thread is one, and so is each context in it that `work` or a host has begun."""

from __future__ import annotations

import weakref
from collections.abc import Iterator
from contextlib import AbstractContextManager
from contextvars import ContextVar
from typing import Any

_Link = tuple[weakref.ref[Any], "_Link | None", int]
"""An acquisition, the link before it, and how many more links may follow before those of ended ones are taken out."""

_ROOM = 16

_last: ContextVar[_Link | None] = ContextVar("holdfast", default=None)


class Work:
    """The context manager that `work` returns."""

    def __enter__(self) -> None:
        self._outer = _last.get()

    def __exit__(self, *error: object) -> None:
        _last.set(self._outer)  # unlike a reset, this works if a host ends the work in a copy of its context


def work() -> AbstractContextManager[None]:
    """Mark one job or request: ``with holdfast.work(): run(job)``.

    A reentrant lock that stays held after the block lets in no later code, although that runs in the same thread or
    task. Use it in a thread pool or a server loop of your own.
    """
    return Work()


def own(acquisition: object) -> None:
    """Give an acquisition to the running work: this context, and the copies that are made of it from now on."""
    last = _last.get()
    while last is not None and last[0]() is None:
        last = last[1]
    if last is not None and not last[2]:
        alive, last = [*_owned(last)], None
        for one in reversed(alive):
            last = weakref.ref(one), last, len(alive) + _ROOM
    _last.set((weakref.ref(acquisition), last, _ROOM if last is None else last[2] - 1))


def owns(acquisition: object) -> bool:
    return acquisition in _owned(_last.get())


def _owned(link: _Link | None) -> Iterator[object]:
    while link is not None:
        if (one := link[0]()) is not None:
            yield one
        link = link[1]
