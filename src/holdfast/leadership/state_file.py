"""The state of a `holdfast lead` process in a file, for probes from outside, such as those of Kubernetes."""

from __future__ import annotations

import contextlib
import json
import os
import threading
from typing import Any, Literal, NamedTuple

from ..clock import monotonic
from ..errors import Misuse
from ..private_files import replace_file
from ..processes.process_table import process_space, process_start
from ..text_input import read_small_file

Wanted = Literal["ready", "leading", "alive"]

BEAT_S = 2.0
"""The longest interval, in seconds, between two writes of the state file. Each write shows health probes
that `holdfast lead` is alive.
"""

SILENT_S = 30.0
"""If the state file has not been updated for this many seconds, health probes report `holdfast lead` as hung."""


class LeaderState(NamedTuple):
    """The state of a process in a leader election, as written to a file for health probes."""

    status: str = "starting"  # a human-readable description
    stands_by: bool = False  # True while this process is waiting to become the leader
    serves: bool = False  # True while this process is the leader, and the program that it supervises is ready


class StateFile:
    """A file in which a `holdfast lead` process publishes its state for external health probes.

    The file is rewritten at each change of state, and periodically as a heartbeat. ``ttl_s`` is the length of the
    leader's lease. The constructor raises `Misuse` if the file cannot be written.
    """

    def __init__(self, path: str, ttl_s: float) -> None:
        self._path = path
        self._ttl_s = ttl_s
        self._process = [os.getpid(), process_start(os.getpid()), process_space()]
        self._state = LeaderState()
        self._removed = False
        self._lock = threading.Lock()  # The state file is written from two threads, so this lock serializes the writes.
        try:
            self._write()
        except OSError as error:
            raise Misuse(f"the state file {path} cannot be written: {error.strerror}") from error

    def say(self, **changes: Any) -> None:
        """Update this process's status in the file that health probes read. For example, ``say(status="leading")``
        changes only the field ``status``.
        """
        with self._lock, contextlib.suppress(OSError):
            # Ignore errors in writing the state file, such as a full disk. If they persist, the health check
            # `holdfast probe` notices that the file is outdated, and fails.
            self._state = self._state._replace(**changes)
            if not self._removed:
                self._write()

    def remove(self) -> None:
        """Delete the file in which this process publishes its state for health probes, and stop updating it."""
        with self._lock, contextlib.suppress(OSError):
            self._removed = True
            os.unlink(self._path)

    def _write(self) -> None:
        fields = {**self._state._asdict(), "at": monotonic(), "ttl_s": self._ttl_s, "process": self._process}
        replace_file(self._path, json.dumps(fields))


def probe(path: str, wanted: Wanted) -> tuple[bool, str]:
    """Check the health of a process in a leader election by reading its state file at ``path``.

    ``wanted`` is the condition to check: "ready", "leading" or "alive". Return (whether the
    condition holds, status text).
    """
    try:
        fields = json.loads(read_small_file(path))
        silent_s, process = monotonic() - fields.pop("at"), fields.pop("process", None)
        ttl_s = fields.pop("ttl_s", SILENT_S)
        state = LeaderState(**fields)
        has_ended = process is not None and _has_ended(*process)
    except FileNotFoundError:
        return False, f"{path} does not exist: `holdfast lead --state {path}` is not running"
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError):
        raise Misuse(f"{path} was not written by `holdfast lead --state`") from None
    if has_ended:
        return False, f"`holdfast lead --state {path}` was killed; its last status was: {state.status}"
    if not 0 <= silent_s < SILENT_S:
        # `silent_s` is the age of the process's state file. It can be negative after a reboot, which
        # resets the monotonic clock.
        return False, f"no sign of life for {abs(silent_s):.0f} s; the last status was: {state.status}"
    if state.serves and wanted != "alive" and silent_s >= ttl_s + BEAT_S:
        return (
            False,
            (
                f"the leader has shown no sign of life for {silent_s:.0f} s, so its lease has expired; the last "
                f"status was: {state.status}"
            ),
        )
    is_well = {"alive": True, "leading": state.serves, "ready": state.serves or state.stands_by}
    return is_well[wanted], state.status


def _has_ended(pid: int, start: str | None, space: int | None) -> bool:
    """Return whether the process ``pid`` has certainly ended.

    ``start`` and ``space`` are the start time and the PID namespace that the process recorded for itself. They guard
    against pids that were reused or belong to another container.
    """
    return space is not None and space == process_space() and process_start(pid) != start
