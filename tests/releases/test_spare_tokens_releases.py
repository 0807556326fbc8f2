"""Spare tokens lie between the tokens that the previous release gets for the same lock."""

from collections.abc import Callable
from contextlib import closing

import pytest

from holdfast.engines import engine_for
from holdfast.lab.servers import eventually
from holdfast.model import State
from holdfast.testing.contract.seats import Seat
from holdfast.testing.contract.turnstiles import MUTEX
from tests.releases.test_releases import TTL_S, beside
from tests.releases.test_releases import start as start
from tests.releases.test_releases import url as url
from tests.support.peer import Peer
from tests.support.releases import PREVIOUS
from tests.support.shared_claims import enter_shared, tokens_of

pytestmark = [pytest.mark.live, pytest.mark.quick_on("redis")]


@beside([PREVIOUS], ("redis", "cluster", "postgres", "pgbouncer", "zookeeper", "sqlite"))
def test_tokens_rise_while_shared_claims_take_turns_with_the_previous_release(
    release: str, url: str, start: Callable[..., Peer]
) -> None:
    old = start(release)
    tokens = [old.do("acquire", MUTEX.name, TTL_S)]  # it comes first, and so sets up the engine
    with closing(Seat(engine_for(url))) as seat:
        for id in "abc":
            status = enter_shared(seat, MUTEX, id, ttl_s=TTL_S)
            assert status.state is State.WAITING
            tokens += tokens_of(status)
            old.do("release")
            old.order("acquire", MUTEX.name, TTL_S)
            eventually(lambda: seat.waiting(MUTEX))
            assert seat.admitted(MUTEX) == [id]
            seat.leave(MUTEX, id)
            tokens.append(old.answer())
    assert tokens == sorted(set(tokens))
    assert len(tokens) > 7, "there were no spare tokens"
