"""A lease lasts as long as the program relies on it, and covers no other work."""

import contextlib
import gc

import pytest

import holdfast


def test_the_inner_lease_of_a_reentrant_lock_ends_with_its_block(hf):
    lock = hf.lock("x", reentrant=True)
    with lock as outer:
        with lock as inner:
            pass
        assert (inner.is_held, outer.is_held) == (False, True)


def test_two_generators_that_run_in_turns_do_not_share_a_reentrant_lock(hf):
    def rows():
        with hf.lock("x", reentrant=True, timeout_s=1):
            yield 1

    with contextlib.closing(rows()) as first, contextlib.closing(rows()) as second:
        next(first)
        with pytest.raises(holdfast.AcquireTimeout):
            next(second)


def test_a_lock_refuses_to_decorate_a_context_manager_whose_body_would_run_without_it(hf):
    @hf.lock("x")
    @contextlib.contextmanager
    def session():
        yield

    with pytest.raises(holdfast.Misuse, match="would run after its lock is released"):
        session()


def test_an_attached_lease_is_renewed_although_its_sender_did_not_renew_it(hf):
    with hf.other().attach(hf.lock("x", ttl_s=5, renew=False).acquire().detach()) as lease:
        hf.clock.advance(30)
        assert lease.is_held


def test_a_member_stays_in_its_group_although_nothing_refers_to_its_lease(hf):
    hf.group("web").join(b"a")
    gc.collect()
    hf.clock.advance(60)
    assert len(hf.group("web").members()) == 1
