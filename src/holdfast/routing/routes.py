"""All decisions of a router: which node gets each try, whether a call goes on, and which nodes are avoided. No I/O.

A node that the evidence condemns is *down*. It rests, and then one call tests it. Each failed trial doubles the rest.
After a good one the node *warms*: it gets its keys back one by one, as a node that joins gets them.

Timeouts do not tell a hung node from an overloaded one, whose calls would overload the next node in turn. So the
router looks at where the calls would go: a *busy* node does not stand in for one that times out. If all are busy, each
gets only its own keys, as on a bare ring.
"""

# pyright: reportPrivateUsage=false

from __future__ import annotations

import math
import threading
from collections.abc import Callable, Iterator
from typing import NamedTuple

from .._util.pauses import GrowingPause
from ..hooks.route_event import RouteEventKind, RouteEvents
from ..placement._kernel import Table
from ..placement.hashing import Key
from ..placement.view import PlacementView
from .outcomes import Retry, RouteOutcome, Symptom

TRIES = 3
"""How many nodes a call reaches by default."""

REFUSALS = 7
"""How many more nodes may refuse the connection. This is bounded too, since a redirect may be what was refused."""

FIRST_RETRIES = 100.0
"""The budget of a new router. All calls that wait for a stopped node need a retry."""

MOST_RETRIES = 1000.0
"""The most retries that a router saves."""

LEAST_REST_S = 0.1

MOST_REST_S = 30.0
"""The longest rest. After this time, a trial that has not ended lets another begin."""

MOST_STRETCH = 10
"""A rest begins as long as the failure took, since a trial may keep its caller as long, and grows by up to this."""

COSTLY = 5
"""How many times longer a node rests before a call tests it that would fail with it."""

STEADY_S = 10.0
"""A node that goes down again within this time is flapping, so its rests go on doubling."""

CHANCE = 0.00001
"""A run of failures is no evidence if it is likelier than this at the peers' rate of failures."""

DOUBT = 5
"""The successes that the peers are credited with, so that their first few calls do not set the standard."""

LEAST_TRY_S = 0.002
"""No retry begins with less time left. A timer may fire a millisecond before the deadline that it stands for."""

QUEUE_SHARE = 0.3
"""The share of a timeout that a call may expect to queue at a stand-in. The rest is left for the node's own keys."""

SMOOTHING = 0.2
"""The weight of a node's latest try in its mean time and load."""

WARY_S = 30.0
"""For how long a router suspects an overload, of the fleet or of one node, after the last sign of it."""

# Some of the tuples by which `Routes._choose` ranks nodes.
_NO_FAULT = (False, False, False, False, False)
_ONLY_FULL = (False, False, False, False, True)
_WORSE_THAN_ANY = (True,) * 6  # a longer tuple sorts after its start


class RouteRules(NamedTuple):
    """The options of `Router` that bear on its decisions."""

    tries: int | None
    retry_share: float
    max_avoided: float
    max_load: float | None
    failures: int
    failure_rate: float
    min_calls: int
    warm_s: float
    zone: str | None


class Route:
    """What a router knows about one node."""

    load = 0  # the tries under way
    era = 0  # rises when a rest begins or the node returns, which outdates the tries under way
    run = 0  # the failures in a row
    calls = 0  # how many recent calls `rate` covers
    rate = 0.0  # the share of them that failed
    usual_rate = 0.0  # the rate at the last success
    why = ""  # the last failure, unless a success came after it
    is_down = False
    rests = 0  # in a row
    trial_at = -math.inf  # when a call may test it
    costly_trial_at = -math.inf  # the same for a call that would fail with it
    returned_at = -math.inf  # when it was last taken back
    warm_at = -math.inf  # when it has all its keys
    is_on_trial = False
    # The failure before the rest, to foresee what a trial costs: whether it allowed a retry, and how long it took.
    retry: Retry = "no"
    took_s = 0.0
    before: Table | None = None  # the placement before the node joined, while it warms
    fastest_s = math.inf  # of its answers
    mean_s = 0.0  # how long its recent answers and timeouts took
    mean_load = 1.0  # the load with which those began
    timeout_s = 0.0  # how long its last timeout took; 0 once it refuses a connection, or has recovered
    failed_at = -math.inf  # when a try last failed, or lost to its hedge


