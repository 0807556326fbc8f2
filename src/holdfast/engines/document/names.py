"""The keys of documents. Any text is a valid name of a lock, but backends allow only some characters in a key."""

import base64
import functools
import hashlib
import re

from ...model import RATE_LIMITS

_OTHER = re.compile(r"[^a-z0-9]+")
READABLE = 32
"""How many characters of a name its key shows. A hash of the whole name makes the key unique."""


def _readable(text: str) -> str:
    return _OTHER.sub("-", text[: 2 * READABLE].lower())[:READABLE].strip("-") or "x"


def _digest(text: str, size: int) -> str:
    digest = hashlib.blake2b(text.encode(), digest_size=size).digest()
    return base64.b32encode(digest).decode().lower().rstrip("=")


def space(namespace: str) -> str:
    return f"{_readable(namespace)}-{_digest(namespace, 5)}" if namespace else "main"


@functools.lru_cache(maxsize=1024)
def key_of(kind: str, namespace: str, name: str) -> str:
    """Return the key of a document, whose ``kind`` is "queue" or "cell"."""
    return f"{kind}.{space(namespace)}.{_readable(name)}.{_digest(name, 15)}"


def may_be_named(key: str, prefix: str) -> bool:
    """Return False if a queue's key rules out that the queue `is_named` by ``prefix``, which saves reading it."""
    shown = key.split(".")[2]
    kind = shown.partition("-")[0]
    return any(shown.startswith(_readable(start + prefix)) for start in (f"{kind}:", "", RATE_LIMITS))


def parts_prefix(key: str) -> str:
    """Return how the keys of the parts of the cell with this key begin."""
    return f"part.{_digest(key, 15)}."


def inbox_key(inbox: str) -> str:
    """Return the key of a client's inbox."""
    return f"bell.{inbox}"


LAYOUT_KEY = "holdfast"
"""The key of the document that has the backend's layout and its floor of tokens."""
