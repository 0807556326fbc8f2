"""Lets callers that ask the engine the same question share its answers.

A caller accepts only the answer to a request that was sent after its own call began. Its own request could have got
that very answer, so nobody sees anything stale.
"""

import itertools
from collections.abc import Awaitable, Callable, Hashable
from typing import NamedTuple

from ...errors import Unavailable
from ...model import NEVER_S
from ..patience import replies_until
from ..renewal.pacer import SLOT_S, Pacer
from ..session import Session


class _Answer[T](NamedTuple):
    value: T
    request_number: int
    shared_until: float


class _Question[T]:
    """The callers that ask one question now, and the last answer."""

    def __init__(self, session: Session, at_once: int) -> None:
        self.pacer = Pacer(session.runtime, session.patience, at_once)
        # Calls and requests draw their numbers from one counter, since a clock may give both the same time.
        self.numbers = itertools.count()
        self.callers: set[int] = set()
        self.answer: _Answer[T] | None = None
        self.answered_at = -NEVER_S
        self.failed_at = -NEVER_S
        self.failure = ""


class SharedAnswers[T]:
    """The questions of one kind that a client is asking."""

    def __init__(self, session: Session) -> None:
        self._session = session
        self._first_callers: dict[Hashable, object] = {}
        self.questions: dict[Hashable, _Question[T]] = {}

    def is_shareable(self, answer: T) -> bool:
        """Return whether an answer holds for the other callers too."""
        return True

    async def ask(self, key: Hashable, at_once: int, send: Callable[[float], Awaitable[T]], give_up_at: float) -> T:
        """Return the result of ``send(give_up_at)``, or another caller's. Only ``at_once`` callers send at a time."""
        caller = object()
        is_first = self._first_callers.setdefault(key, caller) is caller
        try:
            if is_first and key not in self.questions:
                return await send(give_up_at)
            return await self._ask_in_turn(key, at_once, send, give_up_at)
        finally:
            self._first_callers.pop(key, None)  # any caller does this, in case an interrupt has left the entry behind

    async def _ask_in_turn(
        self, key: Hashable, at_once: int, send: Callable[[float], Awaitable[T]], give_up_at: float
    ) -> T:
        now = self._session.runtime.now
        question = self.questions.get(key) or self.questions.setdefault(key, _Question(self._session, at_once))
        call_number = next(question.numbers)
        called_at = now()

        async def share_or_send(give_up_at: float) -> T:
            answer = question.answer
            sent = now()
            is_late = sent >= replies_until(give_up_at)
            if answer and answer.request_number > call_number and (sent <= answer.shared_until or is_late):
                return answer.value
            silent_since = max(called_at, question.answered_at)
            has_failed = question.failed_at > silent_since
            is_silent = sent >= max(silent_since, self._session.continuity.progress_at) + SLOT_S
            if has_failed or is_silent:  # in an outage, the wait for the slot has used up patience
                give_up_at = self._session.patience.ends_at(silent_since, give_up_at)
                if has_failed and sent >= give_up_at:
                    raise Unavailable(question.failure)
            request_number = next(question.numbers)
            try:
                value = await send(give_up_at)
            except Unavailable as error:
                question.failure = str(error)
                question.failed_at = now()
                raise
            question.answered_at = now()
            if self.is_shareable(value):
                # An answer is passed on for as long as it took. If it served all the callers, nobody would ask for a
                # lock that has become free meanwhile.
                question.answer = _Answer(value, request_number, shared_until=now() + (now() - sent))
            return value

        try:
            question.callers.add(call_number)
            return await question.pacer.run(call_number, give_up_at, share_or_send)
        finally:
            question.callers.discard(call_number)
            if not question.callers:
                self.questions.pop(key, None)
