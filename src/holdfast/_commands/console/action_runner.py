"""Runs the console's actions in the background, and publishes their progress and outcomes to all pages."""

import secrets
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any, Literal, NamedTuple

from ..._util.clock import monotonic, wall
from ..._util.messages import get_logger
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable

log = get_logger("holdfast.console")

KEPT_OUTCOMES = 50
"""How many ended actions a newly opened page is told of."""

PROGRESS_S = 0.5
"""The shortest time between two updates of progress."""


class ActionOutcome(NamedTuple):
    """How an action has ended, in words for the user."""

    text: str
    is_warning: bool = False


class Action(NamedTuple):
    """A change that is ready to start. ``run`` makes it, and may call its argument with a text about the progress."""

    doing: str
    run: Callable[[Callable[[str], None]], ActionOutcome]


@dataclass(kw_only=True)
class _ActionStatus:
    """What pages know of an action. Its times are in seconds since 1970."""

    id: str
    key: str
    text: str
    state: Literal["running", "done", "warning"] = "running"
    began_at: float
    ended_at: float | None = None


class ActionRunner:
    """The actions of one console. Each runs in its own thread, so it outlasts its request and its page."""

    def __init__(self, publish: Callable[[str, Any], None], on_end: Callable[[], None]) -> None:
        self._publish = publish
        self._on_end = on_end
        self._lock = threading.Lock()
        self._busy_keys: set[str] = set()  # of the actions that are being prepared, or are running
        self._running: dict[str, _ActionStatus] = {}
        self._ended = deque[_ActionStatus](maxlen=KEPT_OUTCOMES)
        self._next_progress_at = 0.0
        self._publish_all()  # from this, a page learns that the actions of an earlier console are unknown here

    def start(self, key: str, prepare: Callable[[], Action]) -> str:
        """Prepare an action, start it, and return its id. Raises `Misuse` if one with the same ``key`` is under way."""
        # The key is taken first. Otherwise an action could change the target after `prepare` has checked it.
        with self._lock:
            if key in self._busy_keys:
                raise Misuse("nothing was started: such a change is under way already")
            self._busy_keys.add(key)
        try:
            action = prepare()
        except BaseException:
            with self._lock:
                self._busy_keys.remove(key)
            raise
        status = _ActionStatus(id=secrets.token_hex(8), key=key, text=action.doing, began_at=wall())
        with self._lock:
            self._running[key] = status
            self._publish_all()
        threading.Thread(target=self._run, args=(action, status), name="holdfast-console-action", daemon=True).start()
        return status.id

    def close(self) -> None:
        """Log the actions that the console's end interrupts."""
        with self._lock:
            for status in self._running.values():
                log.warning("the console stops before it knows the outcome of %s", status.text)

    def _run(self, action: Action, status: _ActionStatus) -> None:
        outcome = ActionOutcome(f"{action.doing} failed with an error that is in the console's output", is_warning=True)
        try:
            outcome = action.run(partial(self._report, action, status))
        except HoldfastError as error:
            outcome = ActionOutcome(_describe_failure(action, error), is_warning=True)
            log.warning("a change from the console is not complete: %s", outcome.text)
        finally:
            self._end(status, outcome)

    def _report(self, action: Action, status: _ActionStatus, progress: str) -> None:
        with self._lock:
            status.text = f"{action.doing}: {progress}"
            if monotonic() >= self._next_progress_at:
                self._next_progress_at = monotonic() + PROGRESS_S
                self._publish_all()

    def _end(self, status: _ActionStatus, outcome: ActionOutcome) -> None:
        with self._lock:
            status.text = outcome.text
            status.state = "warning" if outcome.is_warning else "done"
            status.ended_at = wall()
            self._ended.append(self._running.pop(status.key))
            self._busy_keys.remove(status.key)
            self._publish_all()
        self._on_end()

    def _publish_all(self) -> None:
        """Publish every action. Threads hold the lock for this, so that an older list never follows a newer one."""
        self._publish("actions", [asdict(status) for status in (*self._ended, *self._running.values())])


def _describe_failure(action: Action, error: HoldfastError) -> str:
    if isinstance(error, Unavailable | OutcomeUnknown):  # an earlier request of the action may have had its effect
        return f"{action.doing}: {error}. The outcome is unknown: check the page before you try again."
    return f"{action.doing} failed: {error}"
