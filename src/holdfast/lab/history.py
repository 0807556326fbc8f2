"""Writes and reads the history of a test: what each process did and saw, as one JSON object per line.

Every event has the fields ``at`` (its time in seconds) and ``what`` (its kind). `KINDS` lists the other required fields
of each kind, and more are allowed. All times come from one clock: the machine's, or the simulator's virtual one.

The following events describe one acquisition of a lock. Semaphores, leaderships and partitions use the same events. The
field ``key`` is the lock's name, and ``id`` is unique to the acquisition.

* ``ask``: a process requests the lock. ``weight`` is the number of permits, 1 by default.
* ``queued``: the engine has confirmed that the claim waits, with the token ``token``.
* ``gave_up``: the process stopped waiting.
* ``own``: the process has the lock. This is written after the acquire call has returned. ``token`` is the fencing
  token, if any, and ``until`` is when the lease ends. ``claim`` is the claim's id, which an eviction records too.
* ``kept``: the lease was renewed, and ``until`` is its new end.
* ``lost``: the process no longer has the lock, for any reason, including a normal release. ``why`` is "released"
  (written before the release is called), "told" (written when the holder learns of the loss) or "deadline" (the event's
  time is the end of the lease).
* ``left``: the engine has confirmed the release.

A process really holds the lock from its ``own`` event to its ``lost`` event, and perhaps a little longer. If these
periods overlap for two processes, both certainly held the lock at once.

An operation on a cell or a key is a ``call`` event, followed by one of these:

* ``done``: it succeeded.
* ``refused``: it had no effect, because another lock holder has the right to write.
* ``failed``: it had no effect, because of another error.
* ``unknown``: it may have taken effect. This includes a write that raised `StaleToken` with ``maybe_written``. A call
  also counts as unknown if its process died before recording an outcome.

These events let `checkers.agreement` compare what processes believe with what the engine has:

* ``seen``: the queue of ``key``, as an observer read it. ``claims`` lists it in order: objects with ``id`` and
  ``admitted``, and optionally ``who``, ``token`` and ``weight``. The optional ``since`` is when the read was sent.
* ``believes``: all claims that the process ``who`` takes for alive. ``claims`` lists objects with ``key``, ``id`` and
  ``admitted``, and optionally ``token``.
* ``joined``, ``parted``: the process has joined the group ``key``, or is about to leave it.
* ``ended``: an acquire call that began at ``since`` returned a lease that had ended. ``until`` is the lease's deadline,
  and ``claim`` is as for ``own``.
* ``told``: the program has learned ``by`` a callback, such as "on_revoked", that its lease on ``key`` ended at
  ``since``. A program that stops without having been told writes it too.
* ``stalled``: the process may not have run from ``at`` to ``until``.

The remaining events describe the test itself:

* ``start``: the test's settings. ``capacity`` is the number of permits, 1 by default. It can be one number for all
  locks, or a mapping from lock names to numbers.
* ``killed``, ``paused``, ``resumed``: the test did this to the process ``who``. For a kill, ``at`` is just before the
  signal was sent, and ``until`` is when the process was seen to be dead.
* ``fault``, ``healed``: an injected fault began or ended. ``kind`` names the fault, and ``of`` its target.
* ``calm``: all faults are healed, and from now on every operation must succeed.
* ``final``: the stored state, read after ``calm``.
* ``note``: a remark for human readers.
"""

import json
import math
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, cast

from .._util.clock import now
from ..errors import HoldfastError

Event = dict[str, Any]

VERSION = 1

NAME = (str, int)
NUMBER = (int, float)
ANY = (object,)

KINDS: dict[str, dict[str, tuple[type, ...]]] = {
    "start": {"version": (int,), "workload": (str,)},
    "ask": {"who": (str,), "key": NAME, "id": NAME},
    "queued": {"key": NAME, "id": NAME},
    "own": {"who": (str,), "key": NAME, "id": NAME},
    "kept": {"key": NAME, "id": NAME, "until": NUMBER},
    "lost": {"key": NAME, "id": NAME, "why": (str,)},
    "left": {"key": NAME, "id": NAME},
    "gave_up": {"key": NAME, "id": NAME},
    "call": {"who": (str,), "id": NAME, "op": (str,), "key": NAME},
    "done": {"id": NAME},
    "refused": {"id": NAME},
    "failed": {"id": NAME},
    "unknown": {"id": NAME},
    "seen": {"key": NAME, "claims": (list,)},
    "believes": {"who": (str,), "claims": (list,)},
    "joined": {"who": (str,), "key": NAME},
    "parted": {"who": (str,), "key": NAME},
    "ended": {"who": (str,), "key": NAME, "since": NUMBER, "until": NUMBER},
    "told": {"who": (str,), "key": NAME, "since": NUMBER, "by": (str,)},
    "stalled": {"who": (str,), "until": NUMBER},
    "killed": {"who": (str,)},
    "paused": {"who": (str,)},
    "resumed": {"who": (str,)},
    "fault": {"kind": (str,)},
    "healed": {"kind": (str,)},
    "calm": {},
    "final": {"key": NAME, "value": ANY},
    "note": {"text": (str,)},
    "end": {},
}
"""The required fields of each kind of event, with their types."""

