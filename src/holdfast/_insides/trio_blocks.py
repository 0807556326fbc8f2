"""Cancels a block of a trio task when the block's lease is lost.

trio requires cancel scopes to end in the reverse order of their beginning, and in the same task. Blocks of locks need
not: think of generators, exit stacks and hand-over-hand locking. So a block has no scope until its lease is lost. The
scope is then put where it would have been, and is taken out from there at the block's end.

trio has no public way to cancel a task without a scope that the task has entered. So this file edits trio's tree of
cancel statuses. Each entered scope has a status, and each task belongs to that of its innermost scope.
"""

import contextlib
import math
import threading
from collections.abc import Iterator
from typing import Any, cast

import trio


class TreeCanceller:
    """Cancels a block of code if the lease that protects the block is lost."""

    def __init__(self) -> None:
        self._task: Any = trio.lowlevel.current_task()
        self._run = trio.lowlevel.current_trio_token()
        self._thread_id = threading.get_ident()
        self._outside = list(_statuses_around(self._task))
        """The statuses of the scopes around the block. Some of these scopes may end before the block."""
        self._is_armed = True
        self._status: Any = None

    def fire(self) -> None:
        """Cancel the block, unless it or its task has ended. This runs in another task of the same ``trio.run``."""
        if not self._is_armed or self._task._cancel_status is None:
            return
        self._is_armed = False
        # The task may have moved to another nursery since, by `task_status.started()`.
        outside = [*self._outside, self._task.parent_nursery.cancel_scope._cancel_status]
        outermost_inside = None
        for status in _statuses_around(self._task):
            if status in outside:
                self._insert_scope(status, outermost_inside)
                return
            outermost_inside = status

    def _insert_scope(self, parent: Any, child: Any) -> None:
        """Put a cancelled scope between two statuses of the task, or without a ``child`` directly around the task."""
        scope: Any = trio.CancelScope()
        caller: Any = trio.lowlevel.current_task()
        # Only entering creates a status. The caller steps out of it at once.
        scope.__enter__()
        self._status = scope._cancel_status
        caller._activate_cancel_status(self._status.parent)
        self._status.parent = parent
        if child is None:
            self._task._activate_cancel_status(self._status)
        else:
            child.parent = self._status
        scope.cancel()

    def disarm(self, error: BaseException | None) -> bool:
        """End the block, which raised ``error`` or None. Return whether only the lost lease cancelled it."""
        self._is_armed = False
        if threading.get_ident() != self._thread_id:
            with contextlib.suppress(trio.RunFinishedError):
                self._run.run_sync_soon(self._remove_scope)
            return False
        if self._status is None:
            return False
        self._remove_scope()
        if self._task._cancel_status is None or trio.lowlevel.current_task() is not self._task:
            return False
        if trio.current_effective_deadline() == -math.inf:  # another scope is cancelled too, and will catch the error
            return False
        if isinstance(error, BaseExceptionGroup):
            return cast(Any, error).subgroup(trio.Cancelled) is not None
        # A cancelled consumer closes its generator. No scope is left to catch the consumer's `Cancelled`.
        return isinstance(error, (trio.Cancelled, GeneratorExit))

    def _remove_scope(self) -> None:
        status = self._status
        self._status = None
        if status is None:
            return
        for child in status.children:
            child.parent = status.parent
        for task in status.tasks:
            task._activate_cancel_status(status.parent)
        status.parent = None


def _statuses_around(task: Any) -> Iterator[Any]:
    """Yield the statuses of the scopes around a task, the innermost first."""
    status = task._cancel_status
    while status is not None:
        yield status
        status = status.parent


class ScopeCanceller:
    """Does what `TreeCanceller` does by trio's public names alone. Its blocks have to end in trio's order."""

    def __init__(self) -> None:
        self._scope = trio.CancelScope()
        self._scope.__enter__()

    def fire(self) -> None:
        self._scope.cancel()

    def disarm(self, error: BaseException | None) -> bool:
        try:
            caught = self._scope.__exit__(type(error) if error else None, error, error.__traceback__ if error else None)
        except BaseExceptionGroup:
            # trio takes this scope's cancellation out of a group, and raises the rest. The caller still has all of it.
            return True
        return error is not None and bool(caught)


def canceller_type() -> type[TreeCanceller | ScopeCanceller]:
    """Return `TreeCanceller` if this version of trio has the private names that it uses. Call this in a task."""
    task = trio.lowlevel.current_task()
    status = getattr(task, "_cancel_status", None)
    has_tree = all(hasattr(status, name) for name in ("parent", "children", "tasks"))
    can_edit = hasattr(task, "_activate_cancel_status") and hasattr(trio.CancelScope(), "_cancel_status")
    return TreeCanceller if has_tree and can_edit else ScopeCanceller
