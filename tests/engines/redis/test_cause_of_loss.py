"""The error for a lost lease names a restart that the client has noticed, and only then."""

from collections.abc import Callable
from typing import Any

import pytest

from holdfast import LeaseLost
from holdfast.lab.servers.redis import RedisServer

pytestmark = pytest.mark.live

USES = pytest.mark.parametrize(
    "use", [lambda lease: lease.release(), lambda lease: lease.extend(50)], ids=["release", "renewal"]
)


@USES
def test_a_lease_that_was_lost_in_a_restart_says_so(
    redis_server: RedisServer, connect: Callable[..., Any], use: Callable[[Any], object]
) -> None:
    client = connect(redis_server.url, patience_s=30)
    lease = client.lock("x", ttl_s=50).acquire()
    redis_server.restart()
    client.cell("x").read()  # a release on the broken connection would have an unknown outcome, and raise nothing
    with pytest.raises(LeaseLost, match=r"no longer ha[sd] a record of the lease.*because Redis was restarted"):
        use(lease)


@USES
def test_an_evicted_lease_blames_no_restart(
    redis_url: str, connect: Callable[..., Any], use: Callable[[Any], object]
) -> None:
    lease = connect(redis_url).lock("x", ttl_s=50).acquire()
    connect(redis_url).evict("x")
    with pytest.raises(LeaseLost) as lost:
        use(lease)
    assert "because" not in str(lost.value)
