"""Hand-over requests. Each is a claim in a queue beside the election's, so it ends with its sender's lease."""

import contextlib
import json
from typing import Any, NamedTuple

from ..contract import Capabilities
from ..errors import Unsupported
from ..model import NEVER_S, UNBOUNDED, Turnstile
from .session import Session


class StoredRequest(NamedTuple):
    """A request to leave for the claim with the id ``leader``. ``to`` names the successor, or is None for any."""

    owner: str
    leader: str
    to: str | None
    stay_out_s: float

    def dump(self) -> bytes:
        """Return the claim's payload. The claim itself has the ``owner``."""
        return json.dumps({"leader": self.leader, "to": self.to, "stay_out_s": self.stay_out_s}).encode()


def requests_turnstile(engine: Capabilities, elected: Turnstile) -> Turnstile:
    """Return the queue of requests for the election ``elected``, or raise `Unsupported`."""
    if not engine.groups:
        raise Unsupported(
            f"cannot ask a leader to hand over its leadership: the {engine.engine} engine does not support "
            "such requests; use an engine that supports Client.group()"
        )
    return Turnstile("handover", elected.name, UNBOUNDED, announces=True)


async def read_requests(session: Session, elected: Turnstile, give_up_at: float = NEVER_S) -> list[StoredRequest]:
    """Return the requests for the election ``elected``, oldest first, except those that cannot be parsed."""
    look = session.engine.look(requests_turnstile(session.engine.capabilities, elected))
    found: list[StoredRequest] = []
    for claim in (await session.call(look, give_up_at)).claims:
        with contextlib.suppress(ValueError, TypeError, LookupError):
            fields: dict[str, Any] = json.loads(claim.payload)
            found.append(StoredRequest(claim.owner, fields["leader"], fields.get("to"), float(fields["stay_out_s"])))
    return found


async def should_step_aside(session: Session, elected: Turnstile, give_up_at: float) -> bool:
    """Return whether this process should give up its turn, because a request names another waiting candidate."""
    if not session.engine.capabilities.groups:
        return False
    names = [request.to for request in await read_requests(session, elected, give_up_at) if request.to]
    if not names:
        return False
    waiting = (await session.call(session.engine.look(elected), give_up_at)).waiting
    # Several requests may name different successors. Only the earliest counts, or two could give way to each other for
    # ever.
    for name in names:
        if is_named(name, session.owner):
            return False
        if any(is_named(name, claim.owner) for claim in waiting):
            return True
    return False


def is_named(name: str, owner: str) -> bool:
    """Return whether ``name``, such as "web1:4711" or "web1", refers to the candidate ``owner``."""
    return name in (owner, owner.rpartition(":")[0])