OPTIONAL: dict[str, tuple[type, ...]] = {
    "who": (str,),
    "weight": (int,),
    "token": (int,),
    "version": (int,),
    "why": (str,),
    "until": NUMBER,
    "since": NUMBER,
    "agree_s": NUMBER,
    "wake_s": NUMBER,
    "tell_s": NUMBER,
}
"""The types of the optional fields. A field that is ``None`` counts as absent."""

FINALS: dict[Any, tuple[type, ...]] = {"claims": (list,), "set": (list,), "counter": (int,)}
"""The types of the value of a ``final`` event, by its field ``of``."""

CLAIMS: dict[str, dict[str, tuple[type, ...]]] = {
    "seen": {"id": NAME, "admitted": (bool,)},
    "believes": {"key": NAME, "id": NAME, "admitted": (bool,)},
}
"""The required fields of each object in ``claims``, for the kinds of event that list claims."""

OUTCOMES = ("done", "refused", "failed", "unknown")

ENDS = {"own": "ask", "gave_up": "ask"} | dict.fromkeys(OUTCOMES, "call")
"""Maps each kind of end event to the kind of its start. The two share an id, and a start has at most one end."""


class CorruptHistory(HoldfastError, ValueError):
    """Raised when a file of recorded events cannot be read.

    ``path`` and ``line`` say where the error is; the first line is 1.
    """

    def __init__(self, path: str | os.PathLike[str], line: int, trouble: str) -> None:
        super().__init__(f"{os.fspath(path)}, line {line}: {trouble}")
        self.path = Path(path)
        self.line = line
        self.trouble = trouble


class Writer:
    """A thread-safe writer of the events of the process ``who`` to a file in ``folder``.

    Written events survive a kill. A restarted process gets a new file: ``w3-2.jsonl`` after ``w3.jsonl``.
    """

    def __init__(self, folder: str | os.PathLike[str], who: str) -> None:
        self.who = who
        self.path, self._file = _create(Path(folder), who)

    def __call__(self, what: str, *, at: float | None = None, **fields: Any) -> Event:
        """Append an event of the kind ``what``, and return it. ``at`` defaults to now."""
        event: Event = {"at": now() if at is None else at, "what": what, "who": self.who, **fields}
        line = to_line(event)
        if os.write(self._file, line) != len(line):
            raise OSError(f"{self.path}: only a part of the line could be written: check whether the disk is full")
        return event

    def close(self) -> None:
        os.close(self._file)


def _create(folder: Path, who: str) -> tuple[Path, int]:
    for number in range(1, 100_000):
        path = folder / (f"{who}.jsonl" if number == 1 else f"{who}-{number}.jsonl")
        try:
            return path, os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_APPEND, 0o600)
        except FileExistsError:
            continue
    raise FileExistsError(
        f"{folder} already has too many files (99,999) named after the process {who}: record the test in a new folder"
    )


def to_line(event: Mapping[str, Any]) -> bytes:
    return json.dumps(event, separators=(",", ":"), allow_nan=False).encode() + b"\n"


@dataclass(slots=True)
class History:
    """The recorded events of a test, sorted by time."""

    events: list[Event]
    torn: list[str] = field(default_factory=list[str])
    """A note for each file whose last line is incomplete because its writer was killed."""

    @property
    def start(self) -> Event:
        """The "start" event, or an empty dict if there is none."""
        for event in self.events:
            if event["what"] == "start":
                return event
        return {}


def read(*paths: str | os.PathLike[str]) -> History:
    """Read recorded events from files or folders, and sort them by time.

    In a folder, all files ``*.jsonl`` are read. Raises `CorruptHistory` if a line is invalid, and `OSError` if a file
    does not exist.
    """
    history = History([])
    for path in _files(paths):
        with path.open("rb") as file:
            for number, line in enumerate(file, 1):
                try:
                    event = from_line(line)
                except ValueError as trouble:
                    if line.endswith(b"\n"):
                        raise CorruptHistory(path, number, str(trouble)) from None
                    history.torn.append(f"{path}, line {number}: {line[:80]!r} is unfinished")
                else:
                    history.events.append(event)
    history.events = by_time(history.events)
    return history


def _files(paths: Iterable[str | os.PathLike[str]]) -> Iterator[Path]:
    for path in map(Path, paths):
        if path.is_dir():
            yield from sorted(path.glob("*.jsonl"))
        else:
            yield path


def by_time(events: Iterable[Event]) -> list[Event]:
    """Sort events by time. In a tie, ``lost`` comes first, or the lock would seem to have two holders."""
    return sorted(events, key=lambda event: (event["at"], event["what"] != "lost"))


