"""Code shared by the Prometheus and OpenTelemetry metrics: the histogram buckets, and a limit on
the number of time series.
"""

from __future__ import annotations

from collections.abc import Callable

from .event import Event

BUCKETS_S = (
    *(0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5),
    *(1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0),
)
"""The bucket bounds, in seconds, for the histograms of how long locks are waited for and held.

The smallest suits acquiring a free lock, and the largest suits holding a lock for a long job.
"""

MAX_LABELS = 200
OTHER = "other"

Label = Callable[[str], str]
"""A function that maps a lock's name to a label for its metrics, such as ``lambda name: name.partition(":")[0]``.

It should return only a few distinct labels, because each label creates its own time series.
"""

Key = tuple[str, ...]


class SeriesKeys:
    """A callable that returns the metric labels for a lock event: the engine, the kind of lock, and
    optionally a user-defined label.

    The name of a lock is never used as a label. Names often contain ids (``invoice:42``), and each new name would
    create time series that are never removed. Instead, the user's function ``label`` maps a lock's name to a label. To
    limit memory use, only the first 200 distinct labels are kept; any further ones are replaced by ``other``.
    """

    def __init__(self, label: Label | None) -> None:
        self._label = label
        self._labels: set[str] = set()

    def __call__(self, event: Event) -> Key:
        """Return the metric labels for a lock event: the engine's name, the kind of lock, and a custom label if
        the user has configured one.
        """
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
