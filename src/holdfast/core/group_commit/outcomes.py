"""Turns the end of a batch into an outcome for each of its items. No I/O."""

import traceback
from collections.abc import Sequence
from types import TracebackType
from typing import Any, NamedTuple, NoReturn, cast

from ...errors import BatchFailed, HoldfastError, LeaseLost, Misuse, OutcomeUnknown, StaleToken, Unavailable, shown

ABOUT_ALL_ITEMS = (LeaseLost, StaleToken, Unavailable, OutcomeUnknown)
"""These errors are true for each caller of a batch. Any other may be about one item, or about an inner wait."""


class ItemError(NamedTuple):
    """An outcome that its caller raises. Any other outcome is returned."""

    error: Exception
    traceback: TracebackType | None = None

    def raise_error(self) -> NoReturn:
        # A function may return one exception for many items. Its traceback must not collect the frames of all callers.
        raise self.error.with_traceback(self.traceback)


def paired(address: str, count: int, returned: object) -> Sequence[Any] | Misuse:
    """Return a copy of what the function has returned for ``count`` items, or the error if that does not fit."""
    if isinstance(returned, list | tuple):
        results = tuple(cast("Sequence[Any]", returned))
        if len(results) == count:
            return results
        found = f"{len(results)} results"
    else:
        found = "None" if returned is None else f"a {type(returned).__name__}"  # its text may show a customer's data
    return Misuse(
        f"the function of a batch under {address} has run and returned {found}, but must return a list with one "
        f"result for each item, here {count}"
    )


def after_return(address: str, count: int, results: Sequence[Any] | Misuse) -> list[Any]:
    """Return the outcomes of a batch whose function has returned, and whose lease has lasted."""
    if isinstance(results, Misuse):
        return [ItemError(Misuse(*results.args)) for _ in range(count)]
    errors = {id(result): result for result in results if isinstance(result, BaseException)}
    if not errors:
        return [*results]
    failures = {key: _failure_for(address, error) for key, error in errors.items()}
    return [failures.get(id(result), result) for result in results]


def _failure_for(address: str, error: BaseException) -> ItemError:
    if not isinstance(error, Exception):
        # `gather(return_exceptions=True)` can return a cancellation, which must not cancel the caller.
        return ItemError(_wrapped(address, error))
    # A constant exception still has the traceback of a caller of the last batch. If that were kept, it would grow with
    # each batch, and its frames would keep all those items alive.
    found = error.__traceback__
    is_of_caller = found is not None and any(entry.name == "raise_error" for entry in traceback.extract_tb(found))
    return ItemError(error, None if is_of_caller else found)


def after_error(address: str, count: int, error: BaseException, results: Sequence[Any] | Misuse | None) -> list[Any]:
    """Return the outcomes after the batch's ``error``. If the function did not return, ``results`` is None."""
    errors = [_copy_for_caller(address, error) for _ in range(count)]
    if isinstance(results, Sequence):
        for own, result in zip(errors, results, strict=True):
            if isinstance(own, LeaseLost):
                own.result = result
                own.has_result = True
    return [*map(ItemError, errors)]


def _copy_for_caller(address: str, error: BaseException) -> HoldfastError:
    kind = next((kind for kind in ABOUT_ALL_ITEMS if isinstance(error, kind)), None)
    if kind is None:
        return _wrapped(address, error)
    # The attributes are not copied: `result` may be that of a `once` inside the function, for another caller's item.
    copy = kind(*error.args)
    if isinstance(copy, StaleToken) and isinstance(error, StaleToken):
        copy.maybe_written = error.maybe_written
    copy.__cause__ = error
    return copy


def _wrapped(address: str, error: BaseException) -> BatchFailed:
    # The error's text may be about another caller's item, and a handler may show this message to its own.
    failed = BatchFailed(
        f"a batch under {address} failed with {shown(type(error).__name__)}, so this item may or may not have taken "
        "effect; to fail a single item, return its exception in the list"
    )
    failed.served = []
    failed.unserved = []
    failed.__cause__ = error
    return failed
