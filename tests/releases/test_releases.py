"""A rolling upgrade: processes of an older release and of this one on one engine."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast.errors import AcquireTimeout, Misuse, StaleToken
from holdfast.lab.servers import eventually
from tests.support.observer import Observer
from tests.support.peer import OLDER, OLDER_RELEASE, Peer

pytestmark = [pytest.mark.live]

TTL_S = 60.0
"""So that no lease ends by itself, however busy the machine is."""
PATIENCE_S = 50.0

PARTITIONS = 32
"""So many that the older release, which assigns each one by a hash, never leaves all of them to one of two members."""


@pytest.fixture(params=["sqlite", "redis", "postgres"])
def url(request: pytest.FixtureRequest) -> str:
    value = request.getfixturevalue(f"{request.param}_url")
    assert isinstance(value, str)
    return value


@pytest.fixture
def peers(url: str) -> Iterator[list[Peer]]:
    """Of the older release, of this one, and of the older one again."""
    peers = [Peer("sync", url, launcher=launcher) for launcher in (OLDER_RELEASE, (), OLDER_RELEASE)]
    assert [str(OLDER) in peer.do("home") for peer in peers] == [True, False, True]
    yield peers
    for peer in peers:
        peer.close()


@pytest.mark.quick_on("redis")
def test_two_releases_share_locks_cells_groups_and_partitions(
    url: str, peers: list[Peer], observer: Callable[[str], Observer]
) -> None:
    a_lock_is_passed_on_in_order_and_its_cell_stays_fenced(peers, observer(url))
    a_semaphore_grows_and_shrinks_with_a_holder_of_the_older_release(url, peers[0], observer(url))
    members_of_both_see_each_other(peers)
    no_partition_has_two_owners(peers)


def a_lock_is_passed_on_in_order_and_its_cell_stays_fenced(peers: list[Peer], look: Observer) -> None:
    first, *others = peers
    tokens = [first.do("acquire", "x", TTL_S)]
    for ahead, peer in enumerate(others):
        peer.order("acquire", "x", TTL_S)
        eventually(lambda ahead=ahead: look.waiters("x") == ahead + 1, PATIENCE_S)
    written = first.do("open", "x")
    for number, (holder, successor) in enumerate(zip(peers, others, strict=False)):
        assert look.holders("x") == tokens[-1:]
        holder.do("put", str(number))
        holder.do("release")
        tokens.append(successor.answer())
        assert successor.do("open", "x") == str(number)
        with pytest.raises(StaleToken):
            holder.do("put", "too late")
    assert written == ""
    assert tokens == sorted(set(tokens))
    others[-1].do("release")


def a_semaphore_grows_and_shrinks_with_a_holder_of_the_older_release(url: str, older: Peer, look: Observer) -> None:
    """The older release admits and refuses by its own code, or by that of the schema, and never admits one too many."""

    def holders_and_waiters() -> tuple[int, int]:
        return len(look.holders("api", "semaphore")), look.waiters("api", "semaphore")

    with holdfast.connect(url) as hf, ThreadPoolExecutor() as threads:
        two, four = hf.semaphore("api", 2, ttl_s=TTL_S), hf.semaphore("api", 4, ttl_s=TTL_S)
        for _ in range(2):
            older.do("take_permit", "api", 2, TTL_S)
        held = [four.acquire(), four.acquire()]
        with pytest.raises((Misuse, AcquireTimeout)):  # refused in words, or it waits as others do
            older.do("take_permit", "api", 2, TTL_S, 0)
        next_one = threads.submit(four.acquire)
        eventually(lambda: holders_and_waiters() == (4, 1), PATIENCE_S)
        older.do("return_permit")
        held.append(next_one.result(PATIENCE_S))
        last = threads.submit(two.acquire)
        eventually(lambda: holders_and_waiters() == (4, 1), PATIENCE_S)
        older.do("return_permit")
        assert holders_and_waiters() == (3, 1)  # there is room for four, but not for one that came with the size of two
        for lease in held[:2]:
            lease.release()
        last.result(PATIENCE_S).release()
        held[2].release()


def members_of_both_see_each_other(peers: list[Peer]) -> None:
    for name, peer in zip("abc", peers, strict=True):
        peer.do("join", "workers", name, TTL_S)
    assert [peer.do("members", "workers") for peer in peers] == [["a", "b", "c"]] * 3
    peers[1].do("release")
    assert [peer.do("members", "workers") for peer in peers] == [["a", "c"]] * 3


def no_partition_has_two_owners(peers: list[Peer]) -> None:
    """The older one shares them by another rule: members of this one begin when the last of those has left."""
    older, ours, _ = peers
    older.do("share", "jobs", PARTITIONS, TTL_S)
    eventually(lambda: older.do("owned") == list(range(PARTITIONS)), PATIENCE_S)
    ours.do("share", "jobs", PARTITIONS, TTL_S)
    eventually(lambda: len(older.do("owned")) < PARTITIONS, PATIENCE_S)  # it has seen that there is another
    assert ours.do("owned") == []
    older.do("leave")
    eventually(lambda: ours.do("owned") == list(range(PARTITIONS)), PATIENCE_S)
    ours.do("leave")


AS_OF = """
import runpy, sys
from holdfast import contract
contract.LAYOUT = {layout}
sys.argv = sys.argv[2:]
runpy.run_path(sys.argv[0], run_name="__main__")
"""
"""Runs a peer as a release does that stores another layout."""


@pytest.mark.quick_on("redis")
@pytest.mark.parametrize("engine", ["sqlite", "redis", "zookeeper", "etcd", "postgres", "quorum"])
def test_what_another_layout_says_is_refused_in_words_and_left_alone(
    engine: str, request: pytest.FixtureRequest
) -> None:
    url = request.getfixturevalue(f"{engine}_url")
    if engine == "postgres":
        url += "?schema=newer"  # whose layout stays
    code = AS_OF.format(layout=2)
    newer = Peer("sync", url, launcher=[sys.executable, "-c", code])
    try:
        newer.do("acquire", "x")
        newer.do("open", "x")
        newer.do("put", "kept")
        with holdfast.connect(url) as hf:
            for attempt in (hf.lock("x").try_acquire, hf.cell("x").read, hf.lock("x", timeout_s=5).acquire):
                with pytest.raises(Misuse, match=r"a newer release of holdfast: upgrade.*is layout 2,"):
                    attempt()
            newer.do("release")
            newer.do("acquire", "x")  # though this client is still there
            assert newer.do("open", "x") == "kept"
    finally:
        newer.close()