class FailedTry(NamedTuple):
    """A failure that may count against a node. It is outdated once the node has another ``era``."""

    route: Route
    era: int
    is_trial: bool
    retry: Retry
    took_s: float


class RoutedCall:
    """One call, and the nodes that it has tried."""

    __slots__ = ("doubts", "free", "is_answered", "is_repeatable", "key", "nodes", "own", "until")

    def __init__(self, key: Key, own: str, is_repeatable: bool, until: float) -> None:
        self.key = key
        self.own = own  # the node that the key belongs to
        self.is_repeatable = is_repeatable
        self.until = until
        self.nodes: list[str] = []
        self.free = 0  # the tries that do not count against `tries`
        self.is_answered = False
        self.doubts: tuple[FailedTry, ...] = ()  # the failures that count only if another node answers

    def may_repeat(self, retry: Retry) -> bool:
        return retry == "unsent" or (retry == "if_repeatable" and self.is_repeatable)


class Try:
    """One use of ``send``."""

    __slots__ = ("began", "call", "era", "is_deferred", "is_trial", "load", "node", "route", "symptom")

    def __init__(self, call: RoutedCall, node: str, route: Route, began: float, is_trial: bool) -> None:
        self.call = call
        self.node = node
        self.route = route
        self.began = began
        self.is_trial = is_trial
        self.era = route.era
        self.load = route.load
        self.is_deferred = False  # whether its outcome will be reported later
        self.symptom: Symptom = "other"


