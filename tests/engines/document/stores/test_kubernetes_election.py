"""Candidates of holdfast and of client-go share a named Lease, in virtual time and with faults by a seed."""

import copy
import heapq
import itertools
from collections.abc import Callable, Generator
from email.utils import formatdate
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast.engines.document.links import call_backend
from holdfast.engines.document.steps import Call, Sleep, Wait
from holdfast.engines.document.stores.kubernetes import KubernetesStore, lease
from holdfast.engines.document.stores.kubernetes.api import ApiReply
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.model import Claim, State, Turnstile
from tests.support.document_clients import Machine

ELECTION = Turnstile("election", "e", 1, announces=True)
SETTINGS = SimpleNamespace(host="http://fake", auth_settings=dict, ssl_ca_cert=None, verify_ssl=True, proxy=None)
EPOCH = 1.8e9
FAULTS_END, END = 400.0, 520.0
DURATION_S, RENEW_DEADLINE_S, RETRY_S = 15, 10, 2
"""The defaults of client-go."""

type Process = Generator[float, None, Any]
"""Yields the seconds that it sleeps."""


class World:
    """An API server, a scheduler, and the record of who has led when."""

    def __init__(self, seed: int) -> None:
        self.random = Random(seed)
        self.now = 0.0
        self.leases: dict[str, Any] = {}
        self.terms: list[list[Any]] = []
        """The start, the end and the candidate's kind of each time of leadership."""
        self.numbers = itertools.count(1)
        self.wall_s = 0.0
        """What the running process adds to `now` for its wall clock."""

    def request(self, method: str, path: str, body: Any, timeout_s: float = 0.0) -> ApiReply:
        date = formatdate(EPOCH + self.now, usegmt=True)
        name = body["metadata"]["name"] if method == "POST" else path.rpartition("/")[2]
        found = self.leases.get(name)
        if method != "GET":
            given = body.get("metadata") or body["preconditions"]
            if given.get("resourceVersion") != (found and found["metadata"]["resourceVersion"]):
                return ApiReply(None, date)
            if method == "DELETE":
                return ApiReply(self.leases.pop(name), date)
            found = self.leases[name] = copy.deepcopy(body)
            found["metadata"] |= {"uid": name, "resourceVersion": str(next(self.numbers))}
        return ApiReply(copy.deepcopy(found), date)

    def happens(self, share: float) -> bool:
        return self.now < FAULTS_END and self.random.random() < share

    def send(self, call: Callable[[], Any]) -> Process:
        """Make a call over a network that delays and loses. Return its result, or an error."""
        yield self.random.uniform(0, 25) if self.happens(0.01) else 0.01
        if self.happens(0.03):
            return OutcomeUnknown("the request is lost")
        reply = call()
        yield self.random.uniform(0, 25) if self.happens(0.01) else 0.01
        return OutcomeUnknown("the reply is lost") if self.happens(0.03) else reply

    def run(self, processes: list[Process]) -> None:
        walls = [EPOCH + self.random.uniform(-20, 20) for _ in processes]
        queue = [(self.random.uniform(0, 5), number) for number in range(len(processes))]
        heapq.heapify(queue)
        while queue[0][0] < END:
            self.now, number = heapq.heappop(queue)
            self.wall_s = walls[number]
            heapq.heappush(queue, (self.now + next(processes[number]), number))
            walls[number] = self.wall_s


class Stepping(Machine):
    def _run(self, operation: Any) -> Any:
        return operation


def ours(world: World) -> Process:
    """A candidate of holdfast, which starts anew whenever it has resigned, crashed or lost its lease."""

    def call(request: Any) -> Process:
        reply = None
        machine.now, machine.wall = world.now, world.now + world.wall_s
        steps = machine.call(request)
        try:
            while True:
                step = steps.send(reply)
                if isinstance(step, Call):
                    reply = yield from world.send(lambda step=step: call_backend(store, step))
                elif isinstance(step, Wait):  # this client has no other request that could end the pause
                    yield step.timeout_s
                    reply = False
                else:
                    assert isinstance(step, Sleep)
                    reply = yield step.pause_s
                machine.now, machine.wall = world.now, world.now + world.wall_s
        except StopIteration as end:
            return end.value
        except Unavailable, OutcomeUnknown:
            return None

    while True:
        store = KubernetesStore(SETTINGS, namespace="n", lease="e")
        store.api.request = world.request  # type: ignore[assignment]
        machine = Stepping(store)
        ttl_s = world.random.choice((2.0, 7.9, 15.0))
        claim = Claim(f"c{next(world.numbers)}", 1, ttl_s, machine.client.inbox, "pod")
        term, asked_at = None, world.now
        status = yield from call(machine.engine.enter(ELECTION, claim, False))
        while not (status and status.state is State.GONE) and not (term and term[1] <= world.now):
            if status and status.state is State.ADMITTED and world.now < asked_at + ttl_s:
                if term is None:
                    world.terms.append(term := [world.now, 0.0, "holdfast"])
                term[1] = asked_at + ttl_s
            if world.happens(0.1 if term else 0.02):
                break
            yield ttl_s / 3
            if world.happens(0.3):  # rivals are spared this, since client-go itself would then let two of them lead
                world.wall_s -= ttl_s / 3
            asked_at = world.now
            (renewal,) = machine.engine.renew([(ELECTION, claim)])
            status = ((yield from call(renewal)) or {}).get(claim.id)
        if not world.happens(0.5):  # else it crashes
            if term:
                term[1] = min(term[1], world.now)
            yield from call(machine.engine.leave(ELECTION, claim.id, True))
        yield world.random.uniform(0, 60)


