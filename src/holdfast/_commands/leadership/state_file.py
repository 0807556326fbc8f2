"""The state of a `holdfast lead` process in a file, for probes from outside, such as those of Kubernetes."""

import contextlib
import json
import os
import sys
import threading
from typing import Any, Literal, NamedTuple

from ..._util.clock import monotonic
from ..._util.private_files import replace_file
from ..._util.text_input import read_small_file
from ...errors import Misuse
from ..processes.process_table import process_space, process_start, send

type Wanted = Literal["ready", "leading", "alive"]

BEAT_S = 2.0
"""The longest pause between two writes of the state file."""

SILENT_S = 30.0
"""The age of the state file at which a probe reports `lead` as hung."""


class LeaderState(NamedTuple):
    status: str = "starting"
    stands_by: bool = False
    serves: bool = False  # it leads, and its command is ready


class StateFile:
    """The file for probes, rewritten at each change and as a heartbeat. Raises `Misuse` if it cannot be written."""

    def __init__(self, path: str, ttl_s: float) -> None:
        self._path = path
        self._ttl_s = ttl_s
        self._process = [os.getpid(), process_start(os.getpid()), process_space()]
        self._state = LeaderState()
        self._removed = False
        self._lock = threading.Lock()
        try:
            self._write()
        except OSError as error:
            raise Misuse(f"the state file {path} cannot be written: {error.strerror}") from error

    def say(self, **changes: Any) -> None:
        """Change fields of the `LeaderState`."""
        with self._lock, contextlib.suppress(OSError):
            # If a write keeps failing, the probe notices that the file is outdated.
            self._state = self._state._replace(**changes)
            if not self._removed:
                self._write()

    def remove(self) -> None:
        with self._lock, contextlib.suppress(OSError):
            self._removed = True
            os.unlink(self._path)

    def _write(self) -> None:
        fields = {**self._state._asdict(), "at": monotonic(), "ttl_s": self._ttl_s, "process": self._process}
        replace_file(self._path, json.dumps(fields))


def probe(path: str, wanted: Wanted) -> tuple[bool, str]:
    """Return whether the state file at ``path`` shows what is ``wanted``, and the status text."""
    asked_at = monotonic()  # first, since a pause of this process is no silence of the leader
    try:
        fields = json.loads(read_small_file(path))
        written_at = fields.pop("at")
        silent_s = asked_at - written_at
        process = fields.pop("process", None)
        ttl_s = fields.pop("ttl_s", SILENT_S)
        state = LeaderState(**fields)
        has_ended = process is not None and _has_ended(*process)
    except FileNotFoundError:
        return False, f"{path} does not exist: `holdfast lead --state {path}` is not running"
    except ValueError, TypeError, LookupError, AttributeError, RecursionError:
        raise Misuse(f"{path} was not written by `holdfast lead --state`") from None
    if has_ended:
        return False, f"`holdfast lead --state {path}` was killed; its last status was: {state.status}"
    is_from_earlier_boot = written_at > monotonic()  # a reboot resets the monotonic clock
    if is_from_earlier_boot or not silent_s < SILENT_S:  # `>=` would let NaN pass
        return False, f"no sign of life for {abs(silent_s):.0f} s; the last status was: {state.status}"
    if state.serves and wanted != "alive" and silent_s >= ttl_s + BEAT_S:
        silence = f"the leader has shown no sign of life for {silent_s:.0f} s, so its lease has expired"
        return False, f"{silence}; the last status was: {state.status}"
    is_well = {"alive": True, "leading": state.serves, "ready": state.serves or state.stands_by}
    return is_well[wanted], state.status


def _has_ended(pid: int, start: str | None, space: int | None) -> bool:
    """Return whether the process ``pid`` has certainly ended.

    Its ``start`` time shows if the id was reused. Its ``space`` shows if the id belongs to another container.
    """
    if sys.platform == "darwin" and space is None:
        return not send(pid, 0)  # macOS has one space of process ids, and a container's file names another
    return space is not None and space == process_space() and process_start(pid) != start
