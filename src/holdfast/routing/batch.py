"""The state of one `call_many`: its open tries, its replies and its unserved keys. No I/O.

Failed groups are retried in *rounds*. A round joins their keys into one request for each node, and leaves out every
node that has failed in this call. If each group failed over by itself, the requests would multiply with every try.
"""

import sys
from collections.abc import Callable
from typing import Any, NamedTuple

from .._insides.interruptions import interruption_in
from ..errors import BatchFailed, Misuse, Unavailable
from ..placement.hashing import Key
from .health import RoutedCall, Try
from .key_groups import KeyGroup, KeyPart
from .outcomes import UNKNOWN, Retry, RouteOutcome, describe_failure
from .routes import LEAST_TRY_S, Routes

EARLY_ROUNDS = 5
"""How many rounds may begin while requests are running, so that a hung node does not hold up the other failovers.

Later rounds wait for all requests. Otherwise nodes that fail one after another would each cause a round.
"""

_NOT_SENT = RouteOutcome("unknown", "unsent")

type EndTry = Callable[[Try, object, BaseException | None, bool], RouteOutcome]
"""Judges and ends a try, given its result or error, the error that the caller is handling, and if it is a result."""


class _Failure(NamedTuple):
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
        self._failures: list[_Failure] = []  # those that wait for the next round
        self._failed_nodes: set[str] = set()
        self._early_rounds = 0
        self._retried: list[RoutedCall] = []  # the calls of the groups whose keys have gone on
        self._served: list[tuple[list[Any], Any]] = []
        self._unserved: list[Key] = []
        self._cause: Exception | None = None

    def start(self, group: KeyGroup) -> bool:
        """Start the clock of a group's try, and return True. Return False if the group must not be sent after all."""
        current = group.current
        current.began = self._now()  # the wait for earlier groups is not this node's slowness
        has_time = not self._has_ended_try or current.call.until - current.began >= LEAST_TRY_S
        if has_time and current.node not in self._failed_nodes:
            return True
        self._open.remove(current)
        self._routes.end(current, UNKNOWN)
        if has_time:  # a request of an earlier round has failed between the choice of the node and this task's start
            current.call.free = 1  # nothing was sent, so the keys lose no try
            error = Unavailable(f"{current.node} has failed another request of this call")
            self._failures.append(_Failure(group, _NOT_SENT, error))
        else:
            self._give_up(group.parts(), TimeoutError(f"timeout_s ended before the request to {current.node}"))
        return False

    def end(self, group: KeyGroup, found: object, *, is_result: bool) -> None:
        """End a group's try. Unless its reply is final, the group then waits for `next_round`.

        A cancellation or an interrupt is raised again, since it ends the whole call.
        """
        current = group.current
        self._has_ended_try = True
        self._open.remove(current)
        if is_result:
            self._undecided[current] = found  # first, so that it is closed if the judge raises
        outcome = self._end_try(current, found, self._outer, is_result)
        if outcome.node == "failing":
            self._failed_nodes.add(current.node)
        if not is_result:
            assert isinstance(found, BaseException)
            if not isinstance(found, Exception) or interruption_in(found):
                raise found
            self._failures.append(_Failure(group, outcome, found))
        elif outcome.retry == "no":
            self._accept(group, outcome)
        else:
            self._failures.append(_Failure(group, outcome, None))

    def is_round_due(self) -> bool:
        return bool(self._failures) and (not self._open or self._early_rounds < EARLY_ROUNDS)

    def next_round(self) -> list[KeyGroup]:
        """Return the groups in which the failed keys go on, if a round is due. The other failed keys are settled."""
        if not self.is_round_due():
            return []
        failures, self._failures = self._failures, []
        retries: list[tuple[KeyGroup, Retry]] = [(failure.group, failure.outcome.retry) for failure in failures]
        groups, stranded = self._routes.next_groups(retries, self._failed_nodes)
        if groups and self._open:
            self._early_rounds += 1
        self._open.update(group.current for group in groups)
        for failure, parts in zip(failures, stranded, strict=True):
            self._settle(failure, parts)
        return groups

    def _settle(self, failure: _Failure, stranded: list[KeyPart]) -> None:
        """Decide what becomes of a failed group's reply, and of its keys that get no retry."""
        failed, outcome, error = failure
        last = failed.current
        is_retried = sum(len(part.keys) for part in stranded) < len(failed.keys)
        if is_retried:
            self._retried.append(last.call)
        elif len(last.call.nodes) == 1:
            # No other node can confirm this failure. Without it, a stand-in that hangs would never be avoided.
            self._routes.confirm_doubts(last.call)
        if error is None:
            if not is_retried:  # as from `call`, the caller gets the last reply, whatever the judge has said
                self._accept(failed, outcome)
                return
            # The reply is for the whole group, so it cannot be returned for the stranded keys alone.
            self._unwanted.append(self._undecided.pop(last))
            error = Unavailable(f"the judge has refused the reply of {last.node}, and some keys cannot fail over")
        if stranded:
            error.add_note(f"the router tried {', '.join(ended.node for ended in stranded[0].tries)}")
            self._give_up(stranded, error)

    def take_unwanted(self) -> list[object]:
        """Return the replies that are to be closed now."""
        unwanted, self._unwanted = self._unwanted, []
        return unwanted

    def finish(self) -> list[tuple[list[Any], Any]]:
        """Return the pairs of keys and reply, or raise `BatchFailed`."""
        for call in self._retried:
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
            _drop_doubts(group.parts())

    def _give_up(self, parts: list[KeyPart], error: Exception) -> None:
        for part in parts:
            self._unserved += part.keys
        if self._cause is None:
            self._cause = error
        _drop_doubts(parts)


def _drop_doubts(parts: list[KeyPart]) -> None:
    """Excuse the stand-ins that have failed these keys. No node has answered, so a key may be at fault."""
    for part in parts:
        for ended in part.tries:
            ended.call.doubts = ()
