"""A client cannot start its renewer, because no thread is free."""

import pytest

import holdfast
from tests.support.shortages import few_threads


def test_a_lease_that_nobody_could_renew_is_given_back() -> None:
    with holdfast.connect("memory://") as hf:
        with few_threads(0), pytest.raises(holdfast.Unavailable, match="no thread is free"):
            hf.lock("x", ttl_s=600).acquire()
        lease = hf.lock("x").try_acquire()
        assert lease is not None
        lease.release()
