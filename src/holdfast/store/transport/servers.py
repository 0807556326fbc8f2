"""Maps a store's nodes to Redis servers or SQLite files. It executes the requests to files itself."""

from __future__ import annotations  # noqa: TID253

import shutil
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Any, override
from urllib.parse import unquote

from ..._transport.redis.nodes.group import NodeGroup, ServerIdentity
from ..._transport.urls import warn_if_relative
from ..._util import forks
from ..._util.secret_url import hide_variables
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, needing
from ..data.map import Server, path_in
from ..data.marker import SYNCED
from ..data.requests import (
    NodeRequest,
    ProbeNode,
    ProbeReply,
    ReadBookmark,
    ReadHints,
    ReadRecords,
    ReadValues,
    ScanRecords,
)
from ..node import scripts
from ..node.node import StoreNode
from .node_health import NodeHealth
from .round_progress import node_error

if TYPE_CHECKING:
    from ..._transport.redis.target import RedisTarget

CONNECT_S = 2.0
"""How long connecting to a node may take."""

TRIAL_BYTES = 256 * 1024
"""The free disk space below which a probe reports a SQLite node's disk as full."""

READS = (ReadRecords, ReadValues, ProbeNode, ScanRecords, ReadHints, ReadBookmark)
"""The requests that change nothing."""

_NO_WRITES = ("OOM ", "READONLY ", "MISCONF ", "NOREPLICAS ", "NOPERM ", "executing the script can't run")
"""Parts of the errors with which a server refuses all writes, though it may answer reads: it has no memory left, is a
replica, cannot save, has too few replicas, or does not let this user write."""


class NodeServers(NodeGroup[str]):
    """The Redis servers and SQLite files of a store's nodes."""

    kind = "store"
    # Otherwise the first write or `get_many` would fail with NOSCRIPT, and have to be sent again.
    preloaded = (scripts.WRITE_RECORDS, scripts.READ_BOUNDED)

    def __init__(self, name: str, health: NodeHealth, *, asynchronous: bool, is_cache: bool = False) -> None:
        self.name = name
        self._is_cache = is_cache
        self.health = health
        self.generations: dict[str, int] = {}
        self.targets: dict[str, RedisTarget] = {}
        self.files: dict[str, FileNode] = {}
        self.identities: dict[str, ServerIdentity] = {}
        """The identity of each node's server when this client last connected to it."""
        self._servers: dict[str, Server] = {}
        self.asynchronous = asynchronous

    def update(self, servers: Mapping[str, Server]) -> None:
        """Replace the list of the store's servers. Raises `Misuse` for a URL that names no server or file."""
        for name, server in servers.items():
            known = self._servers.get(name)
            if known is not None and known.url == server.url:
                continue
            if server.url.startswith("sqlite:"):
                if (former := self.files.get(name)) is not None:
                    former.storage.close()
                self.files[name] = _file_at(server.url, self.name)
            else:
                self.targets[name] = _target_at(server.url, self.asynchronous)
            self.generations[name] = self.generations.get(name, 0) + 1
            self._servers[name] = server
        self.health.update(servers)

    @override
    def script_suffix(self, identity: ServerIdentity) -> Sequence[bytes]:
        return (run_id_of(identity).encode(),)

    @override
    def must_run(self, request: Any) -> bool:
        """Return True: a write must still reach a slow node after a quorum has confirmed it."""
        return True

    @override
    def connected(self, node: str, identity: ServerIdentity) -> None:
        self.identities[node] = identity

    @override
    def connect_failed(self, node: str, error: HoldfastError) -> None:
        self.health.failed(node, connect_error=str(error))

    @override
    def connection_lost(self, node: str, generation: int, error: HoldfastError, unanswered: Sequence[Any]) -> None:
        """Note a broken connection, and any write that it left ``unanswered``.

        Connections often break together, so those of one ``generation`` count as one failure.
        """
        if self.generations[node] == generation:
            self.generations[node] = generation + 1
            # Otherwise the next write would skip a server that has long been back, and succeed on one node.
            if unanswered or not self._is_cache:
                self.health.failed(node)
        if any(getattr(request, "script", None) is scripts.WRITE_RECORDS for request in unanswered):
            self.health.missed_write(node)

    @override
    def error_reply(self, node: str, generation: int, text: str) -> None:
        super().error_reply(node, generation, text)
        is_about_no_touch = "'client" in text.lower()  # a peek does without that command
        if any(sign in text for sign in _NO_WRITES) and not is_about_no_touch:
            self.health.refused_write(node)

    def answer(self, node: str, requests: Sequence[NodeRequest]) -> list[Any] | HoldfastError:
        """Execute requests on a node that is a file. Return the replies, or the error."""
        file = self.files.get(node)
        if file is None:
            return Unavailable(f"node {node!r} does not belong to the store any more")
        answer = file.execute(node, requests)
        if isinstance(answer, HoldfastError) and any(type(request) not in READS for request in requests):
            self.health.refused_write(node)
        return answer

    def close(self) -> None:
        for file in self.files.values():
            file.storage.close()


def run_id_of(identity: ServerIdentity) -> str:
    return SYNCED if identity.is_synced and not identity.was_replica else identity.run_id.decode()


@hide_variables
def _target_at(url: str, asynchronous: bool) -> RedisTarget:
    with needing("redis", "a store on Redis servers"), forks.importing():
        from ..._transport.redis.target import target_at
    return target_at(url, asynchronous)


def file_path(url: str) -> str:
    """Return the path in the URL of a SQLite node."""
    return unquote(path_in(url))


def _file_at(url: str, store: str) -> FileNode:
    path = file_path(url)
    if not path.strip("/"):
        raise Misuse(f"the node URL {url!r} has no file path: write the URL of a SQLite node as sqlite:///path")
    warn_if_relative(path)
    return FileNode(Path(path), store)


class FileNode:
    """A node in a local SQLite file."""

    def __init__(self, path: Path, store: str) -> None:
        with forks.importing():
            from ...engines.sqlite.key_values import SqliteKeyValues

        self.storage = SqliteKeyValues(path, store)
        self._path = path
        self._node = StoreNode(self.storage, self.storage.now_ms)
        self._write_failed = False

    def execute(self, name: str, requests: Sequence[NodeRequest]) -> list[Any] | HoldfastError:
        """Carry out requests on the SQLite file. Return the replies, or the error if a request failed."""
        replies: list[Any] = []
        try:
            for request in requests:
                if type(request) is ProbeNode:
                    replies.append(self._probe(request))
                else:
                    replies.append(self._execute(request))
        except HoldfastError as error:
            self._write_failed |= any(type(request) not in READS for request in requests)
            return node_error(name, error, [*replies, error])
        return replies

    def _execute(self, request: NodeRequest) -> Any:
        with self.storage.transaction(writes=type(request) not in READS):
            return self._node.do(request)

    def _probe(self, request: ProbeNode) -> ProbeReply:
        refuses = ""
        try:
            with self.storage.transaction(writes=True):
                self._node.free_expired()
                if self._write_failed:
                    # An empty transaction would succeed even on a full disk, so a real row is written that expires at
                    # once.
                    self.storage.put("trial", b"", bytes(TRIAL_BYTES), self.storage.now_ms() + 1)
            self._write_failed = False
            if shutil.disk_usage(self._path.parent).free < TRIAL_BYTES:
                refuses = f"the disk of {self._path} is full"
        except (Unavailable, OutcomeUnknown, OSError) as error:
            refuses = str(error)
        reply: ProbeReply = self._execute(request)
        return reply._replace(refuses=refuses)
