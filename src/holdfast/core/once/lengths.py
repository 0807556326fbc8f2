"""How long a key may be, and how to notice that a key or a result is far too long without writing all of it out."""

import itertools
from collections.abc import Iterator
from typing import Any, NamedTuple, cast

from ...errors import Misuse, shown
from ...model import check_name
from ..locks.names import join_parts

MOST_KEY_BYTES = 506
"""The longest name, less `marks.BEGUN`."""
MOST_PERIOD_NAME_BYTES = 507
"""The longest name, less `model.LAST_RUN`."""

MEASURED_CHARACTERS = 10_000
"""A key that is certainly longer is refused before it is put together, so its message has no exact length."""

_END = object()


def is_longer(value: object, most: int) -> bool:
    """Return whether a value's text certainly has more than ``most`` characters, be it JSON or a `repr`.

    This takes about ``most`` steps at worst. It looks only into built-in types, since a subclass may have any text.
    """
    length = 0
    # No recursion, since JSON may be nested more deeply than Python's calls.
    unread_by_container: dict[int | None, Iterator[object]] = {None: iter([value])}
    while unread_by_container and length <= most:
        part: Any = next(next(reversed(unread_by_container.values())), _END)
        kind = type(cast(object, part))
        if part is _END:
            unread_by_container.popitem()
        elif kind in (str, bytes, bytearray):
            length += len(part) or 1
        else:
            length += 1
            if kind in (list, tuple, set, frozenset, dict) and id(part) not in unread_by_container:
                unread_by_container[id(part)] = itertools.chain(part, part.values()) if kind is dict else iter(part)
    return length > most


class ResultTooLarge(ValueError):
    """A result has turned out too large before all of it was read."""

    def __init__(self, most_bytes: int) -> None:
        super().__init__(f"it has more bytes than the {most_bytes:,} that this engine keeps")


class KeyLimit(NamedTuple):
    """The limit for the first argument of `once` or `once_per`, which messages call ``what``."""

    what: str
    most_bytes: int

    def text_of(self, key: str | tuple[object, ...]) -> str:
        """Return the text of a key that the caller has given. Raises `Misuse`."""
        if not isinstance(key, tuple):
            return self.checked(key)
        if is_longer(key, MEASURED_CHARACTERS):
            raise self._error(f"this one has more than {MEASURED_CHARACTERS:,}")
        return self.checked(join_parts(key))

    def checked(self, text: Any, template: str = "") -> str:
        """Return a key, which may be a filled ``template``. Raises `Misuse`."""
        if isinstance(text, str):
            which = f"the one for {template!r}" if template else "this one"
            if len(text) > MEASURED_CHARACTERS:
                raise self._error(f"{which} has more than {MEASURED_CHARACTERS:,}: {shown(text)}")
            size = len(text.encode(errors="surrogatepass"))
            if not 1 <= size <= self.most_bytes:
                raise self._error(f"{which} has {size:,}: {text[:40]!r}", is_too_long=size > 0)
        return check_name(text, self.what)

    def check_placeholder(self, field: str, value: object) -> None:
        """Raise `Misuse` for a value that is far too long to fill a placeholder."""
        if is_longer(value, MEASURED_CHARACTERS):
            raise self._error(f"the value for {{{field}}} alone has more than {MEASURED_CHARACTERS:,}")

    def _error(self, finding: str, *, is_too_long: bool = True) -> Misuse:
        advice = "; reject such a request, or use a hash of the long text" if is_too_long else ""
        return Misuse(f"a {self.what} must be 1 to {self.most_bytes} bytes long in UTF-8, but {finding}{advice}")


KEY_LIMIT = KeyLimit("key", MOST_KEY_BYTES)
PERIOD_NAME_LIMIT = KeyLimit("name", MOST_PERIOD_NAME_BYTES)
