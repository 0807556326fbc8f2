"""Clients seldom pick the same slot, since each collision makes etcd send the whole queue."""

import contextlib
import random
from unittest import mock

import pytest

from holdfast.engines import resolve
from holdfast.engines.etcd import queue, turnstile
from holdfast.engines.etcd.queue import MIN_SLOTS, TurnstileKeys
from holdfast.model import Claim, Turnstile

LOCK = Turnstile("lock", "x", 1)


@pytest.fixture(autouse=True)
def same_draws(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue, "chance", random.Random(1))


@pytest.mark.live
def test_clients_with_many_waiters_enter_with_hardly_more_than_a_request_each(etcd_url: str) -> None:
    engine = resolve(etcd_url, "", None)
    with contextlib.ExitStack() as stack:
        links = [stack.enter_context(contextlib.closing(engine.blocking_link())) for _ in range(4)]
        requests = stack.enter_context(mock.patch.object(turnstile, "_enter", wraps=turnstile._enter))
        ids = [f"claim{number}" for number in range(200)]
        for id, link in zip(ids, links * 50, strict=True):
            link.call(engine.enter(LOCK, Claim(id, 1, 600.0, link.inbox), False), 60.0)
        assert [claim.id for claim in links[0].call(engine.look(LOCK), 60.0).claims] == ids
    assert requests.call_count <= 220


def test_a_client_that_meets_no_other_keeps_to_few_keys() -> None:
    keys = TurnstileKeys(b"", LOCK)
    assert max(keys.take_slot() for _ in range(100)) < 2 * 100 + MIN_SLOTS


def test_a_client_that_has_collided_still_reuses_its_slots() -> None:
    keys = TurnstileKeys(b"", LOCK)
    keys.free_slot(keys.take_slot(), reusable=False)
    slots = {keys.take_slot() for _ in range(100)}
    for slot in slots:
        keys.free_slot(slot)
    assert {keys.take_slot() for _ in range(100)} == slots
