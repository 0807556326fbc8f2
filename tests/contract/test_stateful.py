"""Random operations have the same results on each engine as on the reference engine."""

import contextlib
import itertools
from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, initialize, invariant, rule, run_state_machine_as_test

from holdfast.core import turnstile as pure
from holdfast.engines import engine_for
from holdfast.engines.memory import MemoryEngine
from holdfast.errors import Misuse
from holdfast.lab.servers import eventually
from holdfast.model import Change, Fence, Turnstile
from holdfast.testing.contract.seats import Seat
from tests.support.engines import ASKING, DOCUMENT_STORES, EXCLUSIVE, SHARED
from tests.support.seeds import EXAMPLES, scaled

from .conftest import STORES

NAMES = st.sampled_from(["x", "y"])
IDS = st.sampled_from("abcdef")
WEIGHTS = st.sampled_from([0, 1, 1, 2, 3])
SIZES = st.sampled_from([3, 3, 4, 6])
TOKENS = st.integers(1, 4)
KEYS = st.sampled_from(["k", "l"])
VALUES = st.one_of(st.none(), st.binary(max_size=3))
runs = itertools.count()


class Beside(RuleBasedStateMachine):
    """Every operation is done twice, on the engine under test and on the model; answers are compared."""

    target: Any
    """A URL or a store of documents."""

    @initialize()
    def start(self) -> None:
        self.pair = [Seat(engine_for(self.target, f"run{next(runs)}"), None), Seat(MemoryEngine(), None)]
        self.weights: dict[tuple[str, str], int] = {}
        self.sizes: dict[tuple[str, str], int] = {}
        self.versions: dict[str, list[int]] = {}

    def both(self, operation: Any) -> list[Any]:
        answers = []
        for seat in self.pair:
            try:
                answers.append(operation(seat))
            except Misuse:
                answers.append(Misuse)
        return answers

    def same(self, operation: Any) -> Any:
        ours, model = self.both(operation)
        assert ours == model
        return ours

    def place(self, name: str, id: str = "") -> Turnstile:
        """Return the semaphore, whose size changes, with the capacity that this claim comes with."""
        return Turnstile("semaphore", name, self.sizes.get((name, id), 3))

    @rule(name=NAMES, id=IDS, weight=WEIGHTS, size=SIZES, nowait=st.booleans())
    def enter(self, name: str, id: str, weight: int, size: int, nowait: bool) -> None:
        weight = self.weights.setdefault((name, id), weight)  # a resend is the same claim
        self.sizes.setdefault((name, id), size)
        self.same(lambda seat: seat.enter(self.place(name, id), seat.claim(id, weight), nowait).state)

    @rule(name=NAMES, id=IDS, tombstone=st.booleans())
    def leave(self, name: str, id: str, tombstone: bool) -> None:
        self.same(lambda seat: seat.leave(self.place(name), id, tombstone))

    @rule(name=NAMES, id=IDS)
    def renew(self, name: str, id: str) -> None:
        def renewed(seat: Seat) -> Any:
            status = seat.renew(self.place(name, id), seat.claim(id, self.weights.get((name, id), 1)))
            return status.state, status.wanted

        ours, model = self.both(renewed)
        if str(self.target).startswith(("zookeeper", "etcd")) and not self.pair[1].waiting(self.place(name)):
            assert ours in (model, (model[0], False))  # there, who waited and went is not remembered
        else:
            assert ours == model

    @rule(name=NAMES, token=TOKENS, claim=st.sampled_from("pq"), opening=st.integers(1, 2), home=st.sampled_from("st"))
    def open(self, name: str, token: int, claim: str, opening: int, home: str) -> None:
        fence = Fence(f"lock:{home}", token, claim, opening)
        self.same(lambda seat: seat.open(name, fence))

    @rule(
        name=NAMES, token=TOKENS, claim=st.sampled_from("pq"), opening=st.integers(1, 2), behind=st.integers(0, 1),
        op=st.sampled_from("12"), value=VALUES, key=KEYS, entry=VALUES, create=st.booleans(),
    )  # fmt: skip
    def put(
        self, name: str, token: int, claim: str, opening: int, behind: int, op: str, value: bytes | None, key: str,
        entry: bytes | None, create: bool,
    ) -> None:  # fmt: skip
        fence = Fence("lock:s", token, claim, opening)
        change = Change(key, entry, create)

        def done(seat: Seat) -> Any:
            return seat.put(name, fence, seat.read(name).version - behind, op, value, [change])

        self.same(done)

    @rule(name=NAMES, keys=st.sampled_from([None, [], ["k"], ["l", "none"]]), with_value=st.booleans())
    def read(self, name: str, keys: list[str] | None, with_value: bool) -> None:
        def seen(seat: Seat) -> Any:
            found = seat.read(name, keys, with_value)
            return found.value, dict(found.entries), found.token

        self.same(seen)

    @rule(name=NAMES)
    def drop(self, name: str) -> None:
        self.same(lambda seat: seat.call(seat.engine.drop(name)))

    @invariant()
    def they_agree(self) -> None:
        if not hasattr(self, "pair"):
            return
        for name in ("x", "y"):
            self.same(
                lambda seat, name=name: [(c.id, c.weight, c.admitted) for c in seat.look(self.place(name)).claims]
            )
            self.same(lambda seat, name=name: seat.read(name))
        model = self.pair[1].look(self.place("x"))
        claims = [(claim.weight, self.place("x", claim.id).capacity) for claim in model.claims]
        assert len(model.admitted) == pure.admitted(claims)
        assert [claim.token for claim in model.claims] == sorted({claim.token for claim in model.claims})

    def teardown(self) -> None:
        for seat in getattr(self, "pair", []):
            seat.close()


