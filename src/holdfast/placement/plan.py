"""Migration plans: the steps that move data when nodes join or leave a hash ring or similar structure.

A step copies one range of hashes, or a list of keys, from a node that has them to a node that needs them. The steps
depend only on the old ring, the new ring and the keys. Computing a plan again, or loading it from a file, therefore
gives the same steps.

It is safe to repeat a step. After a crash, continue with the first step that was not recorded as done.
"""

from bisect import bisect_right
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from functools import cached_property
from itertools import islice
from typing import Any, cast, override

from ..errors import Misuse, shown
from ..model import check_name
from ._kernel import hash_key
from .data import check_version, checked_mapping
from .hashing import FOREIGN_HASHES, Key, check_whole, hasher_of, is_whole, key_bytes
from .moves import CIRCLE, Move, RangeMoves, check_pair, fair_copies, key_moves, range_moves
from .node import Node
from .view import PlacementView

VERSION = 1
"""The version of the data that `Plan.to_dict` writes."""
KEYS_A_STEP = 1000


@dataclass(frozen=True, slots=True)
class Step:
    """A step of a plan: it copies data from the node ``source`` to ``target``.

    Afterwards the node ``drop`` can delete its copy, unless that is None. ``number`` counts the steps from 0.
    """

    number: int
    source: str
    target: str
    drop: str | None

    @property
    def size(self) -> int:
        """The number of keys or of hashes that this step copies."""
        raise NotImplementedError


@dataclass(frozen=True, slots=True)
class RangeStep(Step):
    """A step that copies all keys with hashes from ``first`` to ``last``, inclusive."""

    first: int
    last: int

    @property
    @override
    def size(self) -> int:
        return self.last - self.first + 1

    def covers(self, place: int) -> bool:
        """Return whether the hash value ``place`` lies in this range of the hash ring. Both ends are included."""
        return self.first <= place <= self.last


@dataclass(frozen=True, slots=True)
class KeyStep(Step):
    """One step of a data migration plan, which copies up to 1000 listed keys from one node to another."""

    keys: tuple[Key, ...]

    @property
    @override
    def size(self) -> int:
        return len(self.keys)


