"""Reports the life of one acquisition of a `RedisLock` to hooks."""

from collections import deque

from .._util import forks
from .._util.clock import monotonic
from ..hooks import Hook
from ..hooks.event import EventKind, HookReporter
from ..model import PLAIN_LOCK, Claim, Turnstile


class Events:
    """The events of one acquisition. Those after its last are ignored."""

    def __init__(self, hooks: tuple[Hook, ...], name: str, claim: Claim) -> None:
        self.token = 0
        self._life = HookReporter(hooks, "redis", monotonic)
        self._turnstile = Turnstile(PLAIN_LOCK, name, 1)
        self._claim = claim

    def report(self, kind: EventKind, why: str = "") -> None:
        self._life.step(kind, self._turnstile, self._claim, self.token, why)


_detached = deque[Events]()
forks.in_child(_detached.clear)


def detach_later(events: Events) -> None:
    """Note an acquisition that this process can no longer release, for `report_detached`.

    A finalizer must not call hooks, since the code that it has interrupted may hold their mutexes.
    """
    _detached.append(events)


def report_detached() -> None:
    while _detached:
        try:
            events = _detached.popleft()
        except IndexError:  # another thread has taken the last
            return
        events.report("detached")