class Routes:
    """The state of a router. Any thread may use it. Each try that it returns must be passed to `end`."""

    def __init__(
        self,
        placement: PlacementView,
        rules: RouteRules,
        events: RouteEvents,
        now: Callable[[], float],
        random: Callable[[], float],
    ) -> None:
        self._placement = placement
        self._rules = rules
        self._events = events
        self._now = now
        self._random = random
        self._table = placement._table
        self._saved_retries = FIRST_RETRIES
        self._all = {node: Route() for node in self._table.state.nodes}
        self._avoided = frozenset[str]()
        self._outage_at = -math.inf  # when the last outage of all nodes ended
        self._wary_until = -math.inf  # until when an overload is suspected
        self._seen_at = now()  # when the placement was last known to be `_table`
        self._is_plain = rules.max_load is None and rules.zone is None
        self.forget_tries()
        self._settle()

    def forget_tries(self) -> None:
        """Forget what other threads are doing, as a forked child must."""
        self._mutex = threading.RLock()
        self._load = 0
        for route in self._all.values():
            route.load = 0
            if route.is_on_trial:
                _allow_trial(route)

    def avoided(self) -> dict[str, str]:
        with self._mutex:
            self._follow()
            reasons = {node: self._all[node].why for node in sorted(self._avoided)}
        self._events.deliver()
        return reasons

    # -- The tries of a call

    def first(self, key: Key, is_repeatable: bool, timeout_s: float) -> Try:
        """Begin a call. Only its first try can be a trial, so that it waits for one at most."""
        node = self._placement.get_node(key)
        now = self._now()
        call = RoutedCall(key, node, is_repeatable and self._rules.tries != 1, now + timeout_s)
        with self._mutex:
            if self._saved_retries < MOST_RETRIES:
                self._saved_retries += self._rules.retry_share
            route = self._all.get(node)
            # The common case: the key's node is well and warm, and no option or change of nodes calls for a choice.
            is_plain = self._is_plain and self._placement._table is self._table
            if is_plain and route is not None and not route.is_down and now >= route.warm_at:
                self._seen_at = now
                return self._begin(call, node, now)
            self._follow()
            first_try = self._choose(call)
        self._events.deliver()
        if first_try is None:
            raise self._placement._refuse_empty()
        return first_try

    def next(self, last: Try, retry: Retry, kind: RouteEventKind) -> Try | None:
        """Begin a retry or a hedge, if the call may go on and has a node, a try, time and budget left."""
        call = last.call
        if not call.may_repeat(retry) or call.until - self._now() < LEAST_TRY_S:
            return None
        following = None
        with self._mutex:
            self._follow()
            has_try_left = len(call.nodes) - call.free < (self._rules.tries or TRIES)
            untried = self._all.keys() - call.nodes
            if has_try_left and untried:
                # A trial was the router's idea. But in an outage of all nodes, the call had nowhere better to go.
                follows_free_trial = last.is_trial and len(call.nodes) == call.free == 1
                # A refused try has loaded no server. But if all others fail too, the budget bounds the search.
                follows_free_refusal = last.symptom == "refusal" and any(not self._all[node].why for node in untried)
                cost = 0 if follows_free_trial or follows_free_refusal else 1
                if self._saved_retries < cost:
                    self._events.add("throttled", last.node, "the retry budget is spent")
                elif (following := self._choose(call)) is not None:
                    self._saved_retries -= cost
                    self._events.add(kind, following.node, f"after {last.node}")
                else:
                    self._events.add("throttled", last.node, "the other nodes are busy")
        self._events.deliver()
        return following

    def _begin(self, call: RoutedCall, node: str, now: float, is_trial: bool = False) -> Try:
        route = self._all[node]
        route.load += 1
        self._load += 1
        call.nodes.append(node)
        return Try(call, node, route, now, is_trial)

    # -- The choice of a node

    def _choose(self, call: RoutedCall) -> Try | None:
        """Begin a trial, or else a try on the first of the key's nodes against which the least is to be said."""
        if not self._all:
            return None
        now = self._now()
        is_first = not call.nodes
        is_outage = self._is_outage
        zone_matters = bool(self._local) and not is_outage
        wants_local = self._zone_is_sound and len(call.nodes) < 2  # the third try shall not share the zone's fate
        own = call.own = self._own_node(self._table, call.key)
        timeout_s = self._all[own].timeout_s
        best_node = None
        best_faults: tuple[bool, ...] = _WORSE_THAN_ANY
        skipped_for_load = None
        for node in self._candidates(call, own):
            route = self._all[node]
            if timeout_s and node != own and self._is_busy(route, timeout_s, now):
                continue
            # In an outage of all nodes none is avoided, but any of them may be the first to return.
            is_resting = node in self._avoided or is_outage
            is_astray = zone_matters and node != own and (node in self._local) != wants_local
            if is_first and is_resting and not is_astray and _may_test(call, route, now):
                return self._begin_trial(call, node, now)
            # A first try passes over only a stand-in that is down. A retry passes over any node that has just failed.
            is_suspect = (route.is_down and node != own) if is_first else bool(route.why)
            is_cold = self._is_cold(route, call, now)
            faults = (is_resting, is_suspect, is_cold, is_astray, self._is_full(node))  # the gravest first
            if faults < best_faults:
                best_node = node
                best_faults = faults
            if faults == _NO_FAULT:
                break
            if faults == _ONLY_FULL:
                skipped_for_load = skipped_for_load or node
        if best_node is None:
            return None
        if skipped_for_load not in (None, best_node):
            self._events.add("spilled", skipped_for_load, f"to {best_node}")
        return self._begin(call, best_node, now)

    def _begin_trial(self, call: RoutedCall, node: str, now: float) -> Try:
        route = self._all[node]
        # No other call tests the node until this trial has ended, or seems never to end.
        route.trial_at = route.costly_trial_at = now + MOST_REST_S
        route.is_on_trial = True
        call.free = 0 if self._is_outage else 1
        return self._begin(call, node, now, is_trial=True)

    def _candidates(self, call: RoutedCall, own: str) -> Iterator[str]:
        """Yield the nodes that a call has not tried, in its key's order."""
        table = self._table
        route = self._all[own]
        tried = frozenset(call.nodes)
        if own not in tried:
            yield own
        if route.before is not None and self._now() < route.warm_at:
            # Until a key moves to a new node it stays where it was, which need not be its second node.
            former = self._own_node(route.before, call.key)
            if former in self._all and former not in tried:
                yield former
        yield from self._placement._preference(table, call.key, tried)

    def _own_node(self, table: Table, key: Key) -> str:
        """Return the node that a key belongs to: its first in the router's zone, or else its first of all."""
        order = self._placement._order_of(table, key)
        first = next(order)
        if not self._local or first in self._local:
            return first
        return next((node for node in order if node in self._local), first)

    def _is_cold(self, route: Route, call: RoutedCall, now: float) -> bool:
        """Return whether the node is warming, and does not get the call's key yet."""
        if now >= route.warm_at:
            return False
        # Each key has its own moment, so it moves once, and does not go back and forth.
        head_start = self._table.hash(call.key) % 1009 / 1009
        return now < route.warm_at - self._rules.warm_s * head_start

    def _is_busy(self, route: Route, timeout_s: float, now: float) -> bool:
        """Return whether a node has no room for the calls of another, which time out after ``timeout_s``."""
        if not route.load:  # only a new try can show that a queue has gone
            return False
        if route.is_down and route.timeout_s:
            return True
        # Answers show a queue too late, so their time is scaled to the present load.
        queue_s = (route.mean_s - route.fastest_s) * (route.load + 1) / route.mean_load
        return now < self._wary_until and queue_s > QUEUE_SHARE * timeout_s

    def _is_full(self, node: str) -> bool:
        if self._rules.max_load is None:
            return False
        share: float = self._table.state.nodes[node].weight / self._weight
        return self._all[node].load >= self._rules.max_load * (self._load + 1) * share

    # -- The evidence

    def end(self, ended: Try, outcome: RouteOutcome, why: str = "") -> None:
        """End a try. If its outcome is to be reported later, a good one does not count yet."""
        route = ended.route
        with self._mutex:
            route.load -= 1
            self._load -= 1
            if outcome.node == "healthy" or ended.symptom == "timeout":
                _time_try(ended, self._now())
            elif ended.symptom == "refusal":
                route.timeout_s = 0.0  # it is dead, so its calls have a chance only elsewhere
            is_free = ended.symptom == "refusal" and self._rules.tries is None and not ended.is_trial
            if is_free and ended.call.free < REFUSALS:
                ended.call.free += 1
            if outcome.node != "healthy" or not ended.is_deferred:
                self._learn(ended, outcome, why)
        self._events.deliver()

    def report(self, ended: Try, outcome: RouteOutcome, why: str) -> None:
        """Learn from an outcome that became known after the try."""
        with self._mutex:
            self._learn(ended, outcome, why)
        self._events.deliver()

    def _learn(self, ended: Try, outcome: RouteOutcome, why: str) -> None:
        route = ended.route
        if outcome.node == "failing":
            self._learn_failure(ended, outcome.retry, why)
        elif outcome.node == "healthy":
            # This runs for every good call, so it stays inline.
            call = ended.call
            doubts, call.doubts = call.doubts, ()
            call.is_answered = True
            if ended.era == route.era:
                route.run = 0
                route.why = ""
                self._count(route, 0)
                route.usual_rate = route.rate
                if route.is_down:
                    self._take_back(route)
            for failure in doubts:  # the request was sound, so those were the nodes' faults
                self._failed(failure)
        elif ended.is_trial and ended.era == route.era:  # the trial has shown nothing
            _allow_trial(route)

    def _learn_failure(self, ended: Try, retry: Retry, why: str) -> None:
        route = ended.route
        call = ended.call
        self._events.add("failed", ended.node, why)
        route.failed_at = self._now()
        # A stream that breaks after an hour would not keep the caller of a trial for an hour.
        took_s = 0.0 if ended.is_deferred else self._now() - ended.began
        failure = FailedTry(route, ended.era, ended.is_trial, retry, took_s)
        if ended.era == route.era:
            route.why = why
        # A request that breaks every node must not condemn them one by one. Away from its key's own node, a
        # failure therefore counts only if another node answers the call, or if the call has no other try.
        is_only_try = len(call.nodes) == 1 and (ended.is_deferred or not call.may_repeat(retry))
        if ended.node == call.own or ended.is_trial or call.is_answered or is_only_try:
            self._failed(failure)
        else:
            call.doubts += (failure,)

    def _count(self, route: Route, failed: int) -> None:
        if route.calls < 2 * self._rules.min_calls:
            route.calls += 1
        route.rate += (failed - route.rate) / route.calls

    def _failed(self, failure: FailedTry) -> None:
        """Count a failure against its node, and let the node rest if it is now due to."""
        route = failure.route
        now = self._now()
        if failure.era != route.era:
            return
        route.run += 1
        self._count(route, 1)
        if route.is_down:
            if failure.is_trial or now >= route.trial_at:
                self._begin_rest(failure, now)
        elif self._is_condemned(route):
            if now - route.returned_at > STEADY_S:
                route.rests = 0
            self._begin_rest(failure, now)

    def _begin_rest(self, failure: FailedTry, now: float) -> None:
        route = failure.route
        route.retry = failure.retry
        route.took_s = failure.took_s
        first_rest_s = max(LEAST_REST_S, route.took_s)
        rest_s = GrowingPause(first_rest_s, MOST_STRETCH * first_rest_s).plain_s(route.rests)
        jitter = 0.5 + self._random() / 2  # so that many clients do not test at once
        route.trial_at = now + jitter * min(MOST_REST_S, rest_s)
        route.costly_trial_at = now + jitter * min(MOST_REST_S, rest_s * COSTLY)
        route.is_down = True
        route.is_on_trial = False
        route.rests += 1
        route.era += 1
        self._settle()

    def _is_condemned(self, route: Route) -> bool:
        """Return whether a node fails clearly more than its peers. If all fail alike, moving calls helps nobody."""
        rules = self._rules
        peers = [peer for peer in self._all.values() if peer is not route]
        # A peer's present run is left out, so that the dead do not excuse each other.
        peers_failures = sum(peer.usual_rate * peer.calls for peer in peers)
        peers_rate = peers_failures / (sum(peer.calls for peer in peers) + DOUBT)
        if route.run >= rules.failures and peers_rate**route.run <= CHANCE:
            return True
        noise = 3 * math.sqrt(peers_rate * (1 - peers_rate) / route.calls)  # three standard deviations
        return route.calls >= rules.min_calls and route.rate > peers_rate + noise + rules.failure_rate

    def _take_back(self, route: Route) -> None:
        """End the rest of a node that has answered."""
        route.returned_at = now = self._now()
        # Several nodes time out, and this one answers once it is spared. Hung nodes would have stayed silent.
        timed_out = [peer for peer in self._all.values() if peer.timeout_s and peer is not route]
        if route.timeout_s and any(peer.is_down or now - peer.returned_at < STEADY_S for peer in timed_out):
            self._wary_until = now + WARY_S
        if self._is_outage:
            # The fault may have been the client's own network. The first node to answer must not get all calls, so
            # the others are tested at once, and do not warm.
            self._outage_at = now
            for other in self._all.values():
                _allow_trial(other)
        route.warm_at = now + self._rules.warm_s if now - self._outage_at > STEADY_S else now
        route.is_down = False
        route.is_on_trial = False
        route.before = None
        route.calls = 0
        route.rate = 0.0
        route.usual_rate = 0.0
        route.era += 1
        self._settle()

    # -- The fleet

    def _follow(self) -> None:
        """Take over a change of the placement."""
        before = self._table
        table = self._placement._table
        now = self._now()
        # A change is noticed only at the next call, which may come long after it. The warming therefore counts from
        # the earliest time at which a node can have joined. An idle router has no load to move gradually.
        warm_at = self._seen_at + self._rules.warm_s
        self._seen_at = now
        if table is before:
            return
        routes = {node: self._all.get(node) or Route() for node in table.state.nodes}
        do_some_stay = bool(routes.keys() & self._all.keys())
        for node, route in routes.items():
            if node not in self._all and do_some_stay:
                route.before = before
                route.warm_at = warm_at
            if now >= route.warm_at:
                route.before = None  # a table can take megabytes
        self._table = table
        self._all = routes
        self._settle()

    def _settle(self) -> None:
        """Work out which nodes are avoided, and what follows from that."""
        nodes = self._table.state.nodes
        before = self._avoided
        # If not all can be avoided, those with the longest rest ahead are.
        down = sorted(((route.trial_at, node) for node, route in self._all.items() if route.is_down), reverse=True)
        self._is_outage = len(down) == len(nodes)
        most_avoided = 0 if self._is_outage else math.floor(len(nodes) * self._rules.max_avoided)
        self._avoided = frozenset(node for _, node in down[:most_avoided])

        zone = self._rules.zone
        self._local = set[str]() if zone is None else {name for name, node in nodes.items() if node.zone == zone}
        local_weight = sum(nodes[node].weight for node in self._local - self._avoided)
        # A zone that has lost half would double the load of the rest.
        self._zone_is_sound = 2 * local_weight > sum(nodes[node].weight for node in self._local)
        if self._zone_is_sound:
            self._weight = local_weight
        else:
            self._weight = sum(nodes[node].weight for node in nodes.keys() - self._avoided)
        self._report_avoided(before)

    def _report_avoided(self, before: frozenset[str]) -> None:
        for node in sorted(before - self._avoided):
            if node not in self._all:
                why = "it is gone"
            elif self._all[node].is_down:
                why = "too many nodes fail"
            else:
                why = "it answers"
            self._events.add("restored", node, why)
        for node in sorted(self._avoided - before):
            self._events.add("avoided", node, self._all[node].why)


