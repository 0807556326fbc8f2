"""ZooKeeper makes spare tokens by blank transactions, and counts none if another claim may have got one."""

from collections.abc import Iterator
from contextlib import closing
from types import SimpleNamespace

import pytest

from holdfast.engines.zookeeper.engine import ZooKeeperEngine
from holdfast.engines.zookeeper.errors import exceptions
from holdfast.engines.zookeeper.spare_tokens import MOST_BLANKS, token_before
from holdfast.engines.zookeeper.state import OwnClaim
from holdfast.testing.contract.seats import Seat
from holdfast.testing.contract.turnstiles import MUTEX
from tests.support.shared_claims import enter_shared


@pytest.fixture
def seat(zookeeper_url: str) -> Iterator[Seat]:
    with closing(Seat(ZooKeeperEngine(zookeeper_url))) as seat:
        yield seat


@pytest.mark.live
def test_each_follower_gets_a_spare_token_up_to_a_limit_even_with_a_new_name(seat: Seat) -> None:
    assert enter_shared(seat, MUTEX, "first", followers=20).spare >= 20
    assert enter_shared(seat, MUTEX, "second", followers=10**9).spare >= MOST_BLANKS


def stat(created: int = 5, children: int = 2, czxid: int = 10, pzxid: int = 90) -> SimpleNamespace:
    cversion = (2 * created - children + 2**31) % 2**32 - 2**31
    return SimpleNamespace(cversion=cversion, numChildren=children, czxid=czxid, pzxid=pzxid)


def own(sequence: int) -> OwnClaim:
    return OwnClaim(MUTEX, "id", 1, "/queue", f"/queue/1c!1!1!-!id!{sequence:010d}", token=100)


@pytest.mark.parametrize("created", [5, 2**30 + 5])
def test_the_last_change_of_the_queue_bounds_the_tokens_before_its_next_claim(created: int) -> None:
    assert token_before(own(created), stat(created), stat(pzxid=100)) == 90


@pytest.mark.parametrize(
    ("before", "after"),
    [
        pytest.param(stat(created=4), stat(pzxid=100), id="another claim came between"),
        pytest.param(stat(), stat(czxid=95, pzxid=100), id="the queue was made anew"),
        pytest.param(stat(), stat(), id="the second read came too early"),
        pytest.param(None, stat(pzxid=100), id="the queue was missing"),
        pytest.param(stat(), exceptions.ConnectionLoss(), id="a read has failed"),
    ],
)
def test_there_are_no_spare_tokens_without_proof(before: object, after: object) -> None:
    assert token_before(own(5), before, after) is None
