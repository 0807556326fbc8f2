"""Search for an order of operations that explains all answers about one key.

This is the search of Wing and Gong, with Lowe's just-in-time linearization and memory. The history is read once. At
each moment there is a set of *configurations*: a state, and which of the open operations have taken effect in it. An
answer keeps the configurations in which its operation has taken effect, or can do so now after other open ones. If none
is left, that is a violation, and the history up to that answer is the shortest one that shows it.

* Reads and refusals take effect as early as possible. They change nothing, so a later moment would allow no more.
* Among operations of unknown outcome that do the same, such as two increments, the one that was called first takes
  effect first. Exchanging the two gives an equal result, so hundreds of them multiply the choices by their number and
  not by their subsets.

The problem is NP-complete: the worst case is exponential in the number of operations that are open at once, different
ones of unknown outcome included. Versions in the answers leave hardly any choice.
"""

from __future__ import annotations

from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass

from .models import (
    UNKNOWN,
    HistoryOperation,
    Model,
    State,
    freeze,
)

SHOWN_BEFORE = 3


MOST_STEPS = 2_000_000


PRUNED_FROM = 32
"""The number of possible orders from which on redundant ones are removed."""


class GaveUp(Exception):
    """Raised when the linearizability checker exceeds its step limit while it searches for a valid order
    of the recorded operations.
    """


@dataclass(frozen=True, slots=True)
class Stuck:
    """A linearizability violation: an operation whose recorded result no ordering of the operations can explain."""

    operation: HistoryOperation
    states: list[State]
    """The states that were possible just before the answer."""
    open: list[HistoryOperation]
    """The other operations that were open at that time, or of unknown outcome."""
    before: list[HistoryOperation]
    """The last answered operations that could have changed the state."""


def search(model: Model, operations: Sequence[HistoryOperation], most_steps: int = MOST_STEPS) -> Stuck | None:
    """Check linearizability: search for a sequential order of ``operations`` in which ``model`` gives
    all their recorded results.

    Return None if such an order exists, or else the first operation whose result is impossible. Raises an error after
    ``most_steps`` search steps.
    """
    model.prepare(operations)
    followed = _Search(model, most_steps)
    for operation, ends in _moments(operations):
        if not ends:
            followed.call(operation)
        elif (stuck := followed.answer(operation)) is not None:
            return stuck
    return None


def _moments(operations: Sequence[HistoryOperation]) -> list[tuple[HistoryOperation, bool]]:
    """Return the start (call) and the end (reply) of each recorded operation as separate items, sorted by time."""
    # Each item is a pair (operation, is_reply), where False marks the start of the call and True its reply. If times
    # are equal, calls sort first, so that the operations count as concurrent.
    moments = [(one.call["at"], False, number, one) for number, one in enumerate(operations)]
    for number, one in enumerate(operations):
        if one.end is not None and one.outcome != UNKNOWN:
            moments.append((max(one.call["at"], one.end["at"]), True, number, one))
    return [(one, ends) for _, ends, _, one in sorted(moments, key=lambda moment: moment[:3])]


Configuration = tuple[State, int]
"""A possible value, and a bit for each operation that has taken effect to reach it."""


