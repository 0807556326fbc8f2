"""A server loses a holder's last write to a cell, but keeps its lease."""

import asyncio
import contextlib
import queue
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost, StaleToken
from holdfast.core import cell as cells
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import SentinelDeployment
from holdfast.model import CellReply
from tests.support.engines import SAME_ENGINE_ELSEWHERE, SHARED
from tests.support.scripted import says
from tests.support.stage import LOCK

LOST = "has lost a confirmed write"
WAIT_S = 60

# -- In virtual time


def refused_put(stage: Any, opening: cells.CellOpening, token: int, turnstile: str = LOCK.address) -> Any:
    stage.answers["put"] = [says(CellReply(False, token=token, turnstile=turnstile if token else ""))]
    return stage.finish(stage.start(cells.put(stage.session, opening, b"", ()))).error


def holders(stage: Any) -> list[str]:
    return [claim.id for claim in stage.ask(stage.engine.look(LOCK)).admitted]


@pytest.mark.parametrize(
    ("cell_has", "before", "is_lost"),
    [
        ("this token", "", True),
        ("this token", "an open of another cell", True),
        ("this token", "a second open", False),
        ("an earlier token", "", True),
        ("another lock's token", "", False),
        ("a later token", "a restart", False),
        ("nothing", "", False),
        ("nothing", "a restart", True),
        ("nothing", "a restart, a write", False),
        ("nothing", "a restart, a drop", False),
    ],
)
def test_only_a_lost_write_ends_the_lease(stage: Any, cell_has: str, before: str, is_lost: bool) -> None:
    stage.release(stage.hold())
    lease = stage.hold()
    opening = stage.run(cells.open_cell(stage.session, "c", lease))
    stage.until(1)
    if "restart" in before:
        stage.session.continuity.lost("it was restarted")
        stage.until(2)
    if "open" in before:
        stage.run(cells.open_cell(stage.session, "other" if "another" in before else "c", lease))
    if "write" in before:
        stage.run(cells.put(stage.session, opening, b"", ()))
    if "drop" in before:
        stage.run(cells.drop(stage.session, "c"))
    offsets = {"this token": 0, "a later token": 1, "nothing": -lease.token}
    turnstile = "lock:other" if "another lock" in cell_has else LOCK.address
    error = refused_put(stage, opening, lease.token + offsets.get(cell_has, -1), turnstile)
    assert isinstance(error, StaleToken)
    assert isinstance(error, LeaseLost) is (LOST in str(error)) is is_lost
    assert lease.ended == ("lost" if is_lost else "")


@pytest.mark.parametrize("stop_s", [None, 1.0])
@pytest.mark.parametrize("is_supervised", [True, False])
def test_the_claim_is_kept_for_ever_only_if_its_release_is_certain(
    stage: Any, is_supervised: bool, stop_s: float | None
) -> None:
    lease = stage.hold(stop_s=stop_s)
    ttl_s = lease.claim.ttl_s
    if is_supervised:
        stage.session.held_leases.supervised.add(lease)
    refused_put(stage, stage.run(cells.open_cell(stage.session, "c", lease)), lease.token)
    stage.rival()
    stage.until(0.9 * ttl_s)
    assert holders(stage) == [lease.claim.id]
    stage.until(5 * ttl_s)
    assert holders(stage) == [lease.claim.id if is_supervised else "rival"]
    assert stage.outcome(stage.session.release(lease))[0] is LeaseLost
    stage.until(5 * ttl_s + 0.01)
    assert holders(stage) == ["rival"]
    registry = stage.session.registry
    assert not any([registry.keepers, registry.withheld, registry.claim_states, registry.unreleased])


def test_a_renewal_that_is_answered_after_the_loss_does_not_release_the_claim(stage: Any) -> None:
    lease = stage.hold()
    opening = stage.run(cells.open_cell(stage.session, "c", lease))
    stage.latency_s = 0.5
    stage.start(stage.session.renew_one(lease))
    stage.latency_s = 0.0
    refused_put(stage, opening, lease.token)
    stage.until(2)
    assert holders(stage) == [lease.claim.id]


def test_the_claim_is_not_kept_for_ever_if_one_reentrant_acquisition_has_no_block() -> None:
    with holdfast.connect("memory://") as hf:
        lock = hf.lock("x", reentrant=True, ttl_s=600)
        outer = lock.acquire()
        opened = hf.cell("c").open(outer)
        opened._opening.version += 1
        with pytest.raises(LeaseLost, match=LOST), lock:
            opened.put(b"")
        assert not is_kept(outer)


