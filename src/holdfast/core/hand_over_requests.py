"""Defines how a request for an election's leader to resign is stored, and how leaders and candidates read it.

Each election has a separate queue on the server for these requests. A request is an entry in that queue, held by a
lease of the requesting process. So the request disappears when that lease ends.
"""

from __future__ import annotations

import contextlib
import json
from typing import Any, NamedTuple

from ..contract import Capabilities
from ..errors import Unsupported
from ..model import NEVER_S, UNBOUNDED, Turnstile
from .session import Session


class StoredRequest(NamedTuple):
    """The stored form of a request that asks an election's leader to resign.

    ``owner`` is the process that sent the request. ``leader`` is the id of the leader that should resign. ``to`` names
    the candidate that should lead next, or is None if any candidate may.
    """

    owner: str
    leader: str
    to: str | None
    stay_out_s: float

    def dump(self) -> bytes:
        """Encode this resignation request as JSON, so that the election's leader can read it from the server.

        The field ``owner`` is left out, because the server already records who sent each request.
        """
        return json.dumps({"leader": self.leader, "to": self.to, "stay_out_s": self.stay_out_s}).encode()


def requests_turnstile(engine: Capabilities, elected: Turnstile) -> Turnstile:
    """Return the identifier of the queue that holds "please resign" requests for an election's leader.

    ``elected`` identifies the election. Raises `Unsupported` if the lock engine does not support such requests.
    """
    if not engine.groups:
        raise Unsupported(
            f"cannot ask a leader to hand over its leadership: the {engine.engine} engine does not support "
            "such requests; use an engine that supports Client.group()"
        )
    return Turnstile("handover", elected.name, UNBOUNDED, announces=True)


async def read_requests(session: Session, elected: Turnstile, give_up_at: float = NEVER_S) -> list[StoredRequest]:
    """Return the pending requests that ask the leader of the election ``elected`` to resign, oldest first. Requests
    that cannot be parsed are left out.
    """
    look = session.engine.look(requests_turnstile(session.engine.capabilities, elected))
    found: list[StoredRequest] = []
    for claim in (await session.call(look, give_up_at)).claims:
        with contextlib.suppress(ValueError, TypeError, LookupError):
            fields: dict[str, Any] = json.loads(claim.payload)
            found.append(StoredRequest(claim.owner, fields["leader"], fields.get("to"), float(fields["stay_out_s"])))
    return found


async def should_step_aside(session: Session, elected: Turnstile, give_up_at: float) -> bool:
    """Return whether this process should give up its turn to be leader, because ``hand_over(to=...)`` named
    another waiting candidate.

    ``elected`` identifies the election.
    """
    if not session.engine.capabilities.groups:
        return False
    names = [request.to for request in await read_requests(session, elected, give_up_at) if request.to]
    if not names:
        return False
    waiting = (await session.call(session.engine.look(elected), give_up_at)).waiting
    # Several `hand_over(to=...)` calls may each name a different next leader. Obey the earliest call. If we obeyed them
    # all, two named candidates could give way to each other forever.
    for name in names:
        if is_named(name, session.owner):
            return False
        if any(is_named(name, claim.owner) for claim in waiting):
            return True
    return False


def is_named(name: str, owner: str) -> bool:
    """Return whether ``name`` refers to the election candidate ``owner``.

    For example, both "web1:4711" and the host name "web1" refer to the candidate "web1:4711".
    """
    return name in (owner, owner.rpartition(":")[0])
