"""Pickles clients, stores and settings, so that they can be passed to other processes, also of another release.

Only the arguments that created the object are pickled. The other process makes a new object, with its own connections.
"""

from collections.abc import Callable
from dataclasses import field, fields
from functools import partial
from operator import call
from typing import Any, NoReturn, Self, override

from ..errors import HoldfastError, Misuse

LOCAL = "local"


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

    @override
    def __reduce__(self) -> NoReturn:
        raise Misuse(
            f"this {type(self).__name__} belongs to the process that made it, and cannot be pickled: pass the "
            "client to the other process instead, and create the object again there"
        )


def local_field[V](default: V) -> V:
    """Declare a field that means nothing to another process. It is not compared, and `by_name` leaves it out."""
    return field(default=default, compare=False, metadata={LOCAL: True})


def by_name[T: type](kind: T) -> T:
    """Have a dataclass pickled as a call with keywords, so that it can gain fields: at its end, and with defaults.

    Defaults are left out. So the previous release loads the pickle unless a field is set that it could not heed.
    """

    def as_call(self: Any) -> tuple[Any, ...]:
        settings = [field for field in fields(self) if field.init and LOCAL not in field.metadata]
        names = [field.name for field in settings if getattr(self, field.name) != field.default]
        return call, (partial(self.__class__, **{name: getattr(self, name) for name in names}),)

    def set_state(self: Any, state: list[Any] | dict[str, Any]) -> None:
        # Earlier releases pickled the fields that they had in their order, with the derived ones last.
        values = list(state.values()) if isinstance(state, dict) else state
        self.__init__(*values[: len(values) - sum(not field.init for field in fields(self))])

    # A base class would not do, since a frozen dataclass with slots replaces an inherited `__setstate__`.
    kind.__reduce__, kind.__setstate__ = as_call, set_state  # type: ignore[attr-defined,method-assign,assignment]
    return kind


# By their pickles, so that all tasks that pass one client to a worker process share its connections.
_restored: dict[bytes, Any] = {}


def reduce(kind: str, make: Callable[[], Any], is_closed: bool) -> tuple[Callable[[bytes], Any], tuple[bytes]]:
    """Implement ``__reduce__`` by the factory ``make``. Raises `Misuse` if it is closed or cannot be pickled."""
    import pickle  # The caller has loaded it already, and other programs need none.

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
    """Return the client or store of this pickle: the same one each time, unless it has been closed."""
    import pickle

    found = _restored.get(data)
    if found is None or found._closed:
        found = _restored[data] = pickle.loads(data)()
    return found
