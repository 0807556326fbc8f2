"""Draws whether a program names an option or leaves it to its default. Most programs do the latter.

The defaults are written here as the manual states them, so a run fails if the product has others.
"""

from collections.abc import Mapping
from random import Random
from typing import Any

from holdfast.core.election import OnUnsure

from ..host import Host

LOCK: Mapping[str, object] = {
    "timeout_s": None,
    "on_unsure": "pass",
    "cancel_on_lost": True,
    "renew": True,
    "batch_s": None,
}
CAMPAIGN: Mapping[str, object] = {"cancel_on_lost": True}


def leaves_out(host: Host, option: str) -> bool:
    """Return whether this host's program leaves out ``option``, as half of them do.

    The host's own draws, on which saved plans depend, stay as they are.
    """
    return host.plan.uses_defaults and Random(f"{host.plan.seed} {host.name} {option}").random() < 0.5


def as_written(host: Host, options: Mapping[str, Any], defaults: Mapping[str, object]) -> dict[str, Any]:
    """Return ``options`` without those that have their default value, and that the host leaves out."""
    at_default = {name for name, value in options.items() if name in defaults and value == defaults[name]}
    return {name: value for name, value in options.items() if name not in at_default or not leaves_out(host, name)}


def on_unsure_or_default(host: Host, on_unsure: OnUnsure) -> OnUnsure | None:
    """Return an election's ``on_unsure``. Its default, None, behaves like neither of the named values."""
    return None if leaves_out(host, "on_unsure") else on_unsure


def stops_when_unsure(host: Host, on_unsure: OnUnsure | None) -> bool:
    """Return whether a leader must stop at its first failed renewal."""
    if on_unsure is None:
        return host.backend.capabilities.tied
    return on_unsure == "stop"