class _Search:
    """A linearizability check of one key: a search for an order of its operations that
    explains all recorded results.
    """

    def __init__(self, model: Model, most_steps: int) -> None:
        self.model = model
        self.left = most_steps
        # The linearizability search keeps every possibility that fits the history so far. Each one is a pair: the state
        # of the key, and a bit mask that says which of the pending operations have already taken effect.
        self.configurations: set[Configuration] = {(model.initial(), 0)}
        # `silent` holds the pending operations that cannot change the key's value, such as reads. Each is stored under
        # the bit that represents it in the search's bit masks.
        self.silent: dict[int, HistoryOperation] = {}
        # This holds the operations in progress that may change the value, such as writes. Each is keyed by the bit that
        # represents it in bit masks.
        self.active: dict[int, HistoryOperation] = {}
        # This groups the pending operations that would change the value in the same way. It maps each such effect to
        # the bits that represent those operations in a bit mask.
        self.alike: dict[Hashable, list[int]] = {}
        # Each pending operation is identified by one bit. This is the inverse of `alike`: it maps an operation's bit to
        # the effect that the operation has on the stored value.
        self.likes: dict[int, Hashable] = {}
        self.bits: dict[HistoryOperation, int] = {}
        self.maybe = 0  # This bit mask marks the pending operations that may or may not ever take effect.
        # A refused operation may have been a retry whose first attempt succeeded. This maps the refused operation to
        # that possible first attempt. Each is identified by its bit in a bit mask.
        self.first_attempts: dict[int, int] = {}
        self.answered: list[HistoryOperation] = []
        self._used = 0

    def call(self, operation: HistoryOperation) -> None:
        """Record the invocation of ``operation`` in the linearizability search. From this
        point on, it may take effect.
        """
        bit = self.bits[operation] = self._bit()
        if not self.model.silent(operation):
            unknown = operation.outcome == UNKNOWN
            self._activate(bit, operation, _effect(operation) if unknown else bit)
            if unknown:
                self.maybe |= bit
            return
        if operation.op == "open":
            attempt = self.first_attempts[bit] = self._bit()
            self._activate(attempt, _first_attempt(operation), attempt)
            self.maybe |= attempt
        self.silent[bit] = operation
        self._spend(len(self.configurations))
        self.configurations = {self._settled(state, done) for state, done in self.configurations}

    def _activate(self, bit: int, operation: HistoryOperation, like: Hashable) -> None:
        self.active[bit], self.likes[bit] = operation, like
        self.alike.setdefault(like, []).append(bit)

    def answer(self, operation: HistoryOperation) -> Stuck | None:
        """Process the recorded result of ``operation`` in the linearizability search: discard every candidate order of
        operations that contradicts it.
        """
        # The result is None if some order of the operations still explains all results so far. Otherwise it describes
        # the linearizability violation.
        bit = self.bits[operation]
        kept = self._with(bit, operation)
        if not kept:
            return self._stuck(operation)
        gone = bit | self.first_attempts.pop(bit, 0)
        self._spend(len(kept))
        self.configurations = {(state, done & ~gone) for state, done in kept}
        self._forget(gone)
        if not self.model.silent(operation):
            self.answered.append(operation)
            self._forget_what_was_done()
            self._forget_what_is_over()
        if len(self.configurations) > PRUNED_FROM:
            self._prune()
        return None

    def _with(self, bit: int, wanted: HistoryOperation) -> set[Configuration]:
        kept: set[Configuration] = set()
        todo, seen = list(self.configurations), set(self.configurations)
        while todo:
            state, done = configuration = todo.pop()
            if done & bit:
                kept.add(configuration)
                continue
            if self.model.over(state, wanted):
                continue
            for other in self._choices(done):
                operation = self.active[other]
                self._spend(1)
                after = self.model.step(state, operation)
                if after is None or (after == state and other & self.maybe):
                    continue
                following = self._settled(after, done | other)
                if following not in seen:
                    seen.add(following)
                    todo.append(following)
        return kept

    def _choices(self, done: int) -> Iterator[int]:
        for bits in self.alike.values():
            for bit in bits:
                if not done & bit:
                    yield bit
                    break

    def _settled(self, state: State, done: int) -> Configuration:
        for bit, operation in self.silent.items():
            if not done & bit and self.model.step(state, operation) is not None:
                done |= bit
        return state, done

    def _spend(self, steps: int) -> None:
        self.left -= steps
        if self.left < 0:
            raise GaveUp

    def _bit(self) -> int:
        bit = ~self._used & (self._used + 1)
        self._used |= bit
        return bit

    def _forget(self, bits: int) -> None:
        self._used &= ~bits
        self.maybe &= ~bits
        while bits:
            bit = bits & -bits
            bits ^= bit
            if (operation := self.active.pop(bit, None)) is not None:
                like = self.likes.pop(bit)
                self.alike[like].remove(bit)
                if not self.alike[like]:
                    del self.alike[like]
            else:
                operation = self.silent.pop(bit)
            self.bits.pop(operation, None)

    def _forget_what_was_done(self) -> None:
        bits = self.maybe & ~sum(self.first_attempts.values())
        for _, done in self.configurations:
            bits &= done
        if bits:
            self._forget(bits)
            self.configurations = {(state, done & ~bits) for state, done in self.configurations}

    def _forget_what_is_over(self) -> None:
        lasting = self.maybe & ~sum(self.first_attempts.values())
        for bits in list(self.alike.values()):
            if bits[0] & lasting and all(
                self.model.over(state, self.active[bits[0]]) for state, _ in self.configurations
            ):
                gone = sum(bits)
                self._forget(gone)
                self.configurations = {(state, done & ~gone) for state, done in self.configurations}

    def _prune(self) -> None:
        silent = sum(self.silent)
        groups: dict[tuple[State, int], list[int]] = {}
        for state, done in self.configurations:
            groups.setdefault((state, done & ~self.maybe & ~silent), []).append(done)
        self.configurations = {
            (state, done)
            for (state, _), some in groups.items()
            for done in some
            if not any(self._better(other, done, silent) for other in some if other != done)
        }

    def _better(self, one: int, other: int, silent: int) -> bool:
        return not (one & self.maybe & ~other) and not (other & silent & ~one)

    def _stuck(self, operation: HistoryOperation) -> Stuck:
        """Return the details of a linearizability violation: no order of operations explains
        the result of ``operation``.
        """
        states = list(dict.fromkeys(state for state, _ in self.configurations))
        open_ = [one for one in (*self.active.values(), *self.silent.values()) if one.call is not operation.call]
        return Stuck(operation, states, open_, self.answered[-SHOWN_BEFORE:])


def _effect(unknown: HistoryOperation) -> Hashable:
    expects = freeze(unknown.call.get("expects"))
    return unknown.op, unknown.value, expects, unknown.fence, unknown.version, unknown.call.get("token")


def _first_attempt(refused: HistoryOperation) -> HistoryOperation:
    """Return a hypothetical first attempt, with an unknown outcome, of the recorded operation ``refused``.

    A server that refused an operation may have refused only a retry, after the first attempt had succeeded unnoticed.
    The linearizability checker has to allow for that.
    """
    # The client may have retried: the server executed the first attempt, its reply was lost, and the
    # server refused only the retry.
    return HistoryOperation(
        refused.call, None, UNKNOWN, refused.op, refused.value, None, False, None, None, refused.fence
    )