def _time_try(ended: Try, now: float) -> None:
    """Note how long an answer or a timeout took. An outdated try counts too, since it stood in the same queue."""
    route = ended.route
    took_s = now - ended.began
    # A queue delays every answer. So one quick answer shows that the slow ones were slow for another reason.
    weight = 1.0 if took_s < route.mean_s and ended.symptom != "timeout" else SMOOTHING
    route.mean_s += weight * (took_s - route.mean_s)
    route.mean_load += weight * (ended.load - route.mean_load)
    if ended.symptom == "timeout":
        # A retry may have had only the rest of its call's time.
        route.timeout_s = took_s if ended.node == ended.call.nodes[0] else max(took_s, route.timeout_s)
        return
    if took_s < route.fastest_s:
        route.fastest_s = took_s
    # One answer is no recovery: an overloaded node answers between its failures, and after a rest.
    if not route.is_down and now - route.failed_at > WARY_S:
        route.timeout_s = 0.0


def _may_test(call: RoutedCall, route: Route, now: float) -> bool:
    """Return whether a trial is due. It is later for a call that would not survive the same failure again."""
    survives = call.may_repeat(route.retry) and call.until - now > 2 * route.took_s
    return now >= (route.trial_at if survives else route.costly_trial_at)


def _allow_trial(route: Route) -> None:
    route.trial_at = -math.inf
    route.costly_trial_at = -math.inf
    route.is_on_trial = False
