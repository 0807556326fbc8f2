"""What a batch does with its items, and so which calls may share one."""

from collections.abc import Callable, Hashable
from dataclasses import dataclass
from typing import Any, override

from ...errors import Misuse, shown


@dataclass(slots=True)
class BatchWork:
    """The function of a batch, and all that the batch's callers have to agree on."""

    args_hash: int
    """Arguments are compared only if their hashes are equal, as in a `dict`."""
    function: Callable[..., Any]
    args: tuple[Any, ...]
    keywords: frozenset[tuple[str, Any]]
    max_size: int
    claim_options: Hashable

    @override
    def __eq__(self, other: object) -> bool:
        try:
            return (
                isinstance(other, BatchWork)
                and self.args_hash == other.args_hash
                and self.function == other.function
                and self.max_size == other.max_size
                and self.claim_options == other.claim_options
                and self.args == other.args
                and self.keywords == other.keywords
            )
        except Exception:
            # An argument's `__eq__` may raise for another type. In a batch's thread, that would leave all callers
            # waiting. Separate batches are always correct.
            return False

    @override
    def __hash__(self) -> int:
        return self.args_hash


def work_of(
    function: Callable[..., Any], args: tuple[Any, ...], keywords: dict[str, Any], max_size: int, options: Hashable
) -> BatchWork:
    """Return the work of one call. Raises `Misuse` for an argument that cannot be hashed."""
    # Such an argument is mutable. It could equal another caller's now, and differ by the time that the batch runs.
    try:
        return BatchWork(hash(args), function, args, frozenset(keywords.items()), max_size, options)
    except TypeError as error:
        raise Misuse(
            f"calls share a batch if their further arguments are equal, so these must be hashable ({error}): put data "
            "that differs between callers into the item"
        ) from None


def check_max_size(max_size: object) -> int:
    if isinstance(max_size, bool) or not isinstance(max_size, int) or max_size < 1:
        raise Misuse(f"max_size must be a whole number of 1 or more, not {shown(max_size)}")
    return max_size
