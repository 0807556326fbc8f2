"""Tells the values that an import's own source has brought from those of other sources."""

import secrets
from collections.abc import Collection, Iterable
from typing import Any, Literal

from ...errors import Unavailable
from ..data.record import COPY_WRITERS, WriteStamp
from ..data.requests import KeepBookmark, NodeRequest, Operation, ReadBookmark
from ..data.sources import (
    FROM_SERVER,
    REMEMBERED_MS,
    RESTORED,
    UNRECORDED,
    ImportTag,
    SourceIdentity,
    tag_of,
    unpack_source,
)
from ..protocol.background import StoreClient
from .scan import ask

type Origin = Literal["own", "other", "unknown"]


class ImportSources:
    """What one import from Redis knows of the sources of a store's values. It is the import's `CopySource`."""

    def __init__(self, store: StoreClient, own: SourceIdentity, deleted: Collection[Origin]) -> None:
        self._store = store
        self._own = own
        self._deleted = deleted
        self._tag: ImportTag | None = None
        self._known: dict[ImportTag, SourceIdentity | None] = {}
        self.clashes = 0
        """How many values of other sources were replaced by different ones."""
        self.first_clash = b""
        self.owns_unrecorded = True
        """Whether the values from a release that records no sources count as this source's."""

    def origin(self, stamp: WriteStamp) -> Origin:
        """Return whose value this is. `look_up` must have seen the stamp."""
        tag = tag_of(stamp)
        if tag.digits == UNRECORDED and self.owns_unrecorded:
            return "own"
        if tag.digits == RESTORED:
            return "other"
        source = self._known.get(tag)
        if source is None:
            return "unknown"
        return "own" if self._own.continues(source) else "other"

    def name(self, stamp: WriteStamp) -> str:
        """Return the name of another source, for a message."""
        source = self._known.get(tag_of(stamp))
        return "a file or restore()" if source is None else f"{source.where}/{source.database}"

    def replaced(self, key: bytes, stamp: WriteStamp) -> None:
        if self.origin(stamp) == "other":
            self.clashes += 1
            self.first_clash = self.first_clash or key

    def owns(self, stamp: WriteStamp) -> bool:
        return self.origin(stamp) == "own"

    def may_delete(self, stamp: WriteStamp) -> bool:
        return self.origin(stamp) in self._deleted

    def look_up(self, stamps: Iterable[WriteStamp]) -> Operation[None]:
        yield from self._read({tag_of(stamp) for stamp in stamps if stamp.is_copy})

    def record(self) -> Operation[ImportTag]:
        while self._tag is None:
            tag = ImportTag(secrets.choice(FROM_SERVER), secrets.randbelow(COPY_WRITERS))
            if (yield from self.claim(tag)):
                self._tag = tag
        return self._tag

    def claim(self, tag: ImportTag) -> Operation[bool]:
        yield from self._read([tag])
        if not tag.can_have_bookmark or self._known[tag] is not None:
            return False
        yield from self._ask_nodes([KeepBookmark(tag.bookmark, self._own.pack(), REMEMBERED_MS)])
        self._known[tag] = self._own
        return True

    def _read(self, wanted: Iterable[ImportTag]) -> Operation[None]:
        tags = [tag for tag in wanted if tag.can_have_bookmark and tag not in self._known]
        if not tags:
            return
        answers = yield from self._ask_nodes([ReadBookmark(tag.bookmark) for tag in tags])
        for index, tag in enumerate(tags):
            self._known[tag] = next((unpack_source(replies[index]) for replies in answers if replies[index]), None)

    def _ask_nodes(self, requests: list[NodeRequest]) -> Operation[list[list[Any]]]:
        """Return the replies of each node that answers.

        No quorum is needed: a bookmark never changes, and one that is missed only keeps values from being deleted.
        """
        nodes = self._store.map.servers
        present = [node for node in nodes if not self._store.health.is_away(node)]
        answers = yield from ask(dict.fromkeys(present or nodes, requests))
        replies = [answer for answer in answers.values() if not isinstance(answer, Exception)]
        if not replies:
            reasons = "; ".join(map(str, answers.values()))
            raise Unavailable(f"no node of the store can record or look up the source of an import: {reasons}")
        return replies
