"""Reads and writes the file format of ``holdfast store export``. Each line is a JSON object with a key, its
value and its expiry time.

Binary keys and values are written in base64, in the fields ``key64`` and ``value64``. The first line gives the version
of the format. The last line gives the number of keys, so that a truncated file can be detected.
"""

import binascii
import json
from collections.abc import Iterable, Iterator
from typing import Any

from ...errors import Misuse, other_layout, shown
from ..data.validation import MOST_KEY_BYTES, MOST_VALUE_BYTES
from .bulk import StoredItem

LAYOUT = 1
_HEAD = "holdfast_store_export"

MOST_LINE_BYTES = 6 * (MOST_KEY_BYTES + MOST_VALUE_BYTES) + 1000
"""JSON needs up to six characters for a byte."""


def to_lines(items: Iterable[StoredItem]) -> Iterator[str]:
    yield json.dumps({_HEAD: LAYOUT})
    count = 0
    for key, value, expires_at in items:
        fields: dict[str, Any] = {**as_text("key", key), **as_text("value", value)}
        if expires_at is not None:
            fields["expires_at"] = round(expires_at, 3)
        yield json.dumps(fields)
        count += 1
    yield json.dumps({"keys": count})


def from_lines(lines: Iterable[str | bytes]) -> Iterator[StoredItem]:
    """Yield the items of an export. Raise `Misuse` if it is malformed or truncated."""
    count = 0
    total: int | None = None
    for number, line in enumerate(lines, 1):
        if not line.strip():
            continue
        try:
            fields = json.loads(line)
            if number == 1 and _HEAD in fields:
                _check_layout(fields[_HEAD])
                continue
            if "keys" in fields:
                total = int(fields["keys"])
                continue
            item = StoredItem(_from_text("key", fields), _from_text("value", fields), fields.get("expires_at"))
        except Misuse:
            raise
        except ValueError, TypeError, LookupError, AttributeError, RecursionError:
            raise Misuse(
                f"line {number} is not in the format that `holdfast store export` writes: {shown(line)}; a "
                f'line must look like {{"key": "user:7", "value": "Ada"}}, with "expires_at" as a '
                "Unix time in seconds if the value expires"
            ) from None
        yield item
        count += 1
    if total != count:
        raise Misuse(
            f"the export was cut off, or changed: it has {count} keys, but the line with the expected total "
            f"{'is missing' if total is None else f'says {total}'}; some keys may have been imported already"
        )


def _check_layout(layout: object) -> None:
    if type(layout) is int and layout > LAYOUT:
        raise other_layout("this export", layout, LAYOUT)
    if layout != LAYOUT:
        raise Misuse(
            f"the first line of this export is damaged: it gives the layout {shown(layout)}, but must be "
            f"{json.dumps({_HEAD: LAYOUT})}; export the store again"
        )


def as_text(name: str, data: bytes) -> dict[str, str]:
    """Return ``{name: data}`` as text, or in base64 under ``name`` + "64" if it is not UTF-8."""
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}64": binascii.b2a_base64(data, newline=False).decode()}


def _from_text(name: str, fields: dict[str, str]) -> bytes:
    if name in fields:
        return fields[name].encode()
    return binascii.a2b_base64(fields[f"{name}64"], strict_mode=True)
