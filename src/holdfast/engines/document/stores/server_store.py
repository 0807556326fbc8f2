"""What the backends on servers have in common."""

import hashlib
from typing import override

from ..store import DocumentStore


class ServerStore(DocumentStore):
    """A backend whose constructor sets ``_where`` and ``_identity``."""

    _where: str
    _identity: str

    @property
    @override
    def where(self) -> str:
        return self._where

    @property
    @override
    def identity(self) -> str:
        return self._identity


def version_of(text: str) -> str:
    """Return a version for a database that keeps none. Holdfast never writes the same text twice."""
    return hashlib.blake2b(text.encode(), digest_size=8).hexdigest()
