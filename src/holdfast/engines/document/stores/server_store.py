"""What the backends on servers have in common."""

from __future__ import annotations

import hashlib

from ..store import DocumentStore


class ServerStore(DocumentStore):
    """A backend whose constructor sets ``_where`` and ``_identity``."""

    _where: str
    _identity: str

    @property
    def where(self) -> str:
        return self._where

    @property
    def identity(self) -> str:
        return self._identity


def version_of(text: str) -> str:
    """Return a version for a database that keeps none. Holdfast never writes the same text twice."""
    return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()