@dataclass(frozen=True)
class Plan:
    """A plan for moving data after nodes were added or removed. `Placement.plan` creates it.

    Run the steps in order. After each step, delete its keys from the node ``step.drop``, if there is one.

    To move data that is in use, take all programs through four phases. Start a phase only after every process has
    entered the previous one:

    1. Read from and write to the old nodes.
    2. Write to both the old and the new nodes. Once all processes do so, copy the data.
    3. Read from the new nodes, and still write to both.
    4. Use only the new nodes. Delete the old copies only in this phase.

    A copy could overwrite a newer value, so give values versions, and keep the higher version. Timestamps work as
    versions only if your clocks differ by less than the time between two writes to a key. Until phase 4, delete a key
    by writing a tombstone with a version, or the copy could bring the key back.
    """

    before: str
    """The `Placement.fingerprint` of the old placement."""
    after: str
    """The `Placement.fingerprint` of the new placement."""
    algorithm: str
    hash: str
    replicas: int
    copies: int
    """How many copies each key has after the change: ``replicas``, or the number of nodes if that is smaller."""
    keys: int | None
    """How many keys were examined. None if the plan is for ranges, which cover all possible keys."""
    ideal: float
    """The fraction of the stored data that this migration would move if data were always spread exactly in proportion
    to the nodes' weights. All replicas are counted.
    """
    steps: tuple[Step, ...]
    """The copy operations of this migration, in the order in which they must be done. If they copy ranges of hash
    values, the ranges are sorted and do not overlap.
    """

    @property
    def moved(self) -> float:
        """The fraction of all stored data that this rebalancing plan copies between nodes."""
        return self._share(sum(step.size for step in self.steps))

    @property
    def least(self) -> float:
        """The least fraction of all data that has to move. `moved` is higher if a node both gains and loses data."""
        gain: Counter[str] = Counter()
        for step in self.steps:
            gain[step.target] += step.size
            if step.drop is not None:
                gain[step.drop] -= step.size
        return self._share(sum(size for size in gain.values() if size > 0))

    def shares(self) -> dict[tuple[str, str], float]:
        """Return the fraction of all data that moves for each ``(source, target)``, the largest first."""
        sizes: Counter[tuple[str, str]] = Counter()
        for step in self.steps:
            sizes[step.source, step.target] += step.size
        return {pair: self._share(size) for pair, size in sorted(sizes.items(), key=lambda item: (-item[1], item[0]))}

    def _share(self, size: int) -> float:
        total = (CIRCLE if self.keys is None else self.keys) * self.copies
        return size / total if total else 0.0

    def covers(self, key: Key) -> bool:
        """Return whether this rebalancing plan copies ``key`` to another node.

        If the plan was made for a given list of keys, the result is False for all other keys.
        """
        return bool(self.steps_for(key))

    def steps_for(self, key: Key) -> tuple[Step, ...]:
        """Return the steps that copy ``key``: none if it does not move."""
        if self.keys is not None:
            return self._by_key.get(key_bytes(key), ())
        place = self.place(key)
        ranges = cast(tuple[RangeStep, ...], self.steps)
        # A range has a step for each replica that moves, and these stand together.
        start = stop = bisect_right(self._firsts, place)
        while start and ranges[start - 1].covers(place):
            start -= 1
        return ranges[start:stop]

    def place(self, key: Key) -> int:
        """Return the 64-bit hash of ``key``, which tells you which step's range contains the key.

        To select a step's keys in SQL, store this hash in an indexed BIGINT column. BIGINT is signed, so subtract
        ``2**63`` from the hash and from both bounds of the step.
        """
        hasher = FOREIGN_HASHES.get(self.hash) or hasher_of(self.hash)
        return hash_key(key) if hasher is None else hasher(key_bytes(key))

    @cached_property
    def _firsts(self) -> list[int]:
        return [cast(RangeStep, step).first for step in self.steps]

    @cached_property
    def _by_key(self) -> dict[bytes, tuple[Step, ...]]:
        steps_by_key: defaultdict[bytes, dict[Step, None]] = defaultdict(dict)
        for step in self.steps:
            for key in cast(KeyStep, step).keys:
                steps_by_key[key_bytes(key)][step] = None
        return {key: tuple(steps) for key, steps in steps_by_key.items()}

    def apply(self, move: Callable[[Step], object], *, done: int = 0) -> Iterator[int]:
        """Return an iterator that calls ``move`` with each step, and yields the number of finished steps after each.

        To resume after a crash, save that number, and pass it as ``done``. The interrupted step is repeated, so
        ``move`` must cope with data that was already moved.

        Run the plan under a lock. Name the saved number after the ``fingerprint()`` of both placements, so that no
        other plan uses it. A plan that was made with ``keys=`` changes with the keys, so save its `to_dict` too.
        """
        check_whole("done", done, 0, len(self.steps), most_is="the number of steps in this plan")
        return self._run_steps(move, done)

    def _run_steps(self, move: Callable[[Step], object], done: int) -> Iterator[int]:
        for step in islice(self.steps, done, None):
            move(step)
            yield step.number + 1

    def to_dict(self) -> dict[str, Any]:
        """Return data for JSON that `from_dict` reads. Hashes are 16 hexadecimal digits, and bytes ``{"hex": …}``."""
        return {
            "version": VERSION,
            "algorithm": self.algorithm,
            "hash": self.hash,
            "before": self.before,
            "after": self.after,
            "replicas": self.replicas,
            "copies": self.copies,
            "keys": self.keys,
            "moved": self.moved,
            "least": self.least,
            "ideal": self.ideal,
            "steps": [_step_data(step) for step in self.steps],
        }

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Plan:
        """Restore a plan from `to_dict`. Raises `Misuse` if ``data`` is invalid, or from a newer release."""
        check_version(checked_mapping(data, "a plan's data").get("version"), VERSION, "plan for moving keys")
        try:
            texts = {name: check_name(data[name], name) for name in ("before", "after", "algorithm", "hash")}
            replicas = data["replicas"]
            copies = data["copies"]
            keys = data["keys"]
            ideal = data["ideal"]
            steps = tuple(_read_step(number, step, is_range=keys is None) for number, step in enumerate(data["steps"]))
        except KeyError as missing:
            raise Misuse(
                f"cannot load the saved plan for moving keys: its data lacks the field {missing}; pass "
                "Plan.from_dict() everything that Plan.to_dict() returned"
            ) from None
        except (TypeError, AttributeError) as wrong:
            raise Misuse(
                "cannot load the saved plan for moving keys: its data is not in the format that "
                f"Plan.to_dict() returns: {wrong}"
            ) from None
        for count in (replicas, copies, 0 if keys is None else keys):
            if not is_whole(count) or count < 0:
                raise Misuse(
                    "invalid data for Plan.from_dict(): the counts 'replicas', 'copies' and 'keys' must be "
                    f"non-negative whole numbers, but one of them is {shown(count)}"
                )
        if isinstance(ideal, bool) or not isinstance(ideal, int | float):
            raise Misuse(
                f"cannot load the saved plan for moving keys: the field 'ideal' must be a number, not {shown(ideal)}"
            )
        if texts["hash"] not in FOREIGN_HASHES:
            hasher_of(texts["hash"])
        if keys is None:
            _check_order(cast(tuple[RangeStep, ...], steps))
        return cls(**texts, replicas=replicas, copies=copies, keys=keys, ideal=float(ideal), steps=steps)

    @override
    def __repr__(self) -> str:
        return f"<Plan of {len(self.steps)} steps, {self.moved:.1%} moves>"


