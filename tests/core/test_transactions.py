"""A waiter hears once how its transaction has ended, in every short sequence of savepoints, commits and rollbacks."""

import itertools

import pytest

from holdfast import Misuse
from holdfast._orms import transaction_of
from tests.support.stage import Cancelled

orm = pytest.importorskip("sqlalchemy.orm")


class Listener:
    records = None

    def __init__(self, error=None):
        self.heard = []
        self.error = error

    async def commit(self):
        self.heard.append("commit")
        if self.error:
            raise self.error

    def abort(self):
        self.heard.append("abort")


def add(session, listener):
    transaction = transaction_of(session, blocks=True)
    assert transaction.add(listener) == "open"
    transaction.waiters[0][listener] = listener
    return listener


def test_a_waiter_is_aborted_by_the_first_rollback_around_it_or_else_committed_at_the_end():
    session = orm.Session()
    for ends in itertools.product(["commit", "rollback"], repeat=3):
        levels = [(begin(), add(session, Listener())) for begin in (session.begin, *[session.begin_nested] * 2)]
        expected = [[], [], []]
        for depth in (2, 1, 0):
            getattr(levels[depth][0], ends[depth])()
            if ends[depth] == "rollback":
                expected[depth:] = [["abort"]] * (3 - depth)
            elif depth == 0:
                expected = [heard or ["commit"] for heard in expected]
            assert [listener.heard for _, listener in levels] == expected
            assert len(transaction_of(session, blocks=True).waiters[0]) == (3 if depth else 0)


@pytest.mark.parametrize(
    ("steps", "state"),
    [
        ("", "committed"),
        ("begin commit begin", "committed"),
        ("begin commit begin rollback", "committed"),
        ("begin rollback", "rolled back"),
        ("begin rollback begin", "open"),
    ],
)
def test_an_end_during_the_call_counts(steps, state):
    session = orm.scoped_session(orm.sessionmaker())
    transaction = transaction_of(session, blocks=True)
    for step in steps.split():
        getattr(session, step)()
    assert transaction.add(Listener()) == state


def test_an_interrupt_in_one_waiter_frees_the_others():
    session = orm.Session()
    session.begin()
    listeners = [add(session, Listener(Cancelled())), add(session, Listener())]
    with pytest.raises(Cancelled):
        session.commit()
    assert [listener.heard for listener in listeners] == [["commit"], ["abort"]]


@pytest.mark.parametrize(("given", "blocks"), [(orm.sessionmaker(), True), (1, True), (orm.Session(), False)])
def test_only_a_session_of_the_clients_kind_is_a_transaction(given, blocks):
    with pytest.raises(Misuse, match="SQLAlchemy Session" if blocks else "SQLAlchemy AsyncSession"):
        transaction_of(given, blocks=blocks)


def test_a_session_with_a_registry_of_its_own_is_not_taken_for_a_scoped_one():
    session = orm.Session()
    session.registry = orm.registry()
    with session.begin():
        listener = add(session, Listener())
    assert listener.heard == ["commit"]