def test_an_attached_lease_keeps_its_ticket_until_its_block_ends() -> None:
    with holdfast.connect("memory://") as hf:
        text = hf.lock("x", ttl_s=600).acquire().detach()
        with pytest.raises(LeaseLost, match=LOST), hf.attach(text) as lease:  # noqa: PT012
            ticket = lease._claim_state.ticket
            opened = hf.cell("c").open(lease)
            opened._opening.version += 1
            with pytest.raises(LeaseLost, match=LOST):
                opened.put(b"")
            assert is_kept(lease)
            assert not ticket.ended, "the kept claim would expire with its ticket"
        assert ticket.ended
        hf.lock("x").acquire(timeout_s=WAIT_S).release()


# -- On every engine


@pytest.mark.live
@pytest.mark.parametrize("engine", [engine for engine in SHARED if engine not in SAME_ENGINE_ELSEWHERE])
def test_a_cell_whose_version_has_gone_back_ends_the_lease_and_keeps_the_lock(
    request: pytest.FixtureRequest, engine: str
) -> None:
    with holdfast.connect(request.getfixturevalue(f"{engine}_url")) as hf:
        lease = hf.lock("x").acquire()
        opened = hf.cell("c").open(lease)
        opened.put(b"1")
        opened._opening.version += 1  # as after a confirmed write that the engine lacks
        with pytest.raises(LeaseLost, match=LOST):
            opened.put(b"2")
        assert hf.lock("x").try_acquire() is None
        with pytest.raises(LeaseLost, match=LOST):
            lease.release()
        hf.lock("x").acquire(timeout_s=WAIT_S).release()


# -- On a Redis that restarts from a snapshot


@pytest.fixture
def hf(redis_server: RedisServer) -> Iterator[holdfast.Client]:
    with holdfast.connect(f"{redis_server.url}?recovery_s=0") as client:
        yield client


@contextlib.contextmanager
def forgotten(server: RedisServer) -> Iterator[None]:
    server.command("SAVE")
    yield
    server.restart()


def is_kept(lease: Any) -> bool:
    """Return whether the client renews the claim of a lost lease without a limit."""
    claim_state = getattr(lease._claim_state, "claim_state", lease._claim_state)  # a sticky lease has one more layer
    keeper = lease._session.registry.keepers.get(claim_state)
    return keeper is not None and not keeper.ended and keeper.agenda.release_at == float("inf")


@pytest.mark.live
@pytest.mark.parametrize("lost", ["put", "open", "first open"])
@pytest.mark.parametrize(
    "call", [lambda opened: opened.put(b"3"), lambda opened: opened.entries()], ids=["put", "read"]
)
def test_a_holder_is_told_and_the_next_goes_on_from_what_survived(
    redis_server: RedisServer, hf: holdfast.Client, lost: str, call: Callable[[Any], object]
) -> None:
    cell = hf.cell("c")
    if lost != "first open":
        with hf.lock("x") as lease:
            cell.open(lease).put(b"1")
    told = threading.Event()
    with pytest.raises(LeaseLost, match=LOST), hf.lock("x") as lease:  # noqa: PT012
        lease.on_lost(told.set)
        earlier = cell.open(lease) if lost == "put" else None
        with forgotten(redis_server):
            opened = earlier or cell.open(lease)
            opened.put(b"2")
        with pytest.raises(StaleToken, match=LOST):
            call(opened)
        assert lease.state == "LOST"
        assert told.wait(WAIT_S)
        assert is_kept(lease)
        with holdfast.connect(redis_server.url) as other:
            assert other.lock("x").try_acquire() is None
    with hf.lock("x", timeout_s=10) as lease:
        assert cell.open(lease).value == (None if lost == "first open" else b"1")


@pytest.mark.live
@pytest.mark.parametrize("kind", ["reentrant", "sticky", "lease block", "set", "leadership"])
def test_every_kind_of_block_keeps_the_claim_until_it_ends(
    redis_server: RedisServer, hf: holdfast.Client, kind: str
) -> None:
    lock = hf.lock("x", ttl_s=600, reentrant=kind == "reentrant", sticky=kind == "sticky")
    blocks: dict[str, Callable[[], Any]] = {
        "lease block": lock.acquire,
        "set": lambda: hf.locks(["x", "y"], ttl_s=600),
        "leadership": hf.election("x", ttl_s=600).campaign,
    }
    with pytest.raises(LeaseLost, match=LOST), blocks.get(kind, lambda: lock)() as held:  # noqa: PT012
        lease = held["x"] if kind == "set" else held
        write = lease.update if kind == "leadership" else hf.cell("c").open(lease).put
        with forgotten(redis_server):
            write(b"1")
        with pytest.raises(LeaseLost, match=LOST), lock if kind == "reentrant" else contextlib.nullcontext():
            write(b"2")
        assert is_kept(lease)
    (hf.election("x").campaign if kind == "leadership" else hf.lock("x").acquire)(timeout_s=WAIT_S).release()


