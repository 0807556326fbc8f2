"""What a paused holder knows when it goes on."""

import signal
from collections.abc import Callable

import pytest

from holdfast import LeaseLost
from holdfast.lab.servers import eventually
from tests.support.peer import Peer
from tests.support.redis_live import LiveRedis

pytestmark = pytest.mark.live


def test_a_holder_that_wakes_late_knows_it_from_its_own_clock_without_asking_anyone(
    server: LiveRedis, peer: Callable[[], Peer]
) -> None:
    paused = peer()
    paused.do("acquire", "x", 0.5)
    paused.signal(signal.SIGSTOP)
    eventually(lambda: not server.claims("x"))
    server.pause()
    paused.signal(signal.SIGCONT)
    assert paused.do("state") == "LOST"
    with pytest.raises(LeaseLost):
        paused.do("ensure_held")
    server.resume()


@pytest.mark.quick_on("aio")
def test_a_short_pause_of_the_holder_does_not_end_its_lease(server: LiveRedis, peer: Callable[[], Peer]) -> None:
    paused = peer()
    token = paused.do("acquire", "x", 9.0)
    paused.signal(signal.SIGSTOP)
    eventually(lambda: server.claims("x")[0].remaining_s < 7.8)
    paused.signal(signal.SIGCONT)
    eventually(lambda: server.claims("x")[0].remaining_s > 8.2)
    assert paused.do("state") == "HELD"
    assert server.holders("x") == [token]
    paused.do("release")
