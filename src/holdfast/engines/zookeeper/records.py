"""Records: the marks of `once` and the permits of rate limits, which outlive their client's session.

The engine of the document stores keeps them, with each document in a persistent znode of the namespace:

- ``r/FOLDER/KEY`` has the text, compressed, because ZooKeeper logs each write whole.
- ``r/FOLDER/KEY/VERSION`` is empty, and is named after a digest of the text. A transaction that changes the document
  also deletes this znode, so it fails if the text is another. A znode's own version would not do: it repeats after the
  znode is deleted and created again, or restored from a backup.

ZooKeeper lists all children of a znode in one reply, and its own tools refuse a reply of over 1 MB. So marks are spread
over 1024 folders, and so are the other documents. ZooKeeper deletes the folders that become empty.
"""

import hashlib
import os
import zlib
from collections.abc import Callable, Sequence
from typing import Any, cast, override

from ..._util import clock
from ...contract import Request
from ...errors import Unavailable
from ...model import MARK, Listed, Page, Turnstile, is_named
from ..common.queue_change import QueueChange
from ..document.contents import QUEUE, from_text
from ..document.names import key_of, may_be_named, space
from ..document.store import Document, DocumentStore
from ..document.sweeper import FULL_LIST
from ..document.timing import Timing
from .errors import too_large
from .links import ZooKeeperLink
from .pieces import read_in_pieces
from .requests import (
    CONTAINER,
    Create,
    CreateContainer,
    Delete,
    GetChildren,
    GetData,
    NoAuthError,
    NodeExistsError,
    NoNodeError,
    QuotaExceededError,
    SetData,
    Transaction,
    step_results,
)
from .session import ZooKeeperSession
from .state import Operation, SessionState

FOLDERS = 1024
FOLDERS_AT_ONCE = 8
"""How many folders are listed in one round trip."""

FOLDERS_PER_PAGE = 128
"""How many folders one page covers at most, so that a search which finds little still answers in time."""

QUEUES = f"queue.{space('')}."
"""How the keys of queues begin. They need no namespace, since their path has it."""

OF_MARKS = "m"
OF_OTHERS = "d"
"""How the names of folders begin."""


class _BorrowedLink(ZooKeeperLink):
    """Makes blocking calls in the session of another link, so that records need no connection of their own."""

    def __init__(self, session: ZooKeeperSession) -> None:
        self.session = session
        self.state = session.state


class RecordStore(DocumentStore):
    """The documents of one namespace. Its record of losses is its own, so that it never holds a lock back."""

    name = "zookeeper"
    is_reentrant = True

    def __init__(self, session: ZooKeeperSession) -> None:
        self._link = _BorrowedLink(session)
        self._state = session.state
        self._salt = os.urandom(8).hex()
        # This limits the text. A small buffer limits only the compressed text, which `write` checks.
        self.most_bytes = session.target.raised(DocumentStore.most_bytes)

    def _run[T](self, operation: Operation[T], timeout_s: float) -> T:
        def start(link: object) -> Operation[T]:
            return operation

        request: Request[T] = Request("record", start)
        return self._link.call(request, timeout_s)

    @override
    def read(self, key: str, timeout_s: float) -> Document | None:
        return self._run(_read(self._state, key), timeout_s)

    @override
    def write(self, key: str, text: str, version: str | None, timeout_s: float) -> str | None:
        state = self._state
        path = _path(state, key)
        data = zlib.compress(text.encode(), 1)
        if len(data) > state.target.max_put_bytes:
            advice = "if it is a rate limit's, allow fewer calls in a shorter period"
            raise too_large(f"the record {key}", len(data), state.target.max_put_bytes, advice=advice)
        new_version = _digest(text)
        add_version = Create(f"{path}/{new_version}", b"", state.target.acl, 0)
        if version is None:
            operation = _create(state, key, [Create(path, data, state.target.acl, 0), add_version])
        else:
            operation = _change(state, [Delete(f"{path}/{version}", -1), SetData(path, data, -1), add_version])
        return new_version if self._run(operation, timeout_s) else None

    @override
    def delete(self, key: str, version: str, timeout_s: float) -> bool:
        path = _path(self._state, key)
        return self._run(_change(self._state, [Delete(f"{path}/{version}", -1), Delete(path, -1)]), timeout_s)

    @override
    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        """Return the keys in the folders after that of ``after``. Only sweeps ask, and they need no ascending order.

        Each client has its own order of the folders. Otherwise short processes would all sweep the same few.
        """

        def rank(folder: str) -> str:
            return _digest(self._salt + folder)

        last_rank = rank(_folder(after)) if after else ""
        folders = [folder for folder in self._run(_folders(self._state), timeout_s) if rank(folder) > last_rank]
        folders.sort(key=rank)
        return self._run(_first_keys(self._state, folders, lambda key: key.startswith(prefix)), timeout_s)

    @override
    def time(self, timeout_s: float) -> float | None:
        return self._run(_read_clock(self._state), timeout_s)


