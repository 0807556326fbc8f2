"""The status record that the leader of an election stores on the server, and its encoding. This module does no I/O."""

from __future__ import annotations

import base64
import contextlib
import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from . import changes
from .changes import ChangeStep, FailoverChange

RESIGNED = "resigned"
"""The value of `LeadershipRecord.state` that says that an election's leader has resigned. Any other value is a
free-form status message from the leader.
"""


class LeadershipRecord(NamedTuple):
    """The status that an election's leader stores on the server: who it is, its fencing token, since when it has
    led, and what it is doing.
    """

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
        """Encode the information about the leader of an election as bytes."""
        fields = self._asdict() | {
            "since": round(self.since, 3),
            "at": round(self.at, 3),
            "payload": base64.b64encode(self.payload).decode(),
            "changes": changes.dump(self.changes),
        }
        return json.dumps(fields).encode()

    @classmethod
    def load(cls, value: bytes | None) -> LeadershipRecord | None:
        """Decode the information about the leader of an election. Return None if it cannot be read."""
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
        """Whether the election's leader has resigned, according to this status record."""
        return self.state == RESIGNED


def first_record(
    before: LeadershipRecord | None, owner: str, token: int, payload: bytes, admitted_at: float
) -> LeadershipRecord:
    """Build the record that a newly elected leader stores about itself.

    ``before`` is the previous leader's record, or None. The new record copies its history of leader
    changes, and adds this one.
    """
    what, why, steps = f"{owner} leads", "nobody led before", [ChangeStep("admitted", admitted_at)]
    earlier: tuple[FailoverChange, ...] = ()
    if before is not None:
        what, why, earlier = (
            f"{what} after {before.leader}",
            f"{before.leader} stopped without resigning",
            before.changes,
        )
        if before.resigned:
            why = f"{before.leader} resigned"
            steps.insert(0, ChangeStep("resigned", before.at))
    change = FailoverChange(what, why, owner, tuple(steps))
    return LeadershipRecord(owner, token, admitted_at, admitted_at, payload, "", (*earlier, change))
