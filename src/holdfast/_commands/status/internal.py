"""The locks that holdfast takes for itself, which an overview leaves out."""

import re

from ...model import Turnstile

PROBE_PREFIX = "holdfast-console/"
"""How the name of the lock begins that a console takes to measure the latency."""

INTERNAL_KINDS = ("assign", "handover", "latch", "rounds", "savestats", "store")
"""The queue of requests to hand over or leave, and the locks that guard holdfast's own records."""

INTERNAL_LOCK = re.compile(rf"{PROBE_PREFIX}.*|each:(job|in):.*|attached:[0-9a-f]{{12}}\S*\.[0-9a-f]+")
"""The names of a console's probe, of the locks on a job's records, and of the ticket for attaching a lease."""


def is_internal(turnstile: Turnstile) -> bool:
    """Return whether holdfast takes this lock for its own purposes."""
    if turnstile.kind == "lock":
        return INTERNAL_LOCK.fullmatch(turnstile.name) is not None
    return turnstile.kind in INTERNAL_KINDS
