"""What the Prometheus and OpenTelemetry metrics share: buckets, labels, the oldest lease, and the recovery delay."""

from collections import OrderedDict
from collections.abc import Callable

from .._util import clock
from .event import ENDS, KINDS, NOT_HELD, Event, HeldBackEvent

COMMON_KINDS = tuple(kind for kind in KINDS if kind != "batch")
"""The counters of these kinds start at 0 for every lock. Only a program that uses ``batched`` gets one for batches."""

BUCKETS_S = (
    *(0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5),
    *(1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0),
)
"""The bucket bounds, in seconds, for the histograms of how long locks are waited for and held.

The smallest suits acquiring a free lock, and the largest suits holding a lock for a long job.
"""

BATCH_BUCKETS = (1, 2, 5, 10, 20, 50, 100, 200, 500, 1000)
"""The bucket bounds for the histogram of how many items a batch has."""

MAX_LABELS = 200
OTHER = "other"

type Label = Callable[[str], str]
"""A function that maps a lock's name to a label for its metrics, such as ``lambda name: name.partition(":")[0]``.

It should return only a few distinct labels, because each label creates its own time series.
"""

type Key = tuple[str, ...]


class SeriesKeys:
    """Returns an event's labels: the engine, the kind of lock, and the result of ``label`` if that is given.

    A lock's name is never a label, since names often contain ids, and time series are never removed. After `MAX_LABELS`
    distinct labels, further ones become ``other``.
    """

    def __init__(self, label: Label | None) -> None:
        self._label = label
        self._labels: set[str] = set()

    def __call__(self, event: Event) -> Key:
        turnstile = event.turnstile
        if self._label is None:
            return event.engine, turnstile.kind
        label = self._label(turnstile.name)
        if label not in self._labels:
            if len(self._labels) < MAX_LABELS:
                self._labels.add(label)
            else:
                label = OTHER
        return event.engine, turnstile.kind, label


class HeldBackUntil:
    """Until when the claims of one series are held back. Its user keeps threads apart."""

    def __init__(self) -> None:
        self.until = 0.0
        """The latest end in seconds since 1970. It is 0 again once the last claim that was held back has its lock."""
        self.lives: set[int] = set()

    def note(self, event: Event) -> None:
        if isinstance(event, HeldBackEvent):
            self.lives.add(event.life)
            self.until = max(self.until, clock.wall() + event.left_s)
        elif event.kind in NOT_HELD:
            self.lives.discard(event.life)  # the recovery delay goes on without this claim
        elif event.kind == "held" and event.life in self.lives:
            self.lives.remove(event.life)
            if not self.lives:
                self.until = 0.0


class HeldSince:
    """When the held leases of one series were acquired. Its user keeps threads apart."""

    def __init__(self) -> None:
        self.starts: OrderedDict[int, float] = OrderedDict()

    def note(self, event: Event) -> None:
        if event.kind == "held":
            self.starts[event.life] = clock.wall()
        elif event.kind in ENDS:
            self.starts.pop(event.life, None)

    @property
    def oldest(self) -> float:
        """The earliest start in seconds since 1970, or 0 if no lease is held."""
        return next(iter(self.starts.values()), 0.0)
