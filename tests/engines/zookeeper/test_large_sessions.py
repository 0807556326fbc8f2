"""One client's session never grows beyond what a stock ZooKeeper can end."""

import asyncio
import contextlib
from typing import Any

import pytest

import holdfast
import holdfast.aio
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from tests.support.zookeeper_live import LONG, is_in_doubt, session_of

pytestmark = [pytest.mark.live, pytest.mark.slow]

READABLE_BYTES = 2_097_102
"""With one more byte of paths, ZooKeeper 3.8.0 does not start again."""
CHROOT = "/" + "é" * 100
LONG_NAME = "文" * 160


@pytest.fixture(params=["zookeeper_server", "zookeeper_ensemble"])
def servers(request: pytest.FixtureRequest) -> Any:
    return request.getfixturevalue(request.param)


def chroot_url(server: ZooKeeperServer) -> str:
    with bare_client(server) as bare:
        bare.create(CHROOT)
    return f"{server.url}{CHROOT}?{LONG}"


@contextlib.contextmanager
def bare_client(server: ZooKeeperServer) -> Any:
    with contextlib.closing(server.client()) as bare:
        try:
            yield bare
        finally:
            bare.stop()


def kept_bytes(server: ZooKeeperServer) -> int:
    """Return the size of the largest session, as the server lists it."""
    listing = server.command("dump").decode().partition("Sessions with Ephemerals")[2].partition("Connections dump")[0]
    sessions = [part.splitlines()[1:] for part in listing.split("\n0x")[1:]]
    return max((sum(4 + len(path.strip().encode()) for path in paths) for paths in sessions), default=0)


def test_zookeeper_starts_again_after_the_end_of_a_full_session(servers: Any) -> None:
    members = getattr(servers, "servers", [servers])
    server = members[0]

    async def fill_and_end() -> None:
        async with holdfast.aio.connect(chroot_url(server), patience_s=60.0) as hf:
            outcomes: list[Any] = []
            for start in range(0, 1500, 250):
                locks = [hf.lock(f"{number}{LONG_NAME}") for number in range(start, start + 250)]
                outcomes += await asyncio.gather(*(lock.acquire() for lock in locks), return_exceptions=True)
            refusals = [outcome for outcome in outcomes if isinstance(outcome, Exception)]
            assert {type(refusal) for refusal in refusals} == {holdfast.Misuse}
            assert "several clients" in str(refusals[0])
            assert 0.99 * READABLE_BYTES < kept_bytes(server) <= READABLE_BYTES

            # The client lists all its znodes as it reconnects, in a reply of twice the size of the largest request.
            server.restart()
            await outcomes[0].release()
            await hf.lock(f"0{LONG_NAME}").acquire()
            assert not is_in_doubt(hf)
            session_of(hf).close()  # as at a crash, the session ends with all its znodes

    asyncio.run(fill_and_end())
    eventually(lambda: kept_bytes(server) == 0)
    for member in members:
        member.kill()
    servers.start()
    with holdfast.connect(servers.url) as hf:
        hf.lock("x").acquire(timeout_s=60).release()


def test_the_notes_of_failed_try_locks_give_way_to_locks(zookeeper_server: ZooKeeperServer) -> None:
    url = chroot_url(zookeeper_server)
    with holdfast.connect(url) as latecomer, contextlib.ExitStack() as holders:
        leases: list[holdfast.Lease] = []  # a note lasts only as long as its lock is held
        for batch in range(3):
            holder = holders.enter_context(holdfast.connect(url))
            leases += [holder.lock(f"{batch}:{number}{LONG_NAME}").acquire() for number in range(500)]
        assert not any(latecomer.lock(lease.name).try_acquire() for lease in leases)
        assert 0.98 * READABLE_BYTES < kept_bytes(zookeeper_server) <= READABLE_BYTES
        leases += [latecomer.lock(f"own:{number}{LONG_NAME}").acquire() for number in range(100)]
        assert kept_bytes(zookeeper_server) <= READABLE_BYTES


def test_a_member_with_too_many_partitions_keeps_those_that_fit_and_says_why(
    zookeeper_server: ZooKeeperServer, caplog: pytest.LogCaptureFixture
) -> None:
    with holdfast.connect(chroot_url(zookeeper_server), patience_s=60.0) as hf:
        with hf.partitions(LONG_NAME, count=1500).join() as share:
            eventually(lambda: "too many locks and partitions" in caplog.text)
            assert len(share.owned) > 1000
            assert kept_bytes(zookeeper_server) <= READABLE_BYTES
        hf.lock(LONG_NAME).acquire().release()
