"""Units of work. A task or a thread is one, and so is each context in it that `work` or a host has begun."""

import weakref
from collections.abc import Iterator
from contextlib import AbstractContextManager
from contextvars import ContextVar

type _Link = tuple[weakref.ref[object], "_Link | None", int]
"""An acquisition, the link before it, and how many more links may follow before those of ended ones are taken out."""

_ROOM = 16
"""A chain is rebuilt after this many more links than it had live ones, so that it cannot grow without bound."""

_last: ContextVar[_Link | None] = ContextVar("holdfast", default=None)
"""The newest link of the running work's chain. Links never change, so the copies of a context can share them."""


class Work:
    """The context manager that `work` returns."""

    def __enter__(self) -> None:
        self._outer = _last.get()

    def __exit__(self, *error: object) -> None:
        _last.set(self._outer)  # unlike a reset, this works if a host ends the work in a copy of its context


def work() -> AbstractContextManager[None]:
    """Mark one job or request, so that reentrant locks can tell it from the next: ``with holdfast.work(): run(job)``.

    Use this in a thread pool or server loop of your own. Otherwise all jobs of a thread count as one holder, and a
    reentrant lock that one job has left held lets in the later jobs. holdfast already tells apart WSGI requests, and
    the jobs of Celery, Dramatiq, RQ and ``ThreadPoolExecutor``.

    **The holder of a reentrant lock** is one task, or one thread in one job and one ``contextvars`` context. Threads
    and tasks that the holder starts have to wait, even eager tasks, so pass them the lease. There are some special
    cases:

    - A lock that was acquired outside any job belongs to the whole thread. That happens at import time, and in a
      response that uWSGI streams.
    - While a generator is suspended in the ``with`` block of a blocking lock, its consumer and other functions of the
      same job can acquire the lock. Other generators wait. With asyncio, all generators of one task are one holder.
    - A generator keeps its lock wherever it is resumed, if it holds the lock through an ``ExitStack`` or a ``with``
      statement, also in a helper function. Otherwise the lock belongs to the code that uses the generator, as it does
      for every ``@contextmanager`` function and pytest fixture.
    - If a thread holds a blocking lock and runs an event loop, one task at a time can acquire the lock again. A second
      task that asks meanwhile gets `Misuse`.
    """
    return Work()


def own(acquisition: object) -> None:
    """Give an acquisition to the running work: this context, and the copies that are made of it from now on."""
    last = _last.get()
    while last is not None and last[0]() is None:  # mostly the newest have ended, and are simply skipped
        last = last[1]
    if last is not None and not last[2]:  # no room is left
        last = _without_ended(last)
    room = _ROOM if last is None else last[2] - 1
    _last.set((weakref.ref(acquisition), last, room))


def owns(acquisition: object) -> bool:
    """Return whether the running work has made this acquisition, or was begun by work that had."""
    last = _last.get()
    while last is not None and last[0]() is None:  # or else each release of many permits would pass all earlier ones
        last = last[1]
        _last.set(last)
    return acquisition in _owned(last)


def _without_ended(chain: _Link) -> _Link | None:
    alive = [*_owned(chain)]
    last: _Link | None = None
    for acquisition in reversed(alive):
        last = weakref.ref(acquisition), last, len(alive) + _ROOM
    return last


def _owned(link: _Link | None) -> Iterator[object]:
    while link is not None:
        reference, link, _ = link
        if (acquisition := reference()) is not None:
            yield acquisition
