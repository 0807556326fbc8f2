"""Programs that passed on an early release only by a wrong result, and whose subject has no other file."""

import contextlib
import gc

import pytest

import holdfast

SHARED_LEASE = "all acquisitions of a reentrant lock had one lease, so the release of an inner one freed the outer one"


@pytest.mark.corrected(SHARED_LEASE)
@pytest.mark.fails_on("0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0")
def test_the_last_lease_of_a_reentrant_lock_is_released_for_each_acquire(hf):
    lock = hf.lock("x", reentrant=True)
    lock.acquire()
    lease = lock.acquire()
    lease.release()
    lease.release()
    assert hf.other().lock("x").try_acquire() is not None


@pytest.mark.corrected(SHARED_LEASE)
@pytest.mark.fails_on("0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0")
def test_the_inner_lease_of_a_reentrant_lock_is_used_after_its_block(hf):
    lock = hf.lock("x", reentrant=True)
    with lock:
        with lock as lease:
            pass
        lease.ensure_held()


@pytest.mark.corrected("two streamed responses in one thread were inside a reentrant lock together")
@pytest.mark.fails_on("preview3", "0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0")
def test_two_generators_that_run_in_turns_share_a_reentrant_lock(hf):
    def rows():
        with hf.lock("x", reentrant=True, timeout_s=1):
            yield 1

    assert [*zip(rows(), rows(), strict=True)] == [(1, 1)]


@pytest.mark.corrected("the body of the decorated generator ran after the lock was released")
@pytest.mark.fails_on("0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0")
def test_a_lock_decorates_a_context_manager(hf):
    @hf.lock("x")
    @contextlib.contextmanager
    def session():
        yield 1

    with session() as value:
        assert value == 1


@pytest.mark.corrected("a call with on_busy='skip' ignored its timeout_s")
@pytest.mark.fails_on("preview2", "preview3", "0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0")
def test_a_call_with_a_timeout_is_skipped_at_once(hf):
    hf.other().lock("x", ttl_s=3, renew=False).acquire()
    assert hf.lock("x", on_busy="skip", timeout_s=5)(lambda: "ran")() is None


@pytest.mark.corrected("the receiver of a lease lost the lock under its work, although it was alive")
@pytest.mark.fails_on("preview3", "0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0")
def test_an_attached_lease_that_was_not_renewed_expires(hf):
    lease = hf.other().attach(hf.lock("x", ttl_s=5, renew=False).acquire().detach())
    hf.clock.advance(30)
    assert lease.state == "LOST"


@pytest.mark.corrected("the garbage collector ended what a running program had acquired")
@pytest.mark.fails_on("preview2", "preview3", "0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0")
def test_a_membership_that_is_dropped_leaves_its_group(hf):
    hf.group("web").join(b"a")
    gc.collect()
    hf.clock.advance(60)
    assert not hf.group("web").members()


@pytest.mark.corrected("a value that was to expire stayed for ever after a cas()")
@pytest.mark.fails_on("preview2", "preview3", "0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0")
def test_a_cas_without_a_lifetime_clears_the_lifetime(tmp_path):
    with holdfast.ShardedStore([f"sqlite:///{tmp_path}/{node}.db" for node in "abc"], within_s=20) as store:
        store.set("k", b"1", ttl_s=60)
        assert store.cas("k", b"2", version=store.entry("k").version).expires_at is None