def list_records(state: SessionState, prefix: str, after: str, *, with_marks: bool) -> Operation[Page]:
    """Return a page of the live records in the folders after ``after``. Its ``next`` is the last folder that it has."""
    kinds = (OF_OTHERS, OF_MARKS) if with_marks else OF_OTHERS
    folders = sorted(folder for folder in (yield from _folders(state)) if folder > after and folder.startswith(kinds))
    folders = folders[:FOLDERS_PER_PAGE]
    keys = yield from _first_keys(state, folders, lambda key: key.startswith(QUEUES) and may_be_named(key, prefix))
    next_start = folders[-1] if len(folders) == FOLDERS_PER_PAGE else ""
    if not keys:
        return Page((), next_start)
    timing = yield from _new_timing(state)
    asked = timing.moment()
    found: list[Listed] = []
    for reply in (yield from read_in_pieces(state, (GetData(_path(state, key), None) for key in keys))):
        document = None if isinstance(reply, NoAuthError) else _document(state, reply)
        stored = from_text(QUEUE, "", document, None, timing).state if document else None
        if stored and stored.queue and is_named(stored.queue.turnstile.address, prefix):
            found.append(QueueChange(stored.queue, stored.queue.turnstile, asked).count())
    live = tuple(listed for listed in found if listed.admitted + listed.waiting)
    return Page(live, _folder(keys[-1]) if len(keys) >= FULL_LIST else next_start)


def is_recorded(state: SessionState, turnstile: Turnstile, claim_id: str) -> Operation[bool]:
    """Return whether the turnstile's document has the claim, or its tombstone."""
    document = yield from _read(state, key_of("queue", "", turnstile.address))
    return document is not None and f'"{claim_id}"' in document.text


def _digest(text: str) -> str:
    return hashlib.blake2b(text.encode(), digest_size=10).hexdigest()


def _folder(key: str) -> str:
    kind = OF_MARKS if key.startswith(f"{QUEUES}{MARK}-") else OF_OTHERS
    return f"{kind}{zlib.crc32(key.encode()) % FOLDERS:03x}"


def _root(state: SessionState) -> str:
    return f"{state.space}/r"


def _path(state: SessionState, key: str) -> str:
    return f"{_root(state)}/{_folder(key)}/{key}"


def _read(state: SessionState, key: str) -> Operation[Document | None]:
    # After a mere `sync`, a leader that is cut off would deny a mark that its successor has. The work would run twice.
    confirmed, reply = yield [state.confirm, GetData(_path(state, key), None)]
    state.check_confirmed(confirmed)
    return _document(state, reply)


def _document(state: SessionState, reply: Any) -> Document | None:
    if isinstance(reply, NoNodeError):
        return None
    data, _ = state.checked(reply, wrote=False)
    text = zlib.decompress(data).decode()
    return Document(text, _digest(text))


def _change(state: SessionState, steps: list[Any]) -> Operation[bool]:
    (reply,) = yield [Transaction(steps)]
    return state.has_succeeded(reply, NoNodeError)


def _create(state: SessionState, key: str, steps: list[Any]) -> Operation[bool]:
    """Run the ``steps`` that create a document, and make its folder if need be. Return False if the document exists."""
    (reply,) = yield [Transaction(steps)]
    folder = f"{_root(state)}/{_folder(key)}"
    created: list[Any] = []
    for parents in ([folder], [_root(state), folder]):  # the root is missing only while there are no records
        if not _lacks_parent(reply):
            break
        make_parents = [CreateContainer(parent, b"", state.target.acl, CONTAINER) for parent in parents]
        *created, reply = yield [*make_parents, Transaction(steps)]
        if any(isinstance(result, QuotaExceededError) for result in (*created, *step_results(reply))):
            # ZooKeeper keeps a folder that never had a child, and it would use up the quota. One with children stays.
            yield [Delete(parent, -1) for parent in reversed(parents)]
    if _lacks_parent(reply):
        for parent_reply in created:
            state.has_succeeded(parent_reply, NodeExistsError, NoNodeError)  # this raises if it was forbidden
        raise Unavailable(f"the znode {folder} was deleted while a record was written to it: try again")
    return state.has_succeeded(reply, NodeExistsError)


def _lacks_parent(reply: Any) -> bool:
    return isinstance(step_results(reply)[0], NoNodeError)


def _read_clock(state: SessionState) -> Operation[float | None]:
    """Return the time of ZooKeeper's leader, which only a write tells, or None if this client may only read."""
    (stat,) = yield [SetData(state.space, b"", -1)]
    return None if isinstance(stat, NoAuthError) else float(state.checked(stat, wrote=False).mtime / 1000)


def _new_timing(state: SessionState) -> Operation[Timing]:
    def ask(method: str) -> Any:
        return _read_clock(state)

    timing = Timing(clock.now, clock.wall, machine="")
    yield from cast(Operation[None], timing.read(ask))  # it yields only what `ask` does
    return timing


def _folders(state: SessionState) -> Operation[list[str]]:
    synced, reply = yield [state.sync, GetChildren(_root(state), None)]
    state.checked(synced, wrote=False)
    return _names(state, reply)


def _first_keys(state: SessionState, folders: Sequence[str], is_wanted: Callable[[str], bool]) -> Operation[list[str]]:
    """Return the wanted keys of as many whole ``folders`` as make a full list."""
    keys: list[str] = []
    for start in range(0, len(folders), FOLDERS_AT_ONCE):
        batch = folders[start : start + FOLDERS_AT_ONCE]
        for reply in (yield [GetChildren(f"{_root(state)}/{folder}", None) for folder in batch]):
            keys += filter(is_wanted, _names(state, reply))
            if len(keys) >= FULL_LIST:
                return keys
    return keys


def _names(state: SessionState, reply: Any) -> list[str]:
    # The records of another login must not keep `status` from showing this client's locks.
    return [] if isinstance(reply, (NoNodeError, NoAuthError)) else list(state.checked(reply, wrote=False))