SETTINGS = settings(
    max_examples=scaled(EXAMPLES),
    stateful_step_count=40,
    deadline=None,
    suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much, HealthCheck.data_too_large],
)


def target_of(engine: str, request: pytest.FixtureRequest) -> Any:
    return STORES[engine]() if engine in STORES else request.getfixturevalue(f"{engine}_url")


ALL = [*STORES, *(engine for engine in SHARED if engine not in EXCLUSIVE and engine != "kubernetes")]
# On these, each step takes some milliseconds.
ALL += [pytest.param(engine, marks=pytest.mark.slow) for engine in ("kubernetes", *DOCUMENT_STORES)]


@pytest.mark.timeout(900)  # many small steps, which a busy machine does slowly
@pytest.mark.parametrize("engine", ALL)
def test_an_engine_answers_as_the_reference_does(engine: str, request: pytest.FixtureRequest) -> None:
    machine = type("Beside", (Beside,), {"target": target_of(engine, request)})
    run_state_machine_as_test(machine, settings=SETTINGS)


STEPS = st.lists(
    st.tuples(st.sampled_from(["enter", "enter", "nowait", "leave", "leave"]), st.integers(0, 3), WEIGHTS),
    min_size=15,
    max_size=40,
)


def said(seat: Seat, of: str = "") -> dict[str, list[str]]:
    """What each claim was told, in this order."""
    heard: dict[str, list[str]] = {}
    for signal in list(seat.signals):
        if signal.key.startswith(of):
            heard.setdefault(signal.key, []).append(signal.kind)
    return heard


@pytest.mark.parametrize("engine", [*STORES, *(engine for engine in SHARED if engine not in EXCLUSIVE + ASKING)])
def test_an_engine_tells_each_claim_what_the_reference_does(engine: str, request: pytest.FixtureRequest) -> None:
    target = target_of(engine, request)
    ours, model = Seat(engine_for(target, f"run{next(runs)}"), None), Seat(MemoryEngine(), None)

    @SETTINGS
    @given(STEPS, st.integers(1, 3))
    def tell(steps: list[tuple[str, int, int]], capacity: int) -> None:
        run = f"{next(runs)}."
        place = Turnstile("semaphore", run, capacity)
        for step, (verb, which, weight) in enumerate(steps):
            stand = model.look(place).claims
            place = Turnstile("semaphore", run, capacity + which % 3)
            for seat in (model, ours):
                if verb != "leave":
                    # Nobody renews here, and an engine tells waiters when a holder's lease nears its end.
                    claim = seat.claim(f"{run}{step}", min(weight, capacity), ttl_s=600.0)
                    seat.enter(place, claim, nowait=verb == "nowait")
                elif stand:
                    seat.leave(place, stand[which % len(stand)].id)
        told = said(model, run)
        with contextlib.suppress(AssertionError):  # the next line shows both sides
            eventually(lambda: said(ours, run) == told)
        assert said(ours, run) == told

    try:
        for seat in (ours, model):
            seat.listen()
        tell()
        assert said(ours) == said(model)  # and nothing was told late
    finally:
        for seat in (ours, model):
            seat.close()
