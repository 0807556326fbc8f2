"""Support for pickling and copying holdfast's clients and stores, so that they can be passed to
`multiprocessing` workers.

Only the arguments that created the object are pickled. The other process creates a new object from
them, with its own connections.

`copy.copy` and `copy.deepcopy` do not duplicate a client. They return the same object.
"""

from __future__ import annotations

import pickle
from collections.abc import Callable
from typing import Any, NoReturn, Self

from ..errors import HoldfastError, Misuse


class OneInProcess:
    """The base class of objects that are never copied: `copy.copy` and `copy.deepcopy` return the same object."""

    __slots__ = ()

    def __copy__(self) -> Self:
        return self

    def __deepcopy__(self, memo: dict[int, Any]) -> Self:
        return self


class StaysInProcess(OneInProcess):
    """The base class of objects that depend on a client's connections, and so cannot be pickled
    for use in another process.
    """

    __slots__ = ()

    def __reduce__(self) -> NoReturn:
        raise Misuse(
            f"this {type(self).__name__} belongs to the process that made it, and cannot be pickled: pass the "
            "client to the other process instead, and create the object again there"
        )


# Unpickled clients are cached by their pickled bytes, so that all tasks that pass the same client to a worker process
# share one instance and its connection.
_restored: dict[bytes, Any] = {}


def reduce(kind: str, make: Callable[[], Any], is_closed: bool) -> tuple[Callable[[bytes], Any], tuple[bytes]]:
    """Implement ``__reduce__`` by pickling the factory ``make`` in place of the object. Unpickling calls
    ``make()`` to build a new object.

    Raises `Misuse` if the object is closed or ``make`` cannot be pickled. ``kind`` names the object in those errors.
    """
    if is_closed:
        raise Misuse(f"this {kind} was closed, and cannot be passed to another process")
    try:
        return restore, (pickle.dumps(make),)
    except HoldfastError:
        raise
    except Exception as error:
        raise Misuse(
            f"this {kind} cannot be passed to another process ({error}): create it from a URL rather than a "
            "connection object, and use only module-level functions as hooks"
        ) from error


def restore(data: bytes) -> Any:
    """Recreate a client or store from its pickled ``data``.

    Repeated calls with the same ``data`` return the same object, unless that object has been closed.
    """
    found = _restored.get(data)
    if found is None or found._closed:
        found = _restored[data] = pickle.loads(data)()
    return found
