"""Holds an election on a Lease that other programs use too, by the rules of client-go.

Those rivals write only the spec. A rival that holds the Lease is shown to the engine as the first claim of the queue,
and each change of the spec as a renewal of that claim. So it expires as client-go has it: unchanged for its duration.
"""

from __future__ import annotations

import hashlib
import json
import re
from typing import Any

from .....contract import LAYOUT
from .....errors import Misuse, shown
from ...names import key_of
from ...store import Document
from .lease import PREFIX, RIVAL, holder_in, identity_of, time_of

MOVED = '{"layout":"of ?lease='
"""The start of the note that stands in an election's usual place. Every release refuses it as an unknown layout."""


def tail_of(name: str) -> str:
    """Return the end of the key of the election on the Lease ``name``. No namespace changes it."""
    if not re.fullmatch(r"(?=.{1,253}$)[a-z0-9]+((-+|\.)[a-z0-9]+)*", name) or name.startswith(PREFIX):
        raise Misuse(
            f"{shown(name)} cannot name a Lease: use lower-case letters, digits, - and ., and not {PREFIX} at the start"
        )
    return key_of("queue", "", f"election:{name}").split(".", 2)[2]


def with_rival(name: str, found: Document, last_token: int) -> Document:
    """Return the document of the Lease ``name`` with what rivals have done since it was written.

    ``last_token`` is that of the election's usual place.
    """
    empty = {"layout": LAYOUT, "name": f"election:{name}", "writes": 0, "recent": [], "token": last_token}
    found = found._replace(text=found.text or json.dumps(empty))
    spec: dict[str, Any] = found.version.spec
    holder, first = spec.get("holderIdentity") or "", holder_in(found.text)
    renewals = int(hashlib.sha256(json.dumps(spec, sort_keys=True).encode()).hexdigest()[:13], 16)
    if first and first["id"] == RIVAL:
        if first["renewals"] == renewals:
            return found
    elif not holder or (first and holder == identity_of(name, first)):
        # Our holder stays even if the spec is empty: a rival that resigns late may clear its successor's name.
        return found
    # A rival that has resigned expires at once, which admits the next claim.
    ttl_s = spec.get("leaseDurationSeconds", 0) if holder else 0
    rival = {"id": RIVAL, "token": 1, "owner": holder, "inbox": "", "weight": 1, "capacity": 1, "admitted": True}
    rival |= {"ttl": ttl_s, "since": time_of(spec.get("acquireTime")), "ends": 0, "renewals": renewals}
    queue = json.loads(found.text)
    waiting = [claim for claim in queue.get("claims", ()) if not claim.get("admitted")]
    # The engine takes a reported change only if it counts more writes.
    queue |= {
        "capacity": 1,
        "announces": True,
        "claims": [rival, *waiting],
        "writes": queue["writes"] + 2 - bool(holder),
    }
    return found._replace(text=json.dumps(queue))
