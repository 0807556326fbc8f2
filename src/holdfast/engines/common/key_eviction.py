"""Refusing a Redis server that may evict keys, since a held lock and the record of `once` are keys too. No I/O.

A client judges its servers once, before the first claim that must not vanish. After they have passed, it never asks
again. So neither a changed setting nor a failover stops a running program, or costs it a lease. After a refusal, the
next claim asks again, so a corrected server needs no restart of its clients.
"""

import os
import re
from collections.abc import Mapping

from ...contract import Engine, EvictingServer, as_evicting_keys
from ...errors import Misuse, shown
from ...model import RATE_LIMITS, Turnstile

_MAY_VANISH = re.compile(rf"group:|{RATE_LIMITS}|store:|lock:store:.*:fill:[0-9a-f]{{16}}\Z", re.DOTALL)
"""Matches the addresses of groups and rings, rate limits, a cache's server list, and the lock of ``get_or_set``."""


def guard_against_eviction(engine: Engine, allow_eviction: object) -> None:
    """Have the engine refuse an evicting server, unless the option or else its variable allows one. Raises `Misuse`."""
    if allow_eviction is None:
        value = os.environ.get("HOLDFAST_ALLOW_EVICTION", "").strip()
        if value not in ("", "0", "1"):
            raise Misuse(f"HOLDFAST_ALLOW_EVICTION must be 0 or 1, not {shown(value)}")
        allow_eviction = value == "1"
    if not isinstance(allow_eviction, bool):
        raise Misuse(f"allow_eviction must be True, False or None, not {shown(allow_eviction)}")
    if not allow_eviction and (evicting := as_evicting_keys(engine)) is not None:
        evicting.refuse_eviction()


def eviction_policy(info: bytes) -> str:
    """Return the policy by which a server evicts keys, or "" if INFO names none, or says that there is no limit."""
    # Redis Enterprise names its policy, but not its limit.
    is_unlimited = re.search(rb"^maxmemory:0\b", info, re.MULTILINE)
    policy = re.search(rb"^maxmemory_policy:([\w-]+)", info, re.MULTILINE)
    return policy[1].decode() if policy and policy[1] != b"noeviction" and not is_unlimited else ""


class EvictionGuard:
    """Whether an engine still has to judge its servers. It does not before `guard_against_eviction`."""

    def __init__(self) -> None:
        self.is_due = False

    def applies_to(self, turnstile: Turnstile) -> bool:
        return self.is_due and not _MAY_VANISH.match(turnstile.address)

    def judge(self, answers: Mapping[str, bytes]) -> None:
        """Raise `EvictingServer`, or else let all later claims pass.

        ``answers`` has the replies to INFO, by the servers' addresses.
        """
        for where, info in answers.items():
            policy = eviction_policy(info)
            # Another thread may have found the servers fit meanwhile, and already hold a lock.
            if policy and self.is_due:
                raise EvictingServer(
                    f"Redis at {where} evicts keys when its memory is full (maxmemory-policy {policy}), so a held lock "
                    "can get a second holder, and finished work can run again: set maxmemory-policy noeviction on the "
                    "server, or accept that risk with connect(allow_eviction=True) or HOLDFAST_ALLOW_EVICTION=1"
                )
        self.is_due = False
