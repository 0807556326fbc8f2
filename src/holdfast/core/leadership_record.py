"""The record that a leader stores about itself, and its encoding. No I/O."""

from __future__ import annotations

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
                str(fields.get("leader", "")),
                int(fields["token"]),
                float(fields["since"]),
                float(fields.get("at", fields["since"])),
                base64.b64decode(fields.get("payload", "")),
                str(fields.get("state", "")),
                tuple(changes.load(fields.get("changes", ()))),
            )
        return None

    def with_steps(self, steps: Sequence[ChangeStep]) -> LeadershipRecord:
        *earlier, change = self.changes
        return self._replace(changes=(*earlier, change._replace(steps=(*change.steps, *steps))))

    @property
    def resigned(self) -> bool:
        return self.state == RESIGNED


def first_record(
    before: LeadershipRecord | None, owner: str, token: int, payload: bytes, admitted_at: float
) -> LeadershipRecord:
    """Return a new leader's record, which continues the history of the previous leader's, ``before``."""
    what, why, steps = f"{owner} leads", "nobody led before", [ChangeStep("admitted", admitted_at)]
    earlier = () if before is None else before.changes
    if before is not None:
        what, why = f"{what} after {before.leader}", f"{before.leader} stopped without resigning"
        if before.resigned:
            why = f"{before.leader} resigned"
            steps.insert(0, ChangeStep("resigned", before.at))
    change = FailoverChange(what, why, owner, tuple(steps))
    return LeadershipRecord(owner, token, admitted_at, admitted_at, payload, "", (*earlier, change))
