"""The record that a leader stores about itself, and its encoding. No I/O."""

import base64
import contextlib
import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from . import changes
from .changes import ChangeStep, FailoverChange

RESIGNED = "resigned"
"""The state of a leader that has resigned. Any other state is the leader's own text."""


class LeadershipRecord(NamedTuple):
    """Who leads, under which token, since when, and what it is doing."""

    leader: str
    token: int
    # When the leader began to lead, in seconds since 1970.
    since: float
    # When the leader last wrote this record, in seconds since 1970.
    at: float
    payload: bytes = b""
    state: str = ""
    changes: tuple[FailoverChange, ...] = ()
    """The election's recent changes of leader, oldest first. The list ends with the change that elected this leader."""

    def dump(self) -> bytes:
        fields = self._asdict() | {
            "since": round(self.since, 3),
            "at": round(self.at, 3),
            "payload": base64.b64encode(self.payload).decode(),
            "changes": changes.dump(self.changes),
        }
        return json.dumps(fields).encode()

    @classmethod
    def load(cls, value: bytes | None) -> LeadershipRecord | None:
        """Decode a record. Return None if it cannot be read."""
        with contextlib.suppress(ValueError, TypeError, LookupError, AttributeError):
            fields: dict[str, Any] = json.loads(value or b"")
            return cls(
                leader=str(fields.get("leader", "")),
                token=int(fields["token"]),
                since=float(fields["since"]),
                at=float(fields.get("at", fields["since"])),
                payload=base64.b64decode(fields.get("payload", "")),
                state=str(fields.get("state", "")),
                changes=tuple(changes.load(fields.get("changes", ()))),
            )
        return None

    def with_steps(self, steps: Sequence[ChangeStep]) -> LeadershipRecord:
        """Return a copy in which ``steps`` are added to the change that elected this leader."""
        *earlier, change = self.changes
        return self._replace(changes=(*earlier, change._replace(steps=(*change.steps, *steps))))

    @property
    def resigned(self) -> bool:
        return self.state == RESIGNED


def first_record(
    before: LeadershipRecord | None, owner: str, token: int, payload: bytes, admitted_at: float
) -> LeadershipRecord:
    """Return a new leader's record, which continues the history of the previous leader's, ``before``."""
    admitted = ChangeStep("admitted", admitted_at)
    steps: tuple[ChangeStep, ...] = (admitted,)
    if before is None:
        why = "no earlier leader is recorded"  # after a data loss, there may have been one
    elif before.resigned:
        why = f"{before.leader} resigned"
        steps = (ChangeStep("resigned", before.at), admitted)
    else:
        why = f"{before.leader} stopped without resigning"
    what = f"{owner} leads" if before is None else f"{owner} leads after {before.leader}"
    earlier = () if before is None else before.changes
    history = (*earlier, FailoverChange(what, why, owner, steps))
    return LeadershipRecord(owner, token, since=admitted_at, at=admitted_at, payload=payload, changes=history)
