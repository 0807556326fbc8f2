"""Locks on any backend that can compare and swap. `DocumentStore` says what a backend has to do."""

from ...continuity import Continuity
from ..common.facts import ServerAccess
from .store import AdvisoryLocks, Document, DocumentStore, DocumentWatch, Throttled

__all__ = ["AdvisoryLocks", "Continuity", "Document", "DocumentStore", "DocumentWatch", "ServerAccess", "Throttled"]
