"""Deletes a session's want notes once the holders that they were for have left.

A note is ephemeral, so it would otherwise last as long as its session, and keep the znode of its queue too. The holder
cannot delete it: the holder may crash or be evicted, and would need another request at each release to find the note.
So the client that left the note watches a holder's znode. No caller waits for any of this.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from ...errors import Misuse
from .queue import ClaimQueue
from .requests import Delete, GetChildren, GetData, NoAuthError, NoNodeError, states
from .session import ZooKeeperSession


class WantNote:
    """A want note that this session may have created. It is also the callback of the watch on a holder."""

    __slots__ = ("_check", "deletes_parent", "name", "parent", "path")

    def __init__(self, path: str, check: Callable[[WantNote], None], *, deletes_parent: bool) -> None:
        self.path = path
        self.parent, _, self.name = path.rpartition("/")
        self.deletes_parent = deletes_parent
        self._check = check

    def __call__(self, event: Any) -> None:
        if event.type != states.EventType.NONE:  # after a broken connection, all notes are checked
            self._check(self)


class WantNotes:
    """The want notes of one session. Replies and events are handled in the connection's I/O thread."""

    def __init__(self, session: ZooKeeperSession) -> None:
        self._session = session
        self._state = session.state
        self._notes: dict[str, WantNote] = {}  # by path
        # The notes whose last request has failed, as on an overloaded server. The next new note has them checked again.
        self._stalled: set[WantNote] = set()

    def delete_later(self, path: str, holder: str, *, deletes_parent: bool) -> None:
        """Delete the note at ``path`` once the claim named ``holder`` and those ahead of it have left.

        Call this after the request that creates the note was sent, so that no listing can come before the note.
        """
        with self._state.lock:
            # kazoo keeps every distinct callback in memory until it fires, so each note has only one.
            note = self._notes.setdefault(path, WantNote(path, self._check, deletes_parent=deletes_parent))
            stalled = self._stalled
            self._stalled = set()
        self._watch(note, holder)
        for earlier in stalled:
            self._check(earlier)

    def check_all(self) -> None:
        """Check every note, after a reconnect has ended all watches."""
        with self._state.lock:
            notes = list(self._notes.values())
            self._stalled.clear()
        for note in notes:
            self._check(note)

    def reset(self) -> None:
        """Forget all notes, in a forked child process."""
        self._notes.clear()
        self._stalled.clear()

    def _watch(self, note: WantNote, holder: str) -> None:
        # Exists would also set a watch on a znode that is already deleted, and that watch would never end.
        self._session.exchange([GetData(f"{note.parent}/{holder}", note)], partial(self._on_watch_set, note))

    def _on_watch_set(self, note: WantNote, replies: list[Any]) -> None:
        if isinstance(replies[0], NoNodeError):
            self._check(note)
        elif isinstance(replies[0], Exception):
            self._on_error(note, replies[0])

    def _check(self, note: WantNote) -> None:
        # Only a listing shows that the note is obsolete. A semaphore may have further holders. And if the queue's znode
        # was made anew, its counter has begun again, so a note of the same name may now be for another holder.
        self._session.exchange([GetChildren(note.parent, None)], partial(self._on_listed, note))

    def _on_listed(self, note: WantNote, replies: list[Any]) -> None:
        (children,) = replies
        if isinstance(children, Exception):
            self._on_error(note, children)
            return
        if note.name not in children:
            self._on_gone(note)
            return
        try:
            holder = ClaimQueue(children).last_holder_for(note.name)
        except Misuse:  # an incompatible version of holdfast uses this turnstile
            self._forget(note)
            return
        if holder:
            self._watch(note, holder)
            return
        # ZooKeeper refuses to delete the parent if it has other children.
        paths = [note.path, note.parent] if note.deletes_parent else [note.path]
        self._session.exchange([Delete(path, -1) for path in paths], partial(self._on_deleted, note))

    def _on_deleted(self, note: WantNote, replies: list[Any]) -> None:
        if isinstance(replies[0], Exception):
            self._on_error(note, replies[0])
        else:
            self._on_gone(note)

    def _on_error(self, note: WantNote, error: Exception) -> None:
        if isinstance(error, NoNodeError):
            self._on_gone(note)
        elif isinstance(error, NoAuthError):
            self._forget(note)  # no retry would help; the note still gives way when the session is full
        else:
            with self._state.lock:
                self._stalled.add(note)

    def _on_gone(self, note: WantNote) -> None:
        self._state.ephemerals.forget(note.path)
        self._forget(note)

    def _forget(self, note: WantNote) -> None:
        with self._state.lock:
            self._notes.pop(note.path, None)
