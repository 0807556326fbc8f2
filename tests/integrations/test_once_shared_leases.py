"""A transaction keeps the lock of a key that it has run. Its own code may share that lease."""

import pytest

orm = pytest.importorskip("sqlalchemy.orm")

EXPIRING = [{"renew": False}, {"max_hold_s": 30}]


@pytest.fixture
def session(hf):
    """A session whose open transaction has run the key "a"."""
    with orm.Session() as session:
        session.begin()
        hf.once("a", transaction=session).call(lambda: "booked")
        yield session


def tokens_of_holders(hf):
    return [holder.token for holder in hf.lock("a").holders()]


@pytest.mark.parametrize("options", [{}, *EXPIRING], ids=str)
def test_a_block_shares_the_lease_and_leaves_it_to_the_transaction(hf, session, options):
    with hf.lock("a", timeout_s=0, **options) as lease:
        assert tokens_of_holders(hf) == [lease.token]
    assert tokens_of_holders(hf) == [lease.token]
    session.commit()
    assert tokens_of_holders(hf) == []


def test_a_shared_lease_outlasts_the_commit_until_it_is_released(hf, session):
    lease = hf.lock("a").acquire(timeout_s=0)
    session.commit()
    assert tokens_of_holders(hf) == [lease.token]
    lease.release()
    assert tokens_of_holders(hf) == []


@pytest.mark.parametrize("options", EXPIRING, ids=str)
def test_a_caller_that_counts_on_an_expiry_gets_no_lease_that_is_renewed_for_ever(hf, session, options):
    lock = hf.lock("a", **options)
    assert lock.try_acquire() is None
    session.commit()
    assert lock.try_acquire() is not None
    hf.clock.advance(60)
    assert tokens_of_holders(hf) == []


def test_the_lease_is_shared_with_one_holder_at_a_time(hf, session):
    with hf.lock("a", timeout_s=0):
        assert hf.lock("a").try_acquire() is None