def record_of(spec: dict[str, Any]) -> list[Any]:
    """Return what client-go compares. Its times have whole seconds."""
    times = [spec.get(field, "")[:19] for field in ("acquireTime", "renewTime")]
    return [spec.get("holderIdentity"), spec.get("leaseDurationSeconds"), spec.get("leaseTransitions"), *times]


def rival(world: World, identity: str) -> Process:
    """A candidate by the rules of client-go."""

    def put(found: Any, **spec: Any) -> Process:
        body = {"metadata": found["metadata"] if found else {"name": "e"}, "spec": spec}
        reply = yield from world.send(lambda: world.request("PUT" if found else "POST", "/e", body))
        return isinstance(reply, ApiReply) and reply.content

    while True:
        term, seen, seen_at = None, None, 0.0
        while not (term and term[1] <= world.now) and not world.happens(0.1 if term else 0.005):
            asked_at, date = world.now, lease._date(world.now + world.wall_s)
            reply = yield from world.send(lambda: world.request("GET", "/e", None))
            if isinstance(reply, ApiReply):
                spec = reply.content["spec"] if reply.content else {}
                if record_of(spec) != seen:
                    seen, seen_at = record_of(spec), world.now
                is_own = spec.get("holderIdentity") == identity
                if is_own or not spec.get("holderIdentity") or seen_at + spec["leaseDurationSeconds"] <= asked_at:
                    stored = yield from put(
                        reply.content, holderIdentity=identity, leaseDurationSeconds=DURATION_S, renewTime=date,
                        acquireTime=spec["acquireTime"] if is_own else date,
                        leaseTransitions=spec.get("leaseTransitions", -1) + (not is_own),
                    )  # fmt: skip
                    if stored and world.now < (term[1] if term else asked_at + RENEW_DEADLINE_S):
                        if term is None:
                            world.terms.append(term := [world.now, 0.0, "client-go"])
                        term[1], last = asked_at + RETRY_S + RENEW_DEADLINE_S, stored
            yield RETRY_S * (1 if term else world.random.uniform(1, 2.2))
        if term and not world.happens(0.5):  # else it crashes
            term[1] = min(term[1], world.now)
            reply = yield from world.send(lambda: world.request("GET", "/e", None))
            if isinstance(reply, ApiReply) and reply.content and reply.content["spec"] == last["spec"]:
                yield from put(reply.content, **{**last["spec"], "holderIdentity": "", "leaseDurationSeconds": 1})
        yield world.random.uniform(RENEW_DEADLINE_S + RETRY_S, 30)


def terms_of(seed: int, monkeypatch: pytest.MonkeyPatch) -> list[list[Any]]:
    world = World(seed)
    monkeypatch.setattr(lease, "wall", lambda: world.now + world.wall_s)
    world.run([ours(world), ours(world), ours(world), rival(world, "pod"), rival(world, "other")])
    return world.terms


@pytest.mark.parametrize("seeds", [range(2), pytest.param(range(2, 14), marks=pytest.mark.slow)], ids=("few", "many"))
def test_there_is_one_leader_at_a_time_and_a_leader_after_the_faults(
    seeds: range, monkeypatch: pytest.MonkeyPatch
) -> None:
    changes = set()
    for seed in seeds:
        terms = terms_of(seed, monkeypatch)
        for before, after in itertools.pairwise(terms):
            assert before[1] <= after[0], f"seed {seed}"
            changes.add((before[2], after[2]))
        assert terms[-1][1] > END, f"seed {seed}"
    assert {("holdfast", "client-go"), ("client-go", "holdfast")} <= changes


@pytest.mark.parametrize("named", ["is missing", "is a rival's", "was used before"])
def test_tokens_rise_when_an_election_moves_to_a_named_lease(named: str) -> None:
    world = World(0)

    def token(ahead_s: float, lease: str = "") -> int:
        store = KubernetesStore(SETTINGS, namespace="n", lease=lease)
        store.api.request = world.request  # type: ignore[assignment]
        one = Machine(store, wall=EPOCH + ahead_s)
        found: int = one.call(one.engine.enter(ELECTION, one.claim("a"), False)).token
        one.call(one.engine.leave(ELECTION, "a", False))
        return found

    if named == "is a rival's":
        world.request("POST", "", {"metadata": {"name": "e"}, "spec": {}})
    elif named == "was used before":
        token(0, "e")
        world.leases = {"e": world.leases["e"]}
    assert token(600) < token(0, "e") < token(0, "e")
