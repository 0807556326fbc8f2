"""How unsure claims on etcd are checked."""

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any
from unittest import mock

import pytest

from holdfast.engines.etcd import checks
from holdfast.engines.etcd.checks import MAX_READS, ClaimChecks, KeyCondition
from holdfast.engines.etcd.replies import KeyValue, RangeResponse, ResponseHeader, TxnResponse
from holdfast.engines.etcd.requests import KeyRange
from holdfast.errors import Unavailable
from holdfast.model import State

WAITERS, PERMITS = 20, 40


class Claim(SimpleNamespace):
    """What a link knows of one claim, as far as a check needs it. Equal only to itself."""

    __hash__ = object.__hash__
    __eq__ = object.__eq__


def test_claims_that_take_more_reads_than_before_are_asked_for_in_several_requests(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Waiters for a semaphore: their queue shows who keeps them out, and they are in doubt again before it is read."""
    keys = SimpleNamespace(base=b"base", claims=KeyRange(b"claims"))
    claims: list[Any] = [
        Claim(keys=keys, token=1, end=float("inf"), watches={}, admitted_if=(), waits_if=(), seen=0)
        for _ in range(WAITERS)
    ]
    sizes: list[int] = []
    found: list[Any] = []

    class Calls:
        async def exchange(self, requests: Sequence[Any], until: float) -> list[Any]:
            if not sizes:
                for claim in claims:
                    doubts.check(claim)
            sizes.append(len(requests[0]))
            return [
                TxnResponse(True, [RangeResponse([KeyValue(created=1)], False) for _ in requests[0]], ResponseHeader(2))
            ]

    def on_result(claim: Any, state: Any) -> None:
        found.append(state)
        claim.waits_if = [KeyCondition(b"%d" % number, created=1) for number in range(PERMITS)]

    monkeypatch.setattr(checks, "txn", lambda compares, operations, reads: operations)
    monkeypatch.setattr(checks, "queue_of", lambda responses, keys, reply: "queue")

    async def run() -> None:
        nonlocal doubts
        state: Any = SimpleNamespace(has=lambda claim: True)
        calls: Any = Calls()
        doubts = ClaimChecks(state, calls, asyncio.get_running_loop(), on_result)
        for claim in claims:
            doubts.check(claim)
        await asyncio.sleep(0)  # from here on they are asked for
        await asyncio.gather(*doubts._tasks)

    doubts: Any = None
    asyncio.run(run())
    assert found == ["queue"] * WAITERS + [State.WAITING] * WAITERS
    assert max(sizes) <= MAX_READS


def test_the_pause_grows_with_each_check_that_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    keys = SimpleNamespace(base=b"base", claims=KeyRange(b"claims"))
    claim: Any = Claim(keys=keys, token=1, end=float("inf"), watches={}, admitted_if=(), waits_if=(), seen=0)
    steps: list[int] = []
    monkeypatch.setattr(checks, "RETRY_PAUSE", SimpleNamespace(jittered_s=lambda step, _: steps.append(step) or 0))

    async def run() -> None:
        state: Any = SimpleNamespace(has=lambda claim: len(steps) < 3)
        calls = mock.Mock(exchange=mock.AsyncMock(side_effect=Unavailable("no member answers")))
        await ClaimChecks(state, calls, asyncio.get_running_loop(), mock.Mock())._check([claim])

    asyncio.run(run())
    assert steps == [0, 1, 2]


@pytest.mark.parametrize(
    ("deleted", "is_last", "is_certain", "reads"),
    [
        (b"far", True, False, [b"own"]),
        (b"near", False, True, [b"own", b"released"]),
        (b"near", False, False, []),
        (b"far", False, True, []),
    ],
)
def test_a_shortcut_is_tried_only_if_the_deletion_can_prove_an_admission(
    deleted: bytes, is_last: bool, is_certain: bool, reads: list[bytes]
) -> None:
    """A shortcut that fails costs a round trip before the queue is read."""
    own: Any = Claim(key=b"own", token=9, keys=SimpleNamespace(last_released=KeyRange(b"released")))
    queue: Any = SimpleNamespace(predecessor=lambda _: Claim(key=b"near", token=8) if is_certain else None)
    conditions = checks.admission_conditions(own, own, queue, deleted, is_last)
    assert [condition.key for condition in conditions] == reads
    for condition in conditions:
        assert condition.is_met([KeyValue(created=9, value=b"8")])
        assert not condition.is_met([KeyValue(created=10, value=b"7")])
        assert not condition.is_met([])


@pytest.mark.parametrize(("blockers", "reads"), [(1, 2), (MAX_READS - 1, MAX_READS), (MAX_READS, 0)])
def test_a_waiter_reads_only_its_blockers_if_they_fit_into_a_transaction(blockers: int, reads: int) -> None:
    claim: Any = Claim(key=b"key", token=1)
    assert len(checks.waiting_conditions(claim, [claim] * blockers)) == reads
