"""Which tests `make test` runs, and which worker runs them. `make test-all` runs every test.

A test against real servers is written once and runs on both APIs and on several engines. `make test` runs it once: its
name decides on which, so that all APIs and engines get their share.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Sequence
from zlib import crc32

import pytest
from xdist.scheduler import LoadFileScheduling

from tests.support.engines import DOCUMENT_STORES, ENGINES, SAME_ENGINE_ELSEWHERE

APIS = ("sync", "aio")
COSTLY = ("zookeeper", "etcd", "postgres", "pgbouncer", "quorum", "sentinel", "cluster", "mysql", "kubernetes")
"""Servers that take long to start, or are several processes."""


class ByServer(LoadFileScheduling):
    """Gives all tests of a costly server to one worker, which starts it once, and the others file by file."""

    def _split_scope(self, nodeid: str) -> str:
        return next((server for server in COSTLY + DOCUMENT_STORES if server in nodeid), super()._split_scope(nodeid))


def leave_out_repetitions(items: Iterable[pytest.Item]) -> None:
    """Mark as slow what `make test` need not run, since it runs the same test on another API or engine."""
    repetitions: dict[tuple[str, ...], list[pytest.Item]] = defaultdict(list)
    for item in items:
        if not isinstance(item, pytest.Function) or not hasattr(item, "callspec") or item.get_closest_marker("slow"):
            continue
        parts = item.callspec.id.split("-")
        if item.get_closest_marker("live"):
            case = (part for part in parts if part not in APIS and part not in ENGINES)
            repetitions[item.nodeid.partition("[")[0], *case].append(item)
        elif item.path.parent.name == "contract" and _is_repeated(parts):
            item.add_marker("slow")
    for test, same in repetitions.items():
        del same[crc32(repr(test).encode()) % len(same)]
        for item in same:
            item.add_marker("slow")


def _is_repeated(parts: Sequence[str]) -> bool:
    """Return whether other tests of the contract suite run the same code of an engine. ``parts`` are its parameters."""
    if any(part in (*SAME_ENGINE_ELSEWHERE, "odd_mysql") for part in parts):
        return True
    return "asyncio" in parts and any(part in (*DOCUMENT_STORES, "kubernetes") for part in parts)
