"""Measures a document store in a soak test, through the store's own interface."""

import itertools
import json
from collections.abc import Iterator, Sequence
from typing import Any

import holdfast
from holdfast.engines import resolve
from holdfast.engines.document import DocumentStore
from holdfast.engines.document.unused_queues import REST_WITHOUT_CLOCK_S
from holdfast.lab.servers import ServerProcess

from .limits import Stored
from .site import Site

TIMEOUT_S = 30.0

AGE_S = 2 * 86400.0
"""By how much unused queues are backdated: more than a sweep waits in any store."""


class DocumentSite(Site):
    """A document store. Queues count as expiring, because clients delete them once they have rested."""

    keeps_names = True

    def __init__(self, url: str, servers: Sequence[ServerProcess] = ()) -> None:
        super().__init__(url, servers)
        self._visits = itertools.count()
        engine: Any = resolve(url, "", "process")
        self._store: DocumentStore = engine.store

    def stored(self) -> Stored:
        keys = list(_keys(self._store, ""))
        queues = sum(key.startswith("queue.") for key in keys)
        return Stored(len(keys) - queues, queues, REST_WITHOUT_CLOCK_S if queues else 0.0)

    def age(self) -> bool:
        for key in _keys(self._store, "queue."):
            found = self._store.read(key, TIMEOUT_S)
            if found is not None and "claims" not in (fields := json.loads(found.text)):
                fields["token"] = max(0, fields["token"] - int(AGE_S * 1e6))
                self._store.write(key, json.dumps(fields), found.version, TIMEOUT_S)
        return True

    def visit(self) -> None:
        with holdfast.connect(self.url) as client, client.lock(f"visit:{next(self._visits)}"):
            pass

    def memory_mb(self) -> float:
        """Return the size of the documents. The memory of these servers mostly shows their caches."""
        keys = list(_keys(self._store, ""))
        some = [self._store.read(key, TIMEOUT_S) for key in keys[:: 1 + len(keys) // 20]]
        return sum(len(one.text) for one in some if one) * len(keys) / max(1, len(some)) / 1e6

    def close(self) -> None:
        self._store.close()


def _keys(store: DocumentStore, prefix: str) -> Iterator[str]:
    after = ""
    while keys := store.list(prefix, after, TIMEOUT_S):
        yield from keys
        after = keys[-1]
