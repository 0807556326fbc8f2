"""The search at the heart of the linearizability check: it looks for an order of one key's operations that
explains all recorded results.

The algorithm is that of Wing and Gong, with Lowe's just-in-time linearization and memoization. It reads the recorded
events once, and keeps a set of *configurations*. A configuration is one guess at what has happened so far. It says what
state the key is in, and which pending operations have already taken effect.

When an operation returns, a configuration survives only if the operation has taken effect in it, or can do so now,
perhaps after other pending operations. If none survives, that is a violation. The events up to that point are the
shortest history that shows it.

Three rules keep the search small:

* Reads and refused operations take effect as early as possible. They change nothing, so delaying them
  opens no new possibilities. A refused "open" may be the retry of one that succeeded and lost its reply, so that first
  attempt is added as a write of unknown outcome.
* Identical operations of unknown outcome, such as two increments, take effect in the order of their calls. Swapping
  them would give the same result. So n of them add about n possibilities instead of 2 ** n.
* If there are many configurations, one is dropped if another can explain all that it could: see `_Search._covers`.

The problem is NP-complete. In the worst case, the time is exponential in the number of operations pending at once,
including distinct ones of unknown outcome. The search is much faster if the results carry version numbers, since
those reveal most of the order.
"""

from collections.abc import Hashable, Iterator, Sequence
from dataclasses import dataclass

from .models import (
    UNKNOWN,
    HistoryOperation,
    Model,
    State,
    freeze,
    unanswered,
)

SHOWN_BEFORE = 3
"""How many completed writes are shown with a violation."""

MOST_STEPS = 2_000_000

PRUNE_ABOVE = 32
"""Above this many configurations, one is dropped if another explains all that it could."""


class GaveUp(Exception):
    """Raised when the search exceeds its limit of steps."""


@dataclass(frozen=True, slots=True)
class DeadEnd:
    """A violation: an operation whose result no order explains."""

    operation: HistoryOperation
    states: list[State]
    """The states that the key could have been in just before ``operation`` returned."""
    open: list[HistoryOperation]
    """The other operations that were under way then, or had an unknown outcome."""
    before: list[HistoryOperation]
    """The last few writes that had completed by then."""


