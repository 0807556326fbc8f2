"""Sends requests to a backend in the time that an operation has, and keeps the pauses that the backend asks for."""

from collections.abc import Callable
from typing import Any

from ...errors import OutcomeUnknown, Unavailable
from ...model import NEVER_S
from .steps import LEAST_CALL_S, Call, Sleep, Steps
from .store import Throttled

LONGEST = 24
"""How many times its timeout an operation lasts at most."""

LEAST_TIMEOUT_S = 1.0
"""The least that a timeout counts for in that limit, since a retry near the end of the patience has almost none."""

LEAST_PAUSE_S = 0.02
"""The shortest pause that a client makes when a backend asks for one."""

LONGEST_PAUSE_S = 300.0
"""The longest such pause."""

PAUSES_KEPT = 4096
"""How many pauses a client remembers before it forgets those that are over."""


class Deadline:
    """When an operation gives up: after ``timeout_s`` seconds, or later while the backend answers, up to ``limit``."""

    def __init__(self, clock: Callable[[], float], timeout_s: float, limit: float = 0.0) -> None:
        now = clock()
        self.timeout_s = timeout_s
        self.expected_at = now
        """When the operation's present step should be over."""
        self.is_failing = False
        """Whether a request has failed since the last write that was answered. Reads then prove nothing."""
        self.resends = True
        """Whether a request that times out may be sent again, instead of being reported at once."""
        self.resend_share = 2.0
        """The time that the next resent write gets, as a multiple of the timeout."""
        self.may_have_written = False
        """Whether a write has got no answer. The operation may then repeat one that was executed."""
        self.has_lost_race = False
        """Whether a write was refused because its document had changed."""
        self.found_taken = False
        """Whether the operation is an enter, and has read a queue without room for its claim."""
        self.began_at = now
        self._clock = clock
        self._at = now + timeout_s
        self._limit = max(self._at, min(limit, now + LONGEST * max(timeout_s, LEAST_TIMEOUT_S)))

    @property
    def left_s(self) -> float:
        return self._at - self._clock()

    def extend(self, share: float = 1.0) -> bool:
        """Leave ``share`` of the timeout from now on, as far as the limit allows. Return whether that is more."""
        before = self._at
        self._at = max(before, min(self._limit, self._clock() + share * self.timeout_s))
        return self._at > before

    def second_chance(self, share: float) -> bool:
        """Extend the deadline if a request has timed out and may be sent again. Return whether it may.

        A backend may round a timeout down to half.
        """
        if not self.resends or self.left_s > self.timeout_s / 2 or not self.extend(share):
            return False
        self.is_failing = False
        return True

    def pause(self, pause_s: float, share: float = 0.5) -> Sleep:
        """Return a pause that takes at most ``share`` of the time left, so that a request can follow it."""
        pause_s = min(pause_s, max(LEAST_CALL_S, share * self.left_s))
        self.expected_at = self._clock() + pause_s
        return Sleep(pause_s)


def pause_of(refusal: Throttled) -> float:
    """Return the pause that a backend has asked for, within bounds."""
    return min(max(LEAST_PAUSE_S, refusal.pause_s), LONGEST_PAUSE_S)


class Requests:
    """One client's requests to a backend."""

    def __init__(
        self,
        clock: Callable[[], float],
        random: Callable[[], float],
        write_every_s: float,
        note_progress: Callable[[float], None] = lambda at: None,
    ) -> None:
        self.read_s = 0.001
        """How long a read takes on average."""
        self.unanswered_at = -NEVER_S
        """When a write last got no answer. It may still be executed."""
        self.write_s = 0.0
        """How long the last write took that was answered."""
        self._clock = clock
        self._random = random
        self._note_progress = note_progress
        self._write_every_s = write_every_s
        self._pauses: dict[tuple[str, ...], tuple[float, str]] = {}  # by method and key: until when, and why

    def ask(self, until: Deadline, method: str, *args: Any, leaving: tuple[str, ...] = ()) -> Steps[Any]:
        """Call ``method`` of the backend, and return its reply. ``leaving`` is as in `Call`.

        A write gets twice the timeout if the last one was slow. If it times out while the backend answers reads, it is
        sent once more. The operation's first such resend gets twice the timeout, the next four times, and so on. Late
        in an operation, when its caller may no longer retry, any request that times out is sent once more.
        """
        is_write = method in ("write", "delete")
        if is_write and self.write_s > until.timeout_s / 2:
            until.extend(2)
        is_late = self._clock() - until.began_at > until.timeout_s / 2
        try:
            return (yield from self._send(until, method, args, leaving))
        except OutcomeUnknown as unknown:
            self.unanswered_at = self._clock()
            until.may_have_written |= is_write
            if not (is_write and until.second_chance(1.0 if is_late else 0.5)):
                raise
            try:
                yield from self._send(until, "read", args[:1])
                until.extend(until.resend_share)
                # A late retry has a very short timeout. If the backend cancels writes that time out, all writes with
                # the same share would fail, while its answers to the reads kept the operation going until its limit.
                until.resend_share *= 2
                return (yield from self._send(until, method, args))
            except Unavailable as error:
                raise unknown from error
        except Unavailable:
            if not (is_late and until.second_chance(1.0)):
                raise
        return (yield from self._send(until, method, args))

    def _send(self, until: Deadline, method: str, args: tuple[Any, ...], leaving: tuple[str, ...] = ()) -> Steps[Any]:
        kind = (method, *args[:1])
        is_write = method in ("write", "delete")
        while True:
            if (paused := self._pauses.get(kind)) and (early_s := paused[0] - self._clock()) > 0:
                if early_s >= until.left_s:
                    raise Throttled(paused[1], early_s)
                yield until.pause(early_s, 1.0)
            if is_write and self._write_every_s:
                self._hold_back(kind, self._write_every_s, f"the store allows a write in {self._write_every_s:g} s")
            began = self._clock()
            until.expected_at = began + 2 * max(self.read_s, self.write_s)
            reply = yield Call(method, args, max(LEAST_CALL_S, until.left_s), leaving)
            if not isinstance(reply, Exception):
                break
            until.is_failing = True
            if not isinstance(reply, Throttled):
                raise reply
            self._hold_back(kind, pause_of(reply) * (1 + self._random() / 2), str(reply))
        if is_write:
            self.write_s = self._clock() - began
            until.is_failing = False
        elif method == "read":
            self.read_s += (self._clock() - began - self.read_s) / 8
        if not until.is_failing:
            until.extend()
            self._note_progress(self._clock())
        return reply

    def _hold_back(self, kind: tuple[str, ...], pause_s: float, why: str) -> None:
        now = self._clock()
        if len(self._pauses) >= PAUSES_KEPT:
            self._pauses = {other: paused for other, paused in self._pauses.copy().items() if paused[0] > now}
        self._pauses[kind] = now + pause_s, why