def of_keys(events: Iterable[Event], owns: Callable[[str], bool]) -> Iterator[Event]:
    """Yield the events about keys for which ``owns(key)`` is true, and those that concern no key."""
    calls: set[Any] = set()
    for event in events:
        if "key" in event:
            if owns(str(event["key"])):
                if event["what"] == "call":
                    calls.add(event["id"])
                yield event
        elif "id" not in event or event["id"] in calls:
            yield event


def write(path: str | os.PathLike[str], events: Iterable[Event]) -> None:
    """Write recorded events to a file. The file is created or replaced only when all of them have been written."""
    target = Path(path)
    unfinished = target.with_name(f".{target.name}.{os.getpid()}")
    try:
        with unfinished.open("wb") as file:
            file.writelines(map(to_line, events))
        unfinished.replace(target)
    finally:
        unfinished.unlink(missing_ok=True)


def in_words(event: Event, origin: float) -> str:
    """Format an event as one line, with its time in seconds after ``origin``."""
    details = " ".join(f"{name}={value!r}" for name, value in event.items() if name not in ("at", "what", "who"))
    return f"{event['at'] - origin:+.6f} s  {event.get('who', '')} {event['what']} {details}"


def from_line(line: bytes) -> Event:
    """Convert a line of JSON to a recorded event. Raises ``ValueError`` with the reason if the line is invalid."""
    try:
        event = json.loads(line)
    except UnicodeDecodeError:
        raise ValueError("not UTF-8") from None
    except json.JSONDecodeError as trouble:
        raise ValueError(f"not JSON ({trouble.msg} at column {trouble.colno})") from None
    except RecursionError:
        raise ValueError("the line's JSON is nested too deeply") from None
    if not isinstance(event, dict):
        raise ValueError("an event must be a JSON object")
    check(event)  # pyright: ignore[reportUnknownArgumentType]
    return event  # pyright: ignore[reportUnknownVariableType]


def check(event: Event) -> None:
    """Raise ``ValueError`` if a field of a recorded event is missing or has a wrong type."""
    at = event.get("at")
    what = event.get("what")
    if at is None or type(at) not in NUMBER or not math.isfinite(at):
        raise ValueError(f"'at' must be a number of seconds, not {at!r}")
    kind = KINDS.get(what) if isinstance(what, str) else None
    if kind is None:
        raise ValueError(f"the field 'what' of a recorded event must be one of {', '.join(KINDS)}, not {what!r}")
    _check_fields(event, kind, f"an event of kind {what!r}")
    if what == "start":
        _check_start(event)
    elif what in CLAIMS:
        for claim in event["claims"]:
            if type(claim) is not dict:
                raise ValueError(f"each claim in an event of kind {what!r} must be a JSON object, not {claim!r}")
            _check_fields(cast(Event, claim), CLAIMS[what], f"a claim in an event of kind {what!r}")
    elif what == "final":
        types = FINALS.get(event.get("of"), ANY)
        if types is not ANY and type(event["value"]) not in types:
            raise ValueError(
                f"the test's history has an invalid 'final' event with of={event['of']}: its 'value' must be "
                f"{_names(types)}, not {event['value']!r}"
            )


def _check_fields(fields: Event, required: Mapping[str, tuple[type, ...]], of: str) -> None:
    for name, types in required.items():
        if name not in fields:
            raise ValueError(f"{of} must have the field {name!r}")
        if types is not ANY and type(fields[name]) not in types:
            raise ValueError(f"the field {name!r} of {of} must be {_names(types)}, not {fields[name]!r}")
    for name, types in OPTIONAL.items():
        value = fields.get(name)
        if value is not None and type(value) not in types:
            raise ValueError(f"{name!r} must be {_names(types)}, not {value!r}")


def _check_start(start: Event) -> None:
    if start["version"] != VERSION:
        raise ValueError(
            f"the test's history file has version {start['version']}, but this release reads only version "
            f"{VERSION}: read it with the release of holdfast that recorded it"
        )
    capacity: Any = start.get("capacity", 1)
    each: list[Any] = list(capacity.values()) if isinstance(capacity, dict) else [capacity]  # pyright: ignore[reportUnknownArgumentType, reportUnknownMemberType]
    if not all(type(of) is int and of > 0 for of in each):
        raise ValueError(
            "'capacity' must be a whole number above 0, or a JSON object that maps each lock's key to such a "
            f"number, not {capacity!r}"
        )
    bounds: Any = start.get("agree_s_of", {})
    if type(bounds) is not dict or not all(type(bound_s) in NUMBER for bound_s in cast(Event, bounds).values()):
        raise ValueError(f"'agree_s_of' must be a JSON object that maps keys to numbers of seconds, not {bounds!r}")


def _names(types: tuple[type, ...]) -> str:
    names = {str: "text", int: "a whole number", float: "a number", list: "a list", bool: "true or false"}
    return " or ".join(names[kind] for kind in types)
