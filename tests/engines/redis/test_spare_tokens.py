"""Redis counts spare tokens only where no claim can have had them, whatever it has lost."""

import time
from collections.abc import Iterator
from contextlib import closing
from typing import Any

import pytest
import redis

from holdfast.contract import MOST_SPARE_TOKENS
from holdfast.engines.redis.engine import RedisEngine
from holdfast.model import Turnstile
from holdfast.testing.contract.seats import Seat
from holdfast.testing.contract.turnstiles import MUTEX, RW
from tests.support.shared_claims import enter_shared, tokens_of

pytestmark = pytest.mark.live

NAMESPACE_TOKEN = "holdfast:{:}:t"
IN_EACH_LAYOUT = pytest.mark.parametrize(
    "turnstile", [MUTEX, RW, Turnstile("lock", "each:job", 1)], ids=["lock", "writer", "own name"]
)


@pytest.fixture
def seat(redis_url: str) -> Iterator[Seat]:
    with closing(Seat(RedisEngine(redis_url))) as seat:
        yield seat


@pytest.fixture
def server(redis_url: str) -> Iterator[Any]:
    with redis.Redis.from_url(redis_url) as server:
        yield server


def use(seat: Seat, turnstile: Turnstile, id: str) -> list[int]:
    status = enter_shared(seat, turnstile, id)
    assert seat.leave(turnstile, id)
    return tokens_of(status)


@IN_EACH_LAYOUT
def test_a_token_that_is_ahead_of_the_clock_has_no_spare_tokens(seat: Seat, server: Any, turnstile: Turnstile) -> None:
    use(seat, turnstile, "a")
    # The former primary's clock was ahead, and it may have issued any token up to the end of its reservation.
    highest = (server.time()[0] + 3600) * 10**6
    reserved_until = highest + 10**7
    server.set(NAMESPACE_TOKEN, f"{highest} {reserved_until} ")
    assert use(seat, turnstile, "b") == [reserved_until + 1]


@IN_EACH_LAYOUT
def test_the_first_claim_after_a_flush_has_no_spare_tokens(seat: Seat, server: Any, turnstile: Turnstile) -> None:
    use(seat, turnstile, "a")
    server.flushall()
    assert len(use(seat, turnstile, "b")) == 1
    assert len(use(seat, turnstile, "c")) > 1


def test_a_lock_whose_keys_were_deleted_has_no_spare_tokens_from_its_reservation(seat: Seat, server: Any) -> None:
    for id in "abc":
        use(seat, MUTEX, id)
    assert server.delete(*server.keys("holdfast:{:lock:m}:*")) == 2
    assert len(use(seat, MUTEX, "d")) == 1


@IN_EACH_LAYOUT
def test_spare_tokens_exceed_those_that_a_failover_has_lost(seat: Seat, server: Any, turnstile: Turnstile) -> None:
    for id in "ab":
        use(seat, turnstile, id)
    replica = {key: server.dump(key) for key in server.scan_iter() if not key.endswith(b"marker")}
    lost = use(seat, turnstile, "lost")
    time.sleep(0.002)  # the quickest failover
    for key, data in replica.items():
        server.restore(key, 0, data, replace=True)
    tokens = use(seat, turnstile, "next")
    assert lost[-1] < tokens[0]
    assert len(tokens) == MOST_SPARE_TOKENS + 1


@IN_EACH_LAYOUT
def test_a_shared_claim_stores_what_a_plain_one_does(seat: Seat, server: Any, turnstile: Turnstile) -> None:
    def stored() -> dict[bytes, set[bytes]]:
        return {key: set(server.hkeys(key)) if server.type(key) == b"hash" else set() for key in server.scan_iter()}

    seat.enter(turnstile, seat.claim("holder", turnstile.capacity))
    seat.enter(turnstile, seat.claim("waiter", turnstile.capacity))
    plain = stored()
    seat.leave(turnstile, "waiter")
    assert enter_shared(seat, turnstile, "waiter").spare
    assert stored() == plain