def search(model: Model, operations: Sequence[HistoryOperation], most_steps: int = MOST_STEPS) -> DeadEnd | None:
    """Search for an order of ``operations`` in which ``model`` gives all their results.

    Return None if there is one, or else the first violation. Raises `GaveUp` after ``most_steps`` steps.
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
    """Return (operation, is_reply) by time. In a tie, calls come first, so that the operations count as concurrent."""
    moments = [(operation.call["at"], False, number, operation) for number, operation in enumerate(operations)]
    for number, operation in enumerate(operations):
        if operation.end is not None and operation.outcome != UNKNOWN:
            moments.append((max(operation.call["at"], operation.end["at"]), True, number, operation))
    return [(operation, ends) for _, ends, _, operation in sorted(moments, key=lambda moment: moment[:3])]


type Configuration = tuple[State, int]
"""The state of the key, and a mask of the pending operations that have taken effect."""


class _Search:
    """The configurations of one key. Each pending operation has a bit, which is reused once it is forgotten."""

    def __init__(self, model: Model, most_steps: int) -> None:
        self.model = model
        self.steps_left = most_steps
        self.configurations: set[Configuration] = {(model.initial(), 0)}
        # The pending operations that change nothing, by bit.
        self.silent: dict[int, HistoryOperation] = {}
        # The pending writes, by bit.
        self.writes: dict[int, HistoryOperation] = {}
        # Groups of identical writes of unknown outcome. Any other write is alone in its group.
        self.groups: dict[Hashable, list[int]] = {}
        # The key in `groups` of each bit.
        self.group_of: dict[int, Hashable] = {}
        self.bits: dict[HistoryOperation, int] = {}
        # The mask of the operations of unknown outcome.
        self.unknown = 0
        # A refused open may hide a first attempt that succeeded and lost its reply. This maps its bit to that
        # attempt's.
        self.first_attempts: dict[int, int] = {}
        self.answered: list[HistoryOperation] = []
        self._used = 0

    def call(self, operation: HistoryOperation) -> None:
        bit = self.bits[operation] = self._new_bit()
        if not self.model.silent(operation):
            unknown = operation.outcome == UNKNOWN
            self._add_write(bit, operation, _effect(operation) if unknown else bit)
            if unknown:
                self.unknown |= bit
            return
        if operation.op == "open":
            attempt = self.first_attempts[bit] = self._new_bit()
            self._add_write(attempt, _first_attempt(operation), attempt)
            self.unknown |= attempt
        self.silent[bit] = operation
        self._spend(len(self.configurations))
        self.configurations = {self._settled(state, done) for state, done in self.configurations}

    def _add_write(self, bit: int, operation: HistoryOperation, group: Hashable) -> None:
        self.writes[bit] = operation
        self.group_of[bit] = group
        self.groups.setdefault(group, []).append(bit)

    def answer(self, operation: HistoryOperation) -> DeadEnd | None:
        """Handle the reply to ``operation``. Return the violation if no configuration survives."""
        bit = self.bits[operation]
        kept = self._after(bit, operation)
        if not kept:
            return self._violation(operation)
        gone = bit | self.first_attempts.pop(bit, 0)
        self._spend(len(kept))
        self.configurations = {(state, done & ~gone) for state, done in kept}
        self._forget(gone)
        if not self.model.silent(operation):
            self.answered.append(operation)
            self._forget_what_was_done()
            self._forget_what_is_over()
        if len(self.configurations) > PRUNE_ABOVE:
            self._prune()
        return None

    def _after(self, bit: int, wanted: HistoryOperation) -> set[Configuration]:
        """Return the configurations in which ``wanted`` has taken effect, perhaps after other pending writes."""
        kept: set[Configuration] = set()
        todo = list(self.configurations)
        seen = set(self.configurations)
        while todo:
            state, done = configuration = todo.pop()
            if done & bit:
                kept.add(configuration)
                continue
            if self.model.over(state, wanted):
                continue
            for other in self._choices(done):
                operation = self.writes[other]
                self._spend(1)
                after = self.model.step(state, operation)
                if after is None or (after == state and other & self.unknown):
                    continue
                following = self._settled(after, done | other)
                if following not in seen:
                    seen.add(following)
                    todo.append(following)
        return kept

    def _choices(self, done: int) -> Iterator[int]:
        """Yield the writes that may take effect next: of each group, the first that has not."""
        for bits in self.groups.values():
            for bit in bits:
                if not done & bit:
                    yield bit
                    break

    def _settled(self, state: State, done: int) -> Configuration:
        """Let each pending read or refusal take effect that ``state`` explains."""
        for bit, operation in self.silent.items():
            if not done & bit and self.model.step(state, operation) is not None:
                done |= bit
        return state, done

    def _spend(self, steps: int) -> None:
        self.steps_left -= steps
        if self.steps_left < 0:
            raise GaveUp

    def _new_bit(self) -> int:
        """Take the lowest bit that is free."""
        bit = ~self._used & (self._used + 1)
        self._used |= bit
        return bit

    def _forget(self, bits: int) -> None:
        self._used &= ~bits
        self.unknown &= ~bits
        while bits:
            bit = bits & -bits
            bits ^= bit
            if (operation := self.writes.pop(bit, None)) is not None:
                group = self.group_of.pop(bit)
                self.groups[group].remove(bit)
                if not self.groups[group]:
                    del self.groups[group]
            else:
                operation = self.silent.pop(bit)
            self.bits.pop(operation, None)

    def _forget_what_was_done(self) -> None:
        """Forget the writes of unknown outcome that have taken effect in every configuration."""
        bits = self.unknown & ~sum(self.first_attempts.values())
        for _, done in self.configurations:
            bits &= done
        if bits:
            self._forget(bits)
            self.configurations = {(state, done & ~bits) for state, done in self.configurations}

    def _forget_what_is_over(self) -> None:
        """Forget the writes of unknown outcome that can no longer take effect in any configuration."""
        lasting = self.unknown & ~sum(self.first_attempts.values())
        for bits in list(self.groups.values()):
            if bits[0] & lasting and all(
                self.model.over(state, self.writes[bits[0]]) for state, _ in self.configurations
            ):
                gone = sum(bits)
                self._forget(gone)
                self.configurations = {(state, done & ~gone) for state, done in self.configurations}

    def _prune(self) -> None:
        silent = sum(self.silent)
        groups: dict[tuple[State, int], list[int]] = {}
        for state, done in self.configurations:
            groups.setdefault((state, done & ~self.unknown & ~silent), []).append(done)
        self.configurations = {
            (state, done)
            for (state, _), masks in groups.items()
            for done in masks
            if not any(self._covers(other, done, silent) for other in masks if other != done)
        }

    def _covers(self, done: int, other: int, silent: int) -> bool:
        """Return whether a configuration with the mask ``done`` can explain all that one with ``other`` can."""
        has_used_more_unknown_writes = done & self.unknown & ~other
        has_explained_fewer_reads = other & silent & ~done
        return not has_used_more_unknown_writes and not has_explained_fewer_reads

    def _violation(self, operation: HistoryOperation) -> DeadEnd:
        states = list(dict.fromkeys(state for state, _ in self.configurations))
        pending = [
            other for other in (*self.writes.values(), *self.silent.values()) if other.call is not operation.call
        ]
        return DeadEnd(operation, states, pending, self.answered[-SHOWN_BEFORE:])


def _effect(unknown: HistoryOperation) -> Hashable:
    expects = freeze(unknown.call.get("expects"))
    return unknown.op, unknown.value, expects, unknown.fence, unknown.version, unknown.call.get("token")


def _first_attempt(refused: HistoryOperation) -> HistoryOperation:
    return unanswered(refused.call, refused.op, refused.value, refused.fence)
