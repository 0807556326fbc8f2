"""The state of one `call_many`: its open tries, its replies and its unserved keys. No I/O."""

from __future__ import annotations

import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from .._insides.interruptions import interruption_in
from ..errors import BatchFailed, Misuse, Unavailable
from ..placement.hashing import Key
from .health import RoutedCall, Try
from .outcomes import UNKNOWN, RouteOutcome, describe_failure
from .routes import LEAST_TRY_S, KeyGroup, Routes

EndTry = Callable[[Try, object, BaseException | None, bool], RouteOutcome]
"""Judges and ends a try, given its result or error, the error that the caller is handling, and if it is a result."""


class Failure(NamedTuple):
    """How the try of a group has ended, if not with a final reply. ``error`` is None if ``send`` has returned."""

    group: KeyGroup
    outcome: RouteOutcome
    error: Exception | None


class Batch:
    """One `call_many`. It belongs to one thread or event loop, and ends with `finish` or `abandon`."""

    def __init__(self, groups: list[KeyGroup], routes: Routes, end_try: EndTry, now: Callable[[], float]) -> None:
        self.first_groups = groups
        self._routes = routes
        self._end_try = end_try
        self._now = now
        self._outer = sys.exception()
        self._open = {group.current for group in groups}  # the tries that have not ended
        self._has_ended_try = False
        self._undecided: dict[Try, object] = {}  # the replies that a failover may replace
        self._unwanted: list[object] = []  # the replies that a failover has replaced
        self._parents: dict[RoutedCall, RoutedCall] = {}  # for each retry, the failed call that it has branched from
        self._served: list[tuple[list[Any], Any]] = []
        self._unserved: list[Key] = []
        self._cause: Exception | None = None

    def start(self, group: KeyGroup) -> bool:
        """Start the clock of a group's try, and return True. If the time is up, give the group up instead."""
        current = group.current
        current.began = self._now()  # the wait for earlier groups is not this node's slowness
        if not self._has_ended_try or current.call.until - current.began >= LEAST_TRY_S:
            return True
        self._open.remove(current)
        self._routes.end(current, UNKNOWN)
        self._give_up(group, group.keys, TimeoutError(f"timeout_s ended before the request to {current.node}"))
        return False

    def end(self, group: KeyGroup, found: object, *, is_result: bool) -> Failure | None:
        """End a group's try. Return what to pass to `fail_over`, unless the reply is final.

        A cancellation or an interrupt is raised again, since it ends the whole call.
        """
        current = group.current
        self._has_ended_try = True
        self._open.remove(current)
        if is_result:
            self._undecided[current] = found  # first, so that it is closed if the judge raises
        outcome = self._end_try(current, found, self._outer, is_result)
        if is_result:
            if outcome.retry != "no":
                return Failure(group, outcome, None)
            self._accept(group, outcome)
            return None
        assert isinstance(found, BaseException)
        if not isinstance(found, Exception) or interruption_in(found):
            raise found
        return Failure(group, outcome, found)

    def fail_over(self, failure: Failure) -> list[KeyGroup]:
        """Return the groups in which a failed group's keys go on. The keys that cannot go on are settled."""
        failed, outcome, error = failure
        last = failed.current
        groups, stranded = self._routes.next_groups(failed, outcome.retry)
        for group in groups:
            self._open.add(group.current)
            self._parents[group.current.call] = last.call
        if not groups and len(last.call.nodes) == 1:
            # No other node can confirm this failure. Without it, a stand-in that hangs would never be avoided.
            self._routes.confirm_doubts(last.call)
        if error is None:
            if not groups:  # as from `call`, the caller gets the last reply, whatever the judge has said
                self._accept(failed, outcome)
                return []
            # The reply is for the whole group, so it cannot be returned for the stranded keys alone.
            self._unwanted.append(self._undecided.pop(last))
            error = Unavailable(f"the judge has refused the reply of {last.node}, and the other nodes are busy")
        if stranded:
            error.add_note(f"the router tried {', '.join(last.call.nodes)}")
            self._give_up(failed, stranded, error)
        return groups

    def take_unwanted(self) -> list[object]:
        """Return the replies that are to be closed now."""
        unwanted, self._unwanted = self._unwanted, []
        return unwanted

    def finish(self) -> list[tuple[list[Any], Any]]:
        """Return the pairs of keys and reply, or raise `BatchFailed`."""
        for call in self._parents.values():
            if call.doubts:
                self._routes.confirm_doubts(call)
        if self._cause is None:
            return self._served
        if isinstance(self._cause, Misuse) and not self._served:  # such as a `send` for the other API
            raise self._cause
        total = len(self._unserved) + sum(len(keys) for keys, _ in self._served)
        why = describe_failure(self._cause)
        error = BatchFailed(f"{len(self._unserved)} of {total} keys were not served: {why}")
        error.served = self._served
        error.unserved = self._unserved
        raise error from self._cause

    def abandon(self) -> list[object]:
        """End the open tries, and return all replies, since the caller will get none of them."""
        while self._open:
            self._routes.end(self._open.pop(), UNKNOWN)
        return [*self._unwanted, *self._undecided.values(), *(reply for _, reply in self._served)]

    def _accept(self, group: KeyGroup, outcome: RouteOutcome) -> None:
        self._served.append((group.keys, self._undecided.pop(group.current)))
        if outcome.node != "healthy":
            self._drop_doubts(group)

    def _give_up(self, group: KeyGroup, keys: list[Key], error: Exception) -> None:
        self._unserved += keys
        if self._cause is None:
            self._cause = error
        self._drop_doubts(group)

    def _drop_doubts(self, group: KeyGroup) -> None:
        """Excuse the stand-ins that have failed these keys. No node has answered, so a key may be at fault."""
        call: RoutedCall | None = group.current.call
        while call is not None:
            call.doubts = ()
            call = self._parents.get(call)