@pytest.mark.live
def test_a_leaders_job_is_called_again(redis_server: RedisServer, hf: holdfast.Client) -> None:
    tokens = []

    def job(leadership: holdfast.Leadership) -> None:
        tokens.append(leadership.token)
        if len(tokens) == 1:
            with forgotten(redis_server):
                leadership.update(b"1")
            try:
                leadership.update(b"2")
            finally:
                assert is_kept(leadership)

    hf.election("x", ttl_s=600).run(job)
    assert len(set(tokens)) == 2


@pytest.mark.live
def test_a_task_gets_the_reason_from_its_block(redis_server: RedisServer) -> None:
    async def main() -> None:
        async with holdfast.aio.connect(f"{redis_server.url}?recovery_s=0") as hf:
            with pytest.raises(LeaseLost, match=LOST):  # noqa: PT012
                async with hf.lock("x", ttl_s=600) as lease:
                    opened = await hf.cell("c").open(lease)
                    with forgotten(redis_server):
                        await opened.put(b"1")
                    await opened.put(b"2")
            async with hf.lock("x", timeout_s=WAIT_S):
                await asyncio.sleep(0)

    asyncio.run(main())


@pytest.mark.live
def test_a_partition_is_assigned_again_when_on_revoked_has_returned(
    redis_server: RedisServer, hf: holdfast.Client
) -> None:
    assigned: queue.Queue[holdfast.PartitionLease] = queue.Queue()
    is_revoked = threading.Event()
    may_return = threading.Event()

    def on_revoked(_: int) -> None:
        is_revoked.set()
        may_return.wait(WAIT_S)

    partitions = hf.partitions("log", count=1, ttl_s=600)
    with partitions.join(on_assigned=lambda _, lease: assigned.put(lease), on_revoked=on_revoked):
        lease = assigned.get(timeout=WAIT_S)
        lease.save(b"1")
        with forgotten(redis_server):
            lease.save(b"2")
        with pytest.raises(LeaseLost, match=LOST):
            lease.save(b"3")
        assert is_revoked.wait(WAIT_S)
        assert partitions.owners().keys() == {0}
        assert is_kept(lease)
        may_return.set()
        again = assigned.get(timeout=WAIT_S)
        assert again.load() == b"1"
        again.save(b"2")


@pytest.mark.live
def test_a_member_that_polls_gets_a_new_lease(redis_server: RedisServer, hf: holdfast.Client) -> None:
    with hf.partitions("log", count=1, ttl_s=600).join() as share:
        eventually(lambda: share.owned)
        lease = share.owned[0]
        with forgotten(redis_server):
            lease.save(b"1")
        with pytest.raises(LeaseLost, match=LOST):
            lease.save(b"2")
        eventually(lambda: share.owned)
        assert share.owned[0].load() is None


def test_a_partition_whose_checkpoint_was_dropped_is_refused_once() -> None:
    with holdfast.connect("memory://") as hf, hf.partitions("log", count=1).join() as share:
        eventually(lambda: share.owned)
        lease = share.owned[0]
        lease.save(b"1")
        hf.cell("partition:log/0").drop()
        with pytest.raises(StaleToken, match="was deleted"):
            lease.save(b"2")
        assert lease.load() is None
        lease.save(b"1")


@pytest.mark.live
@pytest.mark.slow
def test_a_reader_of_events_saves_again_after_a_failover_has_lost_its_checkpoint(tmp_path: Path) -> None:
    with (
        SentinelDeployment(tmp_path, down_after_ms=3000) as redis,
        holdfast.connect(redis.url) as hf,
        hf.partitions("log", count=1, ttl_s=60).join() as share,
    ):
        lease = next(share.events(timeout_s=WAIT_S)).lease
        lease.save(b"1")
        primary = redis.primary
        replica = redis.replica
        redis.ask(primary, "SET", "replicated", "1")
        eventually(lambda: redis.ask(replica, "EXISTS", "replicated"))
        replica.pause()
        redis.ask(primary, "CLIENT", "KILL", "TYPE", "replica")
        lease.save(b"2")
        primary.kill()
        replica.resume()
        redis.fails_over(primary)

        give_up_at = time.monotonic() + WAIT_S
        with pytest.raises(LeaseLost, match=LOST):  # noqa: PT012
            while time.monotonic() < give_up_at:
                with contextlib.suppress(holdfast.Unavailable, holdfast.OutcomeUnknown):
                    lease.save(b"3")
        events = share.events(timeout_s=2 * WAIT_S)
        assert next(events).kind == "REVOKED"
        assert is_kept(lease)
        again = next(events).lease
        assert again.load() == b"1"
        again.save(b"2")
