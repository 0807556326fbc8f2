"""What every engine must do when the operations of several clients overlap."""

import contextlib
import functools
from collections.abc import Callable, Iterator
from itertools import chain, repeat
from unittest.mock import Mock

import pytest

import holdfast
from holdfast.contract import Engine
from holdfast.engines import engine_for
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.quorum import cell_openings
from holdfast.engines.quorum import cells as quorum_cells
from holdfast.engines.quorum.rounds import QuorumRound, answered_by
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.testing.contract import cell_races, turnstile_races
from holdfast.testing.contract.cell_races import *  # noqa: F403
from holdfast.testing.contract.cells import fence
from holdfast.testing.contract.racing import Race
from holdfast.testing.contract.seats import Seat
from holdfast.testing.contract.turnstile_races import *  # noqa: F403
from tests.contract.held_commits import HeldCommits
from tests.support.engines import SAME_ENGINE_ELSEWHERE

SCHEMA = "races"

OWN_CODE = ("store", "memory", "sqlite", "redis", "zookeeper", "etcd", "postgres", "quorum")
"""One deployment of each implementation of the contract. The others differ only in their route or their store."""

WITHOUT_CLOCK = ("timeless_store", "watched_store")
"""Stores on which the document engine has other rules for expiry."""

PUT_AGAINST_PUT = cell_races.test_only_one_of_the_puts_that_race_for_a_version_lands
PUT_AGAINST_OPEN = cell_races.test_a_put_that_races_an_open_lands_before_it_or_never
LEAVE_AGAINST_ENTER = turnstile_races.test_an_enter_that_races_a_leave_gets_its_turn
RENEW_AGAINST_EXPIRY = turnstile_races.test_a_renewal_that_races_the_expiry_keeps_the_lock_or_is_refused
FIRST_USE = turnstile_races.test_clients_that_first_use_an_engine_at_once_share_it


def runs_on(test: object, engine: str, kind: str) -> bool:
    """Return whether to run a race on ``engine`` with a link of this ``kind``. `conftest.py` asks for each pair."""
    if engine == "quorum" and test is PUT_AGAINST_PUT:
        return False  # only chance would split its nodes; the last test of this file does so on purpose
    if kind != "blocking":
        # All kinds of links run the same operations.
        return engine in (*OWN_CODE, "async_store") and test in (PUT_AGAINST_OPEN, LEAVE_AGAINST_ENTER)
    if engine in OWN_CODE:
        return True
    if engine in (*SAME_ENGINE_ELSEWHERE, "odd_mysql"):
        return test in (PUT_AGAINST_PUT, PUT_AGAINST_OPEN, LEAVE_AGAINST_ENTER, FIRST_USE)
    return test in (PUT_AGAINST_PUT, PUT_AGAINST_OPEN, LEAVE_AGAINST_ENTER, FIRST_USE, RENEW_AGAINST_EXPIRY)


@pytest.fixture
def postgres_url(request: pytest.FixtureRequest, postgres_session: PostgresServer) -> str:
    """An empty engine in a schema that other tests do not use, since `HeldCommits` adds triggers."""
    if "first_use" in request.node.name:
        postgres_session.sql(f"DROP SCHEMA IF EXISTS {SCHEMA} CASCADE")
    postgres_session.empty(SCHEMA)
    return f"{postgres_session.url}?schema={SCHEMA}"


@pytest.fixture
def new_engine(new_engine: Callable[..., Engine]) -> Callable[..., Engine]:
    """Let all clients share one store, as in a user's suite. A new client of boto3 costs more than a race."""
    engine = new_engine()
    return functools.partial(DocumentEngine, engine.store) if isinstance(engine, DocumentEngine) else new_engine


@pytest.fixture
def race(request: pytest.FixtureRequest, seats: Callable[..., Seat], monkeypatch: pytest.MonkeyPatch) -> Iterator[Race]:
    # Clients of etcd choose their keys at random, and would seldom choose the same.
    monkeypatch.setattr("holdfast.engines.etcd.queue.MIN_SLOTS", 1)
    engine, kind = (request.node.callspec.params[name] for name in ("new_engine", "seats"))
    brief = kind != "blocking" or engine not in (*OWN_CODE, *WITHOUT_CLOCK)
    if engine != "postgres":
        yield Race(seats, brief=brief)
        return
    with contextlib.closing(HeldCommits(request.getfixturevalue("postgres_session").url, SCHEMA)) as held:
        yield Race(seats, [held], brief=brief)


def test_a_quorum_accepts_only_one_of_two_puts_that_split_its_nodes(
    quorum_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    with holdfast.connect(quorum_url) as client:
        client.cell("x").read()  # waits until the new nodes count
    # Each round waits for all its nodes, so that the order of their replies does not matter.
    for module in (cell_openings, quorum_cells):
        monkeypatch.setattr(module, "QuorumRound", lambda bodies, _: QuorumRound(bodies, answered_by(bodies)))
    with contextlib.closing(Seat(engine_for(quorum_url))) as seat:
        writer = fence(1)
        version = seat.open("c", writer).version
        with monkeypatch.context() as patch:
            patch.setattr(quorum_cells, "everywhere", lambda _, body: {0: body})
            with pytest.raises(OutcomeUnknown):
                seat.put("c", writer, version, "slow", b"slow")
        fast = seat.put("c", writer, version, "fast", b"fast")
        slow = seat.put("c", writer, version, "slow", b"slow")
    assert fast.accepted != slow.accepted


@pytest.mark.parametrize("first", [OutcomeUnknown, Unavailable])
def test_a_racer_that_gives_up_remembers_an_attempt_that_may_have_landed(first: type[Exception]) -> None:
    seat = Mock(call=Mock(side_effect=chain([first("the first")], repeat(Unavailable("a later one")))))
    (racer,) = Race(lambda: seat).racers(1, connected=False)
    with pytest.raises(first, match="a later one"):
        racer.call(Mock())
