"""`ListWatch`, by which the clients of a cache learn of each other's lists of servers (see `data.list_history`)."""

import math
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Any

from ...errors import Misuse, Unavailable
from ..data import list_history
from ..data.list_history import LAST_WRITES_MS, QUIET_S, UNKNOWN_LIST, ListHistory, list_of, merged
from ..data.map import static_id
from ..data.marker import EMPTY, NEW, unpack
from ..data.requests import JoinStore, KeepBookmark, NodeRequest, ProbeReply, ReadBookmark
from .access import StoreAccess, next_incarnation
from .probing import PROBE_WITHIN_S
from .sending import send_all

HISTORY = "lists"
"""The name of the bookmark that has the history."""

EXCHANGE_S = 2.0
"""How often a client reads the history, and one client of each list notes in it that the list is in use."""

LOST_S = QUIET_S / 2
"""How long the history must be missing to count as lost. A running client would have written its copy again by then."""


class ListWatch:
    """One client's copy of the history. Only a client that ``announces`` its list counts as a user of the cache."""

    def __init__(self, access: StoreAccess, *, announces: bool) -> None:
        self._access = access
        self._announces = announces
        self._history: ListHistory | None = None
        self._exchanged_at = -math.inf
        self._stores: dict[str, str] = {}  # the ID on each node at the last exchange
        self._knows_id = False
        self._missing_since: float | None = (
            None  # while this client's history only stands in for one that it cannot find
        )
        self._other_seen_at = 0.0
        self.other_use_ms = 0
        """When another list was last in use, or 0."""

    @property
    def is_unsettled(self) -> bool:
        """Whether the client's map is going to change after a repair, or may change when silent nodes answer."""
        map = self._access.map
        return self._announces and map.is_editable and (bool(map.unproven) or not self._knows_id)

    @property
    def is_latest(self) -> bool:
        """Whether this client's list was the last one in use."""
        own = list_of(self._access.map)
        return self._history is not None and self._history.used_ms.get(own, 0) > self.other_use_ms

    @property
    def is_alone(self) -> bool:
        """Whether all other lists are gone, as of the last exchange."""
        # The nodes' time serves a program that has just started, and its own clock serves if theirs was set back.
        exchanged_s = self._access.now_ms() / 1000 - (self._access.now() - self._exchanged_at)
        quiet_s = max(exchanged_s - self.other_use_ms / 1000, self._exchanged_at - self._other_seen_at)
        return self.is_latest and quiet_s > QUIET_S

    def unrepaired(self, names: Iterable[str]) -> list[str]:
        """Return those of these nodes that have had no repair since another list was in use."""
        repaired_ms = self._history.repaired_ms if self._history else {}
        return [name for name in names if repaired_ms.get(name, 0) < self.other_use_ms]

    async def note_repair(self, names: Iterable[str], other_use_ms: int) -> None:
        """Tell all clients that these nodes have made up for the use of other lists until ``other_use_ms``."""
        assert self._history is not None
        repaired_ms = dict.fromkeys(names, other_use_ms)
        history = merged([self._history, self._history._replace(repaired_ms=repaired_ms)])
        self._use(history)
        await self._write(history, repaired_ms)

    async def exchange(self, replies: dict[str, ProbeReply], silent: dict[str, Exception]) -> None:
        """Read and write the history if that is due. Update the client's map, and these results of its probe."""
        access = self._access
        markers = {name: unpack(reply.marker) for name, reply in replies.items() if reply.marker}
        stores = {name: marker.store for name, marker in markers.items()}
        is_due = stores != self._stores or access.now() - self._exchanged_at >= EXCHANGE_S
        is_on_engine = {marker.store for marker in markers.values() if marker.epoch > access.map.epoch}
        # A list that has other names for the same servers is refused, and so must not count as being in use.
        is_misnamed = bool(markers) and not any(marker.belongs_to(name) for name, marker in markers.items())
        if not is_due or is_misnamed or access.map.store in is_on_engine:
            return
        answers = await self._ask(dict.fromkeys(replies, ReadBookmark(HISTORY)))
        for name, store in stores.items():
            if name not in answers and store != access.map.store:
                del replies[name]  # without its history, it would be taken for a node of another store
                silent[name] = Unavailable(f"node {name} did not answer in time")
        stored = {name: list_history.unpack(data) for name, data in answers.items() if data}
        if stored and self._missing_since is not None:
            self._history = None
            self._missing_since = None
        known = [history for history in self._known(stored, stores, replies) if history.store not in is_on_engine]
        if not answers or not known:
            return
        history = self._with_own_use(merged(known)) if self._announces else merged(known)
        if list_of(access.map) not in history.used_ms:
            return  # an operator's list that no program has used is probably mistyped
        self._exchanged_at = access.now()
        self._stores = {name: store for name, store in stores.items() if name in replies}
        has_found_cache = self._history is None and bool(stores)
        self._knows_id |= has_found_cache or len(answers) == len(access.map.nodes)
        if not stored and self._history is None and UNKNOWN_LIST in history.used_ms:
            self._missing_since = access.now()
        self._use(history)
        # Once it is stored, the `UNKNOWN_LIST` costs all clients a repair, also those that know better.
        may_be_found = self._missing_since is not None and access.now() - self._missing_since < LOST_S
        if self._announces and not may_be_found:
            self._missing_since = None
            caches = {history.store for history in known}
            # A blank node gets the history before it joins, so that no client finds its marker without the proof.
            members = [name for name in answers if name not in stores or stores[name] in caches]
            await self._write(history, [name for name in members if stored.get(name) != history])
            await self._unite({name: stores[name] for name in members if name in stores}, replies)

    def _with_own_use(self, history: ListHistory) -> ListHistory:
        own = list_of(self._access.map)
        now_ms = self._access.now_ms()
        used_ms = history.used_ms.get(own, 0)
        is_noted = used_ms > history.other_use_ms(own) and abs(now_ms - used_ms) < EXCHANGE_S * 1000
        return history if is_noted else history.with_use(own, now_ms)

    def _known(
        self, stored: Mapping[str, ListHistory], stores: Mapping[str, str], replies: Mapping[str, ProbeReply]
    ) -> list[ListHistory]:
        """Return the histories of those ``stores`` that certainly are caches."""
        map = self._access.map
        now_ms = self._access.now_ms()
        # A single young server takes writes before it gets a marker, so then only its history has the ID.
        present = set(stores.values()) or {history.store for history in stored.values()} or {map.store}
        own = self._history or ListHistory(now_ms, map.store, {}, {})
        known = [history for history in (*stored.values(), own) if history.store in present]
        # Earlier releases store no history. But an ID is a hash of the founding list, so it can confirm a candidate.
        for store in sorted(present.difference(history.store for history in known)):
            members = {name for name in stores if stores[name] == store}
            for names in (members, members | (map.nodes.keys() - replies.keys()), map.nodes.keys()):
                with suppress(Misuse):  # too few nodes for the replicas
                    first = replace(map, nodes={name: map.nodes[name] for name in names})
                    if static_id(first) == store:
                        known.append(ListHistory(now_ms, store, {list_of(first): now_ms}, {}))
                        break
            else:
                if any(unpack(replies[name].marker).is_of_cache for name in members):  # its history was evicted
                    known.append(ListHistory(now_ms, store, {UNKNOWN_LIST: now_ms}, {}))
        return known

    def _use(self, history: ListHistory) -> None:
        map = self._access.map
        self._history = history
        other_use_ms = history.other_use_ms(list_of(map))
        if other_use_ms != self.other_use_ms:
            self.other_use_ms = other_use_ms
            self._other_seen_at = self._access.now()
        unproven = history.unproven(map)
        was_edited = other_use_ms > 0
        repaired_ms = history.last_repair_ms and history.last_repair_ms + LAST_WRITES_MS
        # Only a program that has opened a cache stores a history, so an admin now knows that a single server is one.
        as_cache = map.as_cache or map.may_be_cache
        learned: dict[str, Any] = {
            "store": history.store,
            "unproven": unproven,
            "was_edited": was_edited,
            "repaired_ms": repaired_ms,
            "is_history_lost": history.unrepaired_lists(list_of(map)) == [UNKNOWN_LIST],
            "as_cache": as_cache,
        }
        if any(getattr(map, name) != value for name, value in learned.items()):
            self._access.use_map(replace(map, edited_ms=other_use_ms, **learned))

    async def _unite(self, stores: Mapping[str, str], replies: dict[str, ProbeReply]) -> None:
        """Give this cache's ID to the nodes that got another one from a list with no server in common."""
        origin = self._access.map.origin
        joins = {
            name: JoinStore(origin, EMPTY, next_incarnation(self._access, name, NEW), replaces=store)
            for name, store in stores.items()
            if store != origin.store
        }
        for name, marker in (await self._ask(joins)).items():
            replies[name] = replies[name]._replace(marker=marker)

    async def _write(self, history: ListHistory, names: Iterable[str]) -> None:
        # This can overwrite what another client has just written. That client then writes it again from its own copy.
        await self._ask(dict.fromkeys(names, KeepBookmark(HISTORY, history.pack(), lifetime_ms=0)))

    async def _ask(self, requests: Mapping[str, NodeRequest]) -> dict[str, bytes]:
        """Return the replies of the nodes that answer."""
        sending = send_all({name: [request] for name, request in requests.items()}, PROBE_WITHIN_S)
        answers = await self._access.execute(sending)
        return {name: answer[0] for name, answer in answers.items() if not isinstance(answer, Exception)}
