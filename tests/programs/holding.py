"""The ways in which programs hold a lock, for both APIs.

A *way* is a generator that acquires the lock, yields the lease, and releases when it is resumed. Frameworks run
dependencies and streamed responses like this, and may resume them anywhere. A *wrapper* stands between a way and
the lock.
"""

import contextlib
import functools

# -- Wrappers


class PassingOn:
    """Stands for a class that logs or measures, and for a subclass that calls super()."""

    def __init__(self, lock):
        self.lock = lock

    def __enter__(self):
        return self.lock.__enter__()

    def __exit__(self, *error):
        return self.lock.__exit__(*error)

    async def __aenter__(self):
        return await self.lock.__aenter__()

    async def __aexit__(self, *error):
        return await self.lock.__aexit__(*error)


def traced(method):
    @functools.wraps(method)
    def call(*args, **kwargs):
        return method(*args, **kwargs)

    return call


class Indirect:
    """A wrapper with a decorator and a method of its own between the ``with`` statement and the lock."""

    __slots__ = ("lock",)

    def __init__(self, lock):
        self.lock = lock

    def forward(self, name, *arguments):
        return getattr(type(self.lock), name)(self.lock, *arguments)

    @traced
    def __enter__(self):
        return self.forward("__enter__")

    @traced
    def __exit__(self, *error):
        return self.forward("__exit__", *error)

    @traced
    def __aenter__(self):
        return self.forward("__aenter__")

    @traced
    def __aexit__(self, *error):
        return self.forward("__aexit__", *error)


def helper(lock):
    if hasattr(lock, "__aenter__"):
        return contextlib.asynccontextmanager(async_with)(lock)
    return contextlib.contextmanager(blocking_with)(lock)


def wrapper_factory(name, lock):
    """Return a function that gives what a way enters. A shared wrapper is one object for all acquisitions."""
    shared = PassingOn(lock)
    return {
        "none": lambda: lock,
        "class": lambda: PassingOn(lock),
        "shared class": lambda: shared,
        "two classes": lambda: PassingOn(PassingOn(lock)),
        "indirect class": lambda: Indirect(lock),
        "helper": lambda: helper(lock),
    }[name]


WRAPPERS = ("none", "class", "shared class", "two classes", "indirect class", "helper")

# -- Ways of the blocking API


def blocking_with(lock):
    with lock as lease:
        yield lease


def blocking_stack(lock):
    with contextlib.ExitStack() as stack:
        yield stack.enter_context(lock)


def blocking_with_lease(lock):
    with lock.acquire() as lease:
        yield lease


def blocking_lease(lock):
    lease = lock.acquire()
    yield lease
    lease.release()


def blocking_release(lock):
    yield lock.acquire()
    lock.release()


def blocking_by_hand(lock):
    yield lock.__enter__()
    lock.__exit__(None, None, None)


# -- Ways of the API for asyncio and trio


async def async_with(lock):
    async with lock as lease:
        yield lease


async def async_stack(lock):
    async with contextlib.AsyncExitStack() as stack:
        yield await stack.enter_async_context(lock)


async def async_with_lease(lock):
    async with await lock.acquire() as lease:
        yield lease


async def async_lease(lock):
    lease = await lock.acquire()
    yield lease
    await lease.release()


async def async_release(lock):
    yield await lock.acquire()
    await lock.release()


async def async_by_hand(lock):
    yield await lock.__aenter__()
    await lock.__aexit__(None, None, None)


WAYS = {
    "with": (blocking_with, async_with),
    "ExitStack": (blocking_stack, async_stack),
    "with lease": (blocking_with_lease, async_with_lease),
    "lease.release()": (blocking_lease, async_lease),
    "lock.release()": (blocking_release, async_release),
    "__exit__()": (blocking_by_hand, async_by_hand),
}
"""Each way for the blocking API, and for the asynchronous one."""
