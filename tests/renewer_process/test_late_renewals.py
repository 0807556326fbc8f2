"""A renewal of the helper process that comes late, as its first one may, takes no lease from its new holder."""

import contextlib

import pytest

import holdfast
from holdfast.engines import engine_for


@pytest.mark.parametrize("is_attached", [False, True])
def test_a_late_renewal_does_not_tie_a_lease_to_the_program_that_has_detached_it(
    sqlite_url: str, is_attached: bool
) -> None:
    engine = engine_for(sqlite_url)
    with holdfast.connect(sqlite_url) as heir, contextlib.closing(engine.blocking_link()) as helper:
        with holdfast.connect(sqlite_url) as program:
            lease = program.lock("x", ttl_s=300).acquire()
            state = lease._claim_state
            (renewal,) = engine.renew([(state.turnstile, state.claim)])
            text = lease.detach()
            attached = heir.attach(text) if is_attached else None
            helper.call(renewal, 60)
        with holdfast.connect(sqlite_url) as other:
            assert other.lock("x").try_acquire() is None
        (attached or heir.attach(text)).release()
