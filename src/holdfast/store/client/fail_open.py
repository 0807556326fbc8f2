"""Lets `get_or_fill` of a cache go on without the nodes of a key while they are down.

A call whose request fails marks the key's silent nodes as down. Later calls skip the store if it needs those nodes,
until one of them answers again. The maintenance probes them in the background, and a caller tries them now and then.

A value that is computed without the store is never written, even if the nodes are back by then. Its fill has read no
stamp, so the write could not tell whether the key was deleted meanwhile.
"""

import contextlib
import math

from ..._util.clock import monotonic
from ..._util.messages import get_logger
from ...errors import HoldfastError, OutcomeUnknown, Unavailable
from ..data.validation import Key, key_of
from ..maintenance.probing import probe_all
from .state import StoreClientState

log = get_logger("holdfast.store")

LOG_EVERY_S = 10.0
"""The least time between two warnings."""


class FailOpen:
    """One call's use of the nodes of ``key``. As a context manager, it logs and suppresses the errors of an outage.

    In a strict store, or without ``is_allowed``, it suppresses nothing and never skips the nodes.
    """

    _has_failed = False

    def __init__(self, store: StoreClientState, key: Key, is_allowed: bool) -> None:
        self._store = store
        self._key = key
        self._is_allowed = is_allowed

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> bool:
        store = self._store
        if error is None or not (self._is_allowed and store.map.is_cache):
            return False
        if not isinstance(error, Unavailable | OutcomeUnknown):
            return False
        self._has_failed = True
        outages = store.outages
        now = monotonic()
        for name in self._nodes():
            if not store.health.is_well(name):
                outages.tried_at[name] = now
                outages.down_since[name] = now
        if now >= outages.logged_at + LOG_EVERY_S:
            outages.logged_at = now
            log.warning("get_or_fill computes values without storing them, because the cache has failed: %s", error)
        return True

    async def should_ask(self) -> bool:
        """Return whether to send a request. If the key's nodes are down and a trial is due, try them first."""
        outages = self._store.outages
        if self._has_failed:
            return False
        if not (outages.down_since and self._is_allowed and self._is_down()):
            return True
        now = monotonic()
        due = [name for name in self._nodes() if now >= outages.tried_at.get(name, math.inf) + outages.trial_every_s]
        if due:
            await self._try(due)
        return not self._is_down()

    async def has_been_down_since(self, began_at: float) -> bool:
        """Try the key's nodes, and return whether none of them has answered anything since ``began_at``."""
        nodes = self._nodes()
        await self._try(nodes)
        return all(self._store.health.heard_at(name) < began_at for name in nodes)

    def _sets(self) -> tuple[tuple[str, ...], ...]:
        map = self._store.map
        return map.sets(map.partition(key_of(self._key)))

    def _nodes(self) -> list[str]:
        return list(dict.fromkeys(name for names in self._sets() for name in names))

    def _is_down(self) -> bool:
        """Return whether too few nodes are left to read the key. Forget the outages that have ended."""
        store = self._store
        down_since = store.outages.down_since
        for name, since in down_since.copy().items():  # other threads change it too
            if name not in store.map.servers or store.health.heard_at(name) > since:
                down_since.pop(name, None)
        return any(sum(name not in down_since for name in names) < store.map.read for names in self._sets())

    async def _try(self, nodes: list[str]) -> None:
        """Probe these nodes briefly. The link notes their replies in the nodes' health."""
        store = self._store
        # This comes before the probe, so that concurrent callers do not all make the trial.
        store.outages.tried_at.update(dict.fromkeys(nodes, monotonic()))
        with contextlib.suppress(HoldfastError):
            await store.execute(probe_all(store.map, nodes, settings=False, within_s=store.options.try_s))
