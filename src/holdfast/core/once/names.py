"""The names that `Client.once` and `Client.once_per` get: tuples, checks, and parts that run together.

A template's parts are stored as they are, so ``{team}-{user}`` has one name for several calls. Its record therefore
says where the parts end. A mark has that after its owner's name, where earlier releases do not look:
``OWNER parts#5,9``. A record that does not say it matches any parts.
"""

import functools
import inspect
import os
import re
import sys
from collections.abc import Callable, Sequence
from datetime import date
from enum import Enum
from numbers import Number
from pathlib import PurePath
from typing import Any, NamedTuple, override
from uuid import UUID
from weakref import WeakKeyDictionary

from ..._util.decorators import is_dummy
from ...errors import KeyReused, Misuse
from ..locks.names import FilledName, escape_part
from ..locks.templates import shape_of

type KeyParts = tuple[str | int | UUID, ...]

BEFORE_ENDS = " parts#"
REMEMBERED_KEYS = 10_000
"""For how many keys a client remembers the decorated function. A program may decorate one for each request."""

_ENDS = re.compile(BEFORE_ENDS + r"([0-9]+(?:,[0-9]+)+)")


def has_part(name: str, value: object) -> bool:
    """Return whether a name has ``value`` as a whole part, between colons."""
    if not isinstance(value, str | Number | UUID | date | Enum | PurePath):
        return False
    try:
        text = format(value)
    except ValueError:  # an integer with too many digits
        return False
    return any(f":{part}:" in f":{name}:" for part in (text, escape_part(text)))


def ends_note(key: FilledName) -> str:
    """Return the text by which a mark says where the parts of ``key`` end."""
    return BEFORE_ENDS + ",".join(map(str, key.ends)) if key.ends else ""


def ends_in(text: str) -> list[int]:
    """Return the ends that `ends_note` has put into ``text``, if any."""
    found = _ENDS.search(text)
    return [int(end) for end in found[1].split(",")] if found else []


def refuse_collision(key: FilledName, recorded_ends: Sequence[int]) -> None:
    """Raise `KeyReused` if the record of ``key`` is that of other parts."""
    if key.collides_with(recorded_ends):
        raise KeyReused(
            f"{key.text!r} has run for the parts {key.parts(recorded_ends)}, but this call has {key.parts(key.ends)}: "
            "use call() with a tuple as the key, whose parts cannot run together. A key whose stored text changes "
            "has no records, so first see that finished work is not retried"
        )


class _Definition(NamedTuple):
    """Where a decorated function is defined. This keeps neither the function nor its closure alive."""

    module: str
    name: str
    file: str
    """The module's file, or "" if it has none."""

    @override
    def __str__(self) -> str:
        return f"{self.module}.{self.name}"

    def is_same_function(self, other: _Definition) -> bool:
        """Return whether both are one function, which a reload, a notebook or a factory may have defined again."""
        if self.name != other.name:
            return False
        if self.module == other.module:
            return True
        # A script that is also imported has two module names.
        return bool(self.file and other.file) and os.path.realpath(self.file) == os.path.realpath(other.file)


def definition_of(function: Any) -> _Definition:
    function = inspect.unwrap(function)
    while isinstance(function, functools.partial):
        function = inspect.unwrap(function.func)
    named = function if hasattr(function, "__qualname__") else function.__class__  # a callable object has no name
    module = getattr(named, "__module__", "")
    return _Definition(module, named.__qualname__, getattr(sys.modules.get(module), "__file__", None) or "")


_users = WeakKeyDictionary[object, dict[tuple[str, tuple[str, ...]], _Definition]]()


def note_user(client: object, recipe: str, name: str, function: Callable[..., Any]) -> None:
    """Note that the method ``recipe`` of ``client`` decorates ``function``. Raises `Misuse` if another has ``name``."""
    if is_dummy(function):
        return
    definition = definition_of(function)
    users = _users.setdefault(client, {})
    key = (recipe, shape_of(name))
    earlier = users.get(key, definition)
    if not earlier.is_same_function(definition):
        shared_call = "once(key).call(...)" if recipe == "once" else "once_per(name, period_s).call(...)"
        raise Misuse(
            f"{earlier} and {definition} are both decorated with {name!r}, so a run of one would skip the other. "
            f"If they do the same work, {shared_call} keeps "
            "the shared key and its records. Otherwise give each its own key, but only when its finished work cannot "
            "be retried, since a new key has no records"
        )
    if key in users or len(users) < REMEMBERED_KEYS:
        users[key] = definition


def refuse_placeholders(name: str) -> None:
    if re.search(r"\{[A-Za-z_][\w.]*[}\[!:]", name):
        raise Misuse(
            f"only a decorator fills the placeholder in {name!r}: for call(), use a tuple as the key, such as "
            '("order", order_id), whose text may also contain braces'
        )


def tuple_as_template(name: str) -> Misuse:
    return Misuse(
        f"a decorator needs text as its key, since all calls would share the tuple that gives {name!r}: write "
        'placeholders, as in "order:{order_id}", or use call() with the tuple'
    )
