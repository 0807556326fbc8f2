"""The bench of availability counts the right seconds, and its faults reach the service."""

import asyncio
import time
from pathlib import Path

import pytest

from bench.availability import page, pairs, trial
from bench.availability.contenders import CONTENDERS, Contender
from bench.availability.faults import FAULTS
from bench.availability.hashing import trial as hashing
from bench.availability.hashing.contenders import CONTENDERS as HASHING_CONTENDERS
from bench.availability.hashing.contenders import KEYS
from bench.availability.service import WORKERS, running
from bench.availability.tally import REQUESTS_PER_S, Downtime, downtime
from bench.availability.worker import Kind
from bench.common.parts import Origin
from holdfast.lab.servers import eventually

DUE_AT = {number: number / REQUESTS_PER_S for number in range(20 * REQUESTS_PER_S)}


def test_failed_and_late_requests_count_as_seconds_without_service() -> None:
    answered_at = {number: due + (5 if 8 <= due < 10 else 0) for number, due in DUE_AT.items() if not 5 <= due < 8}
    assert downtime(DUE_AT, answered_at, began=5, ended=8, until=20) == Downtime(0, 3, 2, is_back=True)


def test_a_service_that_serves_every_second_request_is_half_down_and_not_back() -> None:
    answered_at = {number: due for number, due in DUE_AT.items() if number % 2}
    assert downtime(DUE_AT, answered_at, began=5, ended=8, until=20) == Downtime(2, 2, 6, is_back=False)


def test_the_page_shows_a_service_that_is_not_back_or_failed_without_a_fault(measured: Path) -> None:
    outcome = trial.Outcome(locking=Downtime(0.5, 3, 24, is_back=False), plain=Downtime(0, 0, 0, is_back=True))
    page.publish({"locks-deploy": {CONTENDERS[0].title: outcome}}, Origin("command", "machine"))
    text = (measured / "availability.md").read_text()
    assert "| a deploy | 3.0 + 24.0, not back (0.5 before the fault) | – |" in text
    assert "| a deploy | 0 | – |" in text


@pytest.mark.parametrize(
    ("middle_s", "is_back", "verdict"),
    [(6.0, True, "holds"), (6.1, True, "**falls short**"), (6.0, False, "**falls short**")],
)
def test_the_median_is_judged_by_the_bare_ring_and_every_trial_must_come_back(
    middle_s: float, is_back: bool, verdict: str
) -> None:
    router = [Downtime(0, 0, middle_s, True), Downtime(0, 1, 19, is_back), Downtime(0, 1, 0, True)]
    report = page.report({"hashing-spike": {"HTTP: Router": router, "HTTP: bare ring": [Downtime(0, 1, 3, True)]}})
    assert f"| at most 6.0 s | {middle_s} s (1.0 to 20.0) | {verdict} |" in report


def test_the_page_has_the_range_of_the_trials_but_no_verdict(measured: Path) -> None:
    router = [Downtime(0, 0, 6, True), Downtime(0, 1, 19, True), Downtime(0, 1, 0, True)]
    page.publish({"hashing-spike": {"HTTP: Router": router, "HTTP: bare ring": router[-1:]}}, Origin("command", "host"))
    text = (measured / "availability.md").read_text()
    assert "| a spike of 3 s | 1.0 to 20.0 | 1.0 to 1.0 | – |" in text
    assert "falls short" not in text


def test_a_pair_has_the_median_and_the_range_of_each_library(measured: Path) -> None:
    ours = [Downtime(0, 1, after_s, is_back=True) for after_s in (9, 2, 4)]
    theirs = [Downtime(0, 3, after_s, is_back=True) for after_s in (0, 5, 1)]
    page.publish({"pairs-sentinel": {"holdfast": ours, "redis-py": theirs}}, Origin("command", "machine"))
    row = "| redis-py | 1.0 + 4.0 | 3.0 + 1.0 | 3.0 to 10.0 | 3.0 to 8.0 | 3 |"
    assert row in (measured / "availability.md").read_text()


def test_a_server_that_joins_gets_reads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(hashing, "TRY_S", 0)

    async def check() -> None:
        async with hashing.running(HASHING_CONTENDERS["HTTP: bare ring"], spares=1) as deployment:

            async def read_some() -> bool:
                return all([await deployment.clients[0](key) for key in KEYS[:50]])

            deployment.nodes[-1].kill()
            assert await read_some()
            await deployment.deploy(hashing.NODES + 1)
            with pytest.raises(ConnectionRefusedError):
                await read_some()

    asyncio.run(check())


def test_the_table_of_hashing_counts_by_its_own_rate_and_deadline(measured: Path) -> None:
    due_at = {number: number / 2 for number in range(40)}
    answered_at = {number: due + (3 if 5 <= due < 10 else 1.5) for number, due in due_at.items()}
    counted = downtime(due_at, answered_at, began=5, ended=8, until=20, per_s=2, within_s=2)
    page.publish({"hashing-spike": {"HTTP: bare ring": [counted]}}, Origin("command", "machine"))
    assert "| a spike of 3 s | – | 3.0 + 2.0 | – |" in (measured / "availability.md").read_text()


def test_a_node_serves_one_read_at_a_time_and_none_while_it_is_dead() -> None:
    bare_ring = HASHING_CONTENDERS["HTTP: bare ring"]

    async def check() -> None:
        async with hashing.running(bare_ring) as deployment:
            nodes = deployment.nodes
            (read,) = deployment.clients
            for node in nodes:
                node.kill()
            with pytest.raises(ConnectionRefusedError):
                await read(KEYS[0])
            for node in nodes:
                node.work_s = hashing.WORK_S
                await node.start()
            began = time.monotonic()
            assert all(await asyncio.gather(*(read(KEYS[0]) for _ in range(5))))
            assert time.monotonic() - began > 4 * hashing.WORK_S  # a busy machine only adds to this

    asyncio.run(check())


@pytest.mark.live
@pytest.mark.slow
@pytest.mark.parametrize("contender", CONTENDERS, ids=lambda contender: contender.title)
def test_each_contender_serves_with_new_workers_after_a_deploy(contender: Contender) -> None:
    with running(contender) as service:
        former_workers = set(service.workers)
        FAULTS["deploy"].inject(service)
        assert len(set(service.workers) - former_workers) == WORKERS
        number = service.request(Kind.LOCKING)
        eventually(lambda: number in service.answered_at)


@pytest.mark.live
@pytest.mark.slow
def test_a_killed_holder_stops_the_locking_requests_while_its_key_lives() -> None:
    (redis_py,) = (contender for contender in CONTENDERS if contender.name == "redis-py")
    with running(redis_py) as service:
        outcome = trial.measure(service, FAULTS["holder"], recovery_s=1)
    assert outcome.locking.after_s > 0
    assert not outcome.locking.is_back


@pytest.mark.live
@pytest.mark.slow
def test_redis_py_follows_the_sentinels_to_the_new_primary() -> None:
    pair = pairs.PAIRS["sentinel"]
    with running(pair.peer) as service:
        pair.fault.inject(service)
        numbers = set[int]()

        def is_served() -> bool:
            numbers.add(service.request(Kind.LOCKING))
            return not numbers.isdisjoint(service.answered_at.copy())

        eventually(is_served, 30)
