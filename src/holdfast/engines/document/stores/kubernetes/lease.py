"""Converts between Leases and documents. An annotation has the document, and the spec shows its first holder.

Other programs may use a named Lease too, and write only its spec. Such a rival is shown to the engine as the first
claim of the queue, and each change of the spec as its renewal. So it expires by the rule of client-go: when the spec
has stayed unchanged for its duration.
"""

import hashlib
import json
import math
import re
from datetime import UTC, datetime
from typing import Any, NamedTuple

from ....._util.clock import wall
from .....contract import LAYOUT
from .....errors import Misuse, shown
from ...names import key_of
from ...store import Document
from .api import fields

PREFIX = "holdfast."
"""The start of the name of every Lease, except those that a URL names."""

DOCUMENT = "holdfast/document"
"""The annotation that has the document."""

KEY = "holdfast/key"
"""The label by which listings and watches select Leases."""

RIVAL = "rival"
"""The id of the claim that stands for a rival."""

MOVED = '{"layout":"of ?lease='
"""The start of the note that stands in an election's usual place. Every release refuses it as an unknown layout."""

MOST = 2**31 - 1
"""The highest number in a spec."""

_DECODER = json.JSONDecoder()


class LeaseVersion(NamedTuple):
    """The version of a Lease, with all that an update has to keep. An update replaces the whole object."""

    # A client keeps thousands of versions, and parsed JSON takes several times the memory of its text.
    metadata_json: str
    spec_json: str
    renewal: tuple[str, int] | None
    """The id of the holder's claim, and the number of its renewals."""

    @classmethod
    def of(cls, metadata: dict[str, Any], spec: dict[str, Any], renewal: tuple[str, int] | None) -> LeaseVersion:
        return cls(json.dumps(metadata, sort_keys=True), json.dumps(spec, sort_keys=True), renewal)

    @property
    def metadata(self) -> dict[str, Any]:
        return fields(json.loads(self.metadata_json))

    @property
    def spec(self) -> dict[str, Any]:
        return fields(json.loads(self.spec_json))


def absent(name: str) -> LeaseVersion:
    """Return the version of a Lease that is yet to be created."""
    return LeaseVersion.of({"name": name}, {}, None)


def lease_of(name: str, key: str, text: str, version: LeaseVersion | None) -> dict[str, Any]:
    """Return the Lease ``name`` that stores the document ``key``, to replace ``version``."""
    version = version or absent(name)
    # The metadata include the uid. Without it, an update would create a deleted Lease anew.
    metadata = version.metadata
    spec = version.spec
    labels = {**fields(metadata.get("labels")), KEY: label_of(key)}
    metadata = {**metadata, "labels": labels, "annotations": {**fields(metadata.get("annotations")), DOCUMENT: text}}
    holder = holder_in(text)
    if holder is None:
        spec = {field: value for field, value in spec.items() if field != "holderIdentity"}
    elif holder["id"] != RIVAL:
        spec = _held(name, spec, version.renewal, holder)
    return {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": spec}


def _held(name: str, spec: dict[str, Any], renewal: tuple[str, int] | None, holder: dict[str, Any]) -> dict[str, Any]:
    """Return ``spec`` with ``holder`` in it. It changes only with the holder, or with a renewal by the holder."""
    identity = identity_of(name, holder)
    now = wall()
    duration_s = math.ceil(holder["ttl"])
    is_same_claim = renewal is not None and renewal[0] == holder["id"]
    is_in_spec = spec.get("holderIdentity") == identity and "renewTime" in spec
    if not (is_same_claim and is_in_spec):
        transitions = (spec.get("leaseTransitions", -1) + 1) % MOST
        spec = {**spec, "holderIdentity": identity, "acquireTime": _date(now), "leaseTransitions": transitions}
    elif renewal == _renewal(holder):
        return spec
    elif not name.startswith(PREFIX):
        # client-go compares whole seconds, and would miss a renewal in the second of an earlier one.
        now = max(now, math.floor(time_of(spec["renewTime"])) + 1)
    return {**spec, "renewTime": _date(now), "leaseDurationSeconds": min(duration_s, MOST)}


def document_in(lease: dict[str, Any]) -> Document:
    """Return the document that a Lease stores. Its text is empty if there is none."""
    # The server keeps managedFields by itself.
    metadata = {field: value for field, value in lease["metadata"].items() if field != "managedFields"}
    metadata["annotations"] = annotations = dict(fields(metadata.get("annotations")))
    text = annotations.pop(DOCUMENT, "")
    holder = holder_in(text)
    return Document(text, LeaseVersion.of(metadata, fields(lease.get("spec")), _renewal(holder) if holder else None))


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
    queue: dict[str, Any] = {"layout": LAYOUT, "name": f"election:{name}", "writes": 0, "recent": (), "token": 0}
    try:
        queue |= json.loads(found.text or "{}")
    except ValueError, TypeError:
        return found  # the engine refuses it
    queue["token"] = max(queue["token"], last_token)
    found = found._replace(text=json.dumps(queue))
    spec: dict[str, Any] = found.version.spec
    holder = spec.get("holderIdentity") or ""
    first = holder_in(found.text)
    # A hash of the spec stands for the number of renewals, so that each change of the spec counts as one.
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
    waiting = [claim for claim in queue.get("claims", ()) if not claim.get("admitted")]
    # The engine takes a reported change only if it counts more writes.
    # So a rival that has resigned counts one more than a rival that holds the Lease.
    rival_writes = 1 if holder else 2
    queue |= {
        "capacity": 1,
        "announces": True,
        "claims": [rival, *waiting],
        "writes": queue["writes"] + rival_writes,
    }
    return found._replace(text=json.dumps(queue))


def label_of(key: str) -> str:
    """Return the value of the label `KEY`, which may have 63 characters."""
    return key.rpartition(".")[2][-63:]


def holder_in(text: str) -> dict[str, Any] | None:
    """Return the first admitted claim, if ``text`` is a queue and has one."""
    try:
        # Each change is reported to every waiter, so the other claims are not parsed.
        first: dict[str, Any] = _DECODER.raw_decode(text.partition('"claims":')[2].lstrip(" ["))[0]
        return first if first.get("admitted") else None
    except ValueError, AttributeError:
        return None


def identity_of(name: str, holder: dict[str, Any]) -> str:
    """Return the holderIdentity of a claim. In a named Lease it is unique, or a rival could take it for its own."""
    return (holder["owner"] or holder["id"]) if name.startswith(PREFIX) else f"{holder['owner']}_{holder['id']}"


def time_of(date: str | None) -> float:
    """Return a date of Kubernetes in seconds since 1970, or 0."""
    return datetime.fromisoformat(date).timestamp() if date else 0.0


def _date(at: float) -> str:
    return datetime.fromtimestamp(at, UTC).strftime("%Y-%m-%dT%H:%M:%S.%fZ")


def _renewal(holder: dict[str, Any]) -> tuple[str, int]:
    return holder["id"], holder.get("renewals", 0)