def make_plan(before: PlacementView, after: PlacementView, keys: Iterable[Key] | None, replicas: int) -> Plan:
    """Return the plan for ``keys``, or for ranges of hashes if that is None.

    No other thread may change ``before`` or ``after`` during this call.
    """
    check_pair(before, after, replicas)
    steps: tuple[Step, ...]
    if keys is None:
        steps = _range_steps(range_moves(before, after, replicas))
        count = None
    else:
        steps, count = _key_steps(before, after, keys, replicas)
    return Plan(
        before=before.fingerprint(),
        after=after.fingerprint(),
        algorithm=before.algorithm,
        hash=before.hash,
        replicas=replicas,
        copies=min(replicas, len(after)),
        keys=count,
        ideal=_ideal(before.nodes, after.nodes, replicas),
        steps=steps,
    )


def _key_steps(
    before: PlacementView, after: PlacementView, keys: Iterable[Key], replicas: int
) -> tuple[tuple[KeyStep, ...], int]:
    count = 0
    keys_by_move: defaultdict[Move, list[Key]] = defaultdict(list)
    for size, moving in key_moves(before, after, keys, replicas):
        count += size
        for key, move in moving:
            keys_by_move[move].append(key)
    steps: list[KeyStep] = []
    # The steps that delete come last, because the others may still read that copy. Among themselves they need no
    # order: each reads a copy that stays, or the one that it deletes itself.
    for move in sorted(keys_by_move, key=lambda move: (move.drop is not None, move.source, move.target, move.drop)):
        ordered = sorted(keys_by_move[move], key=key_bytes)
        for start in range(0, len(ordered), KEYS_A_STEP):
            steps.append(KeyStep(len(steps), *move, tuple(ordered[start : start + KEYS_A_STEP])))
    return tuple(steps), count


def _range_steps(ranges: Iterable[RangeMoves]) -> tuple[RangeStep, ...]:
    flat = [(move, first, last) for first, last, moves in ranges for move in moves]
    return tuple(RangeStep(number, *move, first, last) for number, (move, first, last) in enumerate(flat))


def _ideal(before: Mapping[str, Node], after: Mapping[str, Node], replicas: int) -> float:
    old = fair_copies(before, replicas)
    new = fair_copies(after, replicas)
    return sum(max(0.0, copies - old.get(name, 0.0)) for name, copies in new.items()) / min(replicas, len(new))


def _step_data(step: Step) -> dict[str, Any]:
    ends: dict[str, Any] = {"from": step.source, "to": step.target, "drop": step.drop}
    if isinstance(step, RangeStep):
        return {"first": f"{step.first:016x}", "last": f"{step.last:016x}", **ends}
    keys = cast(KeyStep, step).keys
    return {**ends, "keys": [_key_data(key) for key in keys]}


def _key_data(key: Key) -> object:
    if isinstance(key, bytes):
        return {"hex": key.hex()}
    return key if isinstance(key, str | int) else str(key)


def _read_step(number: int, data: Mapping[str, Any], is_range: bool) -> Step:
    source, target = (check_name(data[end], "node name") for end in ("from", "to"))
    drop = None if data["drop"] is None else check_name(data["drop"], "node name")
    try:
        if is_range:
            return RangeStep(
                number, source, target, drop, first=_read_hash(data["first"]), last=_read_hash(data["last"])
            )
        keys = tuple(_read_key(key) for key in data["keys"])
    except ValueError as wrong:
        raise Misuse(
            f"invalid data for Plan.from_dict(): step {number} has an invalid hash or key in its description of "
            f"the data to move: {wrong}"
        ) from None
    return KeyStep(number, source, target, drop, keys)


def _read_key(data: Any) -> Key:
    key: Key = bytes.fromhex(cast(dict[str, str], data)["hex"]) if isinstance(data, dict) else data
    key_bytes(key)
    return key


def _read_hash(text: str) -> int:
    if len(text) != 16:
        raise ValueError(f"a hash must have 16 hexadecimal digits, not {shown(text)}")
    return int(text, 16)


def _check_order(steps: tuple[RangeStep, ...]) -> None:
    previous = (0, -1)
    for step in steps:
        is_same_range = (step.first, step.last) == previous  # for another replica
        is_later_range = previous[1] < step.first <= step.last
        if not (is_same_range or is_later_range):
            raise Misuse(
                "invalid data for Plan.from_dict(): the steps' hash ranges must be sorted and not overlap; "
                f"step {step.number} is wrong"
            )
        previous = (step.first, step.last)
