"""Stores the entries of a cell that has outgrown its document in further documents, its parts.

Whenever the cell's document is full, all entries are compressed into new parts, which never change. The write that
lists them in the cell's document makes them count. Later changes of entries go into that document again.
"""

import base64
import contextlib
import json
import zlib
from collections.abc import Iterable, Mapping, Sequence

from ...errors import HoldfastError, Unavailable
from .contents import dump_entries, load_entries
from .steps import Ask, Steps
from .store import Document

SPARE_BYTES = 256
"""What a document needs besides a cell's name and content, or a part's data."""


def write(ask: Ask, prefix: str, entries: Mapping[str, bytes], most_bytes: int) -> Steps[tuple[str, ...]]:
    """Write ``entries`` into parts whose keys begin with ``prefix``, which is new, and return these keys."""
    data = base64.b64encode(zlib.compress(json.dumps(dump_entries(entries)).encode())).decode()
    size = most_bytes - SPARE_BYTES
    keys = list[str]()
    for start in range(0, len(data), size):
        keys.append(key := f"{prefix}.{len(keys)}")
        # Nobody else has this key, so a conflict means that the request was sent twice.
        yield from ask("write", key, json.dumps({"name": key, "data": data[start : start + size]}), None)
    return tuple(keys)


def read(ask: Ask, name: str, keys: Sequence[str]) -> Steps[Mapping[str, bytes | None]]:
    """Return the entries in the parts of the cell ``name``. Raises `Unavailable` if they have been replaced."""
    data = ""
    for key in keys:
        found: Document | None = yield from ask("read", key)
        if found is None:
            raise Unavailable(f"the document {key} of the cell {name} is gone; if this lasts, drop the cell")
        data += json.loads(found.text)["data"]
    return load_entries(json.loads(zlib.decompress(base64.b64decode(data))))


def find(ask: Ask, prefix: str) -> Steps[list[str]]:
    """Return the keys of all parts of a cell, also those of writers that died."""
    keys: list[str] = []
    while more := (yield from ask("list", prefix, keys[-1] if keys else "")):
        keys += more
    return keys


def delete(ask: Ask, keys: Iterable[str]) -> Steps[None]:
    """Delete parts that were found before the cell's document was last replaced, and that it does not list.

    No write can make those count any more. After an error, the rest stays until the cell's parts are next replaced.
    """
    with contextlib.suppress(HoldfastError):
        for key in keys:
            if (found := (yield from ask("read", key))) is not None:
                yield from ask("delete", key, found.version)
