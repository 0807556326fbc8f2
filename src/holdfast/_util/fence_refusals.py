"""Tells the metrics of each token that `fence` refuses. A fence has no client, and so knows no hooks."""

from collections.abc import Callable
from typing import Literal, get_args
from weakref import WeakSet

FenceKind = Literal["row", "redis"]
FENCE_KINDS: tuple[FenceKind, ...] = get_args(FenceKind)


class RefusalListener:
    """Has ``count`` called at each refusal in this process, for as long as its owner keeps this object."""

    def __init__(self, count: Callable[[FenceKind], None]) -> None:
        self.count = count
        _listeners.add(self)


_listeners = WeakSet[RefusalListener]()


def report_refusal(kind: FenceKind) -> None:
    for listener in list(_listeners):
        listener.count(kind)
