"""Converts between Kubernetes Lease objects and the JSON documents in which holdfast stores its locks and values."""

from __future__ import annotations

import json
from typing import Any

from ...store import Document

PREFIX = "holdfast."
"""The prefix of the names of all Kubernetes Lease objects that holdfast creates."""

DOCUMENT = "holdfast/document"
"""The name of the Kubernetes annotation in which a Lease object stores the JSON of a lock or value."""

KEY = "holdfast/key"
"""The name of the Kubernetes label that identifies which lock or value a Lease object stores. Watch requests
select objects by this label.
"""


def lease_of(key: str, text: str, version: Any) -> dict[str, Any]:
    """Build a Kubernetes Lease object that serves as a key-value record. ``key`` goes into the object's name, and
    ``text`` into an annotation.
    """
    metadata = {"name": PREFIX + key, "labels": {KEY: label_of(key)}, "annotations": {DOCUMENT: text}}
    if version is not None:
        # Include the object's uid. Without it, Kubernetes would recreate an object that has been deleted,
        # instead of refusing the update.
        metadata |= {"uid": version[0], "resourceVersion": version[1]}
    return {"apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": metadata, "spec": _spec(text)}


def document_in(lease: dict[str, Any]) -> Document:
    """Extract the JSON text that holdfast stored in a Kubernetes Lease object, together with the object's version."""
    metadata = lease["metadata"]
    annotations: dict[str, str] = metadata.get("annotations") or {}
    text = annotations.get(DOCUMENT, "")
    return Document(text, (metadata["uid"], metadata["resourceVersion"]))


def label_of(key: str) -> str:
    """Return the label by which to find the Kubernetes Lease object that stores the record ``key``.

    The label is the part of ``key`` after the last dot, cut to its last 63 characters.
    """
    return key.rpartition(".")[2][-63:]


def _spec(text: str) -> dict[str, str]:
    """Build the ``spec`` field of a Kubernetes Lease object from ``text``, the JSON document that the object stores.
    For a lock, that document lists the holders and waiters.

    Return ``{"holderIdentity": name}`` with the name of the first holder, or ``{}`` if there is no holder.
    """
    try:
        holders = [claim["owner"] for claim in json.loads(text).get("claims", ()) if claim.get("admitted")]
    except (ValueError, AttributeError):
        return {}
    return {"holderIdentity": holders[0]} if holders and holders[0] else {}
