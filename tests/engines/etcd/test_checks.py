"""How unsure claims on etcd are checked."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from types import SimpleNamespace
from typing import Any

import pytest

from holdfast.engines.etcd import checks
from holdfast.engines.etcd.checks import MAX_READS, ClaimChecks, KeyCondition
from holdfast.engines.etcd.replies import KeyValue, RangeResponse, ResponseHeader, TxnResponse
from holdfast.engines.etcd.requests import KeyRange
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
